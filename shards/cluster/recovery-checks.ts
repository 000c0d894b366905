/** Validates the calls and answers of another node's recovery, and the file of the record. */
import {
  ACTION_NAMES,
  type Action,
  ENTRY_KINDS,
  ENTRY_STATES,
  type FailurePattern,
  RECOVERY_MODES,
  type RecoveryEntry,
  type RecoveryPage,
  type ShownEntry,
  STEP_STATES,
  type Step,
  SUBJECT_KINDS,
  type Subject,
} from '../../lib/telemetry/recovery.js';
import { LANES } from '../../lib/wire/frame.js';
import type {
  Changes,
  Command,
  EntryFilter,
  KeptEntry,
  RecoveryCall,
  RecoveryReply,
} from '../control/recovery-query.js';
import {
  type Check,
  count,
  flag,
  list,
  oneOf,
  orNothing,
  orNull,
  type Shape,
  shape,
  text,
  whole,
} from './shape.js';
import { assignment, seenReport } from './supervisor-checks.js';

const subject = shape<Subject>({ kind: oneOf(...SUBJECT_KINDS), name: text });
const action: Shape<Action> = {
  action: oneOf(...ACTION_NAMES),
  count: orNothing(count),
  keep: orNothing(list(oneOf(...LANES))),
};
const entry: Shape<RecoveryEntry> = {
  id: text,
  kind: oneOf(...ENTRY_KINDS),
  state: oneOf(...ENTRY_STATES),
  subject,
  at: whole,
  node: text,
  by: orNull(text),
  why: text,
  what: text,
  outcome: text,
  times: count,
  steps: list(shape<Step>({ ...action, state: oneOf(...STEP_STATES) })),
  until: orNull(whole),
};
const shownEntry = shape<ShownEntry>({ ...entry, undo: orNull(text) });
export const keptEntries = list(
  shape<KeptEntry>({ ...entry, revision: count, stepAt: whole, epoch: count, isSheddable: orNothing(flag) }),
);
const changes = shape<Changes>({ run: text, now: whole, entries: keptEntries, upTo: count, latest: count });

const CALLS: { readonly [Name in RecoveryCall['call']]: Check } = {
  list: shape({
    filter: shape<EntryFilter>({ onlyOpen: flag, agent: orNull(text), cursor: orNull(text), limit: count }),
  }),
  show: shape({ id: text }),
  supervise: shape({ report: seenReport }),
  act: shape({
    command: shape<Command>({ subject, action: shape(action), duration: orNull(count), why: text, by: text }),
  }),
  approve: shape({ id: text, by: text }),
  undo: shape({ id: text, by: text }),
  exchange: shape({ changes, run: text, after: count }),
};
const isNamed = shape({ call: oneOf(...Object.keys(CALLS)) });

export const recoveryQuery = shape({
  call: (value) => isNamed(value) && CALLS[(value as RecoveryCall).call](value),
});

export const RECOVERY_REPLIES: { readonly [Op in RecoveryReply['op']]: Check } = {
  record: shape({
    page: shape<RecoveryPage>({
      node: text,
      mode: oneOf(...RECOVERY_MODES),
      entries: list(shownEntry),
      cursor: orNull(text),
      patterns: list(shape<FailurePattern>({ agentId: text, failures: count, since: whole, why: text })),
    }),
  }),
  entry: shape({ entry: shownEntry }),
  assignment: shape({ assignment }),
  changes: shape({ changes }),
};
