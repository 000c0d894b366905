/** The shapes of the calls to a node's recovery, and of the file of its record. */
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
} from '../../../../lib/telemetry/recovery.js';
import { LANES } from '../../../../lib/wire/frame.js';
import {
  byField,
  type Checked,
  count,
  flag,
  list,
  object,
  oneOf,
  orNothing,
  orNull,
  type Shape,
  shape,
  text,
  whole,
} from '../shape.js';
import { seenReport } from './supervisors.js';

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

/** An entry as the nodes keep and exchange it. */
const kept = {
  /** Each change raises it, and the highest one wins. */
  revision: count,
  /** When its latest step began or ended. */
  stepAt: whole,
  /** The epoch of the agent's session at that time. 0 for other subjects. */
  epoch: count,
  /** For an overload: emergency mode would shed a real part of the load. */
  isSheddable: orNothing(flag),
};
export type KeptEntry = RecoveryEntry & Checked<ReturnType<typeof object<typeof kept>>>;
export const keptEntries = list(shape<KeptEntry>({ ...entry, ...kept }));

/** The entries that have changed on one node, in the order of their changes. */
const changes = object({
  /** Names the run of that node. Its serials begin anew with each. */
  run: text,
  /** The clock of that node. */
  now: whole,
  entries: keptEntries,
  /** The serial of the last change in `entries`, and of the node's latest change. */
  upTo: count,
  latest: count,
});
export type Changes = Checked<typeof changes>;

/** An action that a person asks for. It stays in force for `duration` milliseconds, or with null until it is undone. */
const command = object({
  subject,
  action: shape<Action>(action),
  duration: orNull(count),
  why: text,
  by: text,
});
export type Command = Checked<typeof command>;

const filter = object({ onlyOpen: flag, agent: orNull(text), cursor: orNull(text), limit: count });
export type EntryFilter = Checked<typeof filter>;

export const call = byField('call', {
  list: object({ filter }),
  show: object({ id: text }),
  supervise: object({ report: seenReport }),
  act: object({ command }),
  approve: object({ id: text, by: text }),
  undo: object({ id: text, by: text }),
  /** Gives changes, and asks for those that follow the serial `after` of the run `run`. */
  exchange: object({ changes, run: text, after: count }),
});
export type RecoveryCall = Checked<typeof call>;

export const recordAnswer = object({
  page: shape<RecoveryPage>({
    node: text,
    mode: oneOf(...RECOVERY_MODES),
    entries: list(shownEntry),
    cursor: orNull(text),
    patterns: list(shape<FailurePattern>({ agentId: text, failures: count, since: whole, why: text })),
  }),
});
export const entryAnswer = object({ entry: shownEntry });
export const changesAnswer = object({ changes });
