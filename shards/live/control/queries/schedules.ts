/** The shapes of the queries about schedules. connections/schedule-calls.ts has checked the rights. */

import type { AskCall } from '../../../../lib/wire/calls/tasks.js';
import type { ScheduleAnswer, Timing } from '../../../../lib/wire/schedule.js';
import {
  SCHEDULE_CHANGES,
  type SchedulePage,
  type ScheduleRecord,
  type ScheduleRun,
} from '../../../../lib/wire/schedule.js';
import {
  type Checked,
  count,
  either,
  flag,
  list,
  long,
  object,
  oneOf,
  orNothing,
  orNull,
  shape,
  text,
  trusted,
} from '../shape.js';
import { identity, missing, scope } from './rights.js';
import { ask, record } from './tasks.js';

const optionalText = orNothing(text);
const timing = {
  cron: optionalText,
  timeZone: optionalText,
  every: orNothing(count),
  overlap: orNothing(flag),
};
const task = orNothing(object({ id: text, address: text, state: orNull(text) }));
const schedule = shape<ScheduleRecord>({
  ...timing,
  name: text,
  to: text,
  owner: text,
  tenant: optionalText,
  paused: flag,
  nextAt: orNull(count),
  runs: list(shape<ScheduleRun>({ dueAt: count, task, skipped: optionalText, until: orNothing(count) })),
  problem: orNull(text),
});

/** What each run submits, and in whose name. The payload is base64, and each run has an id of its own. */
const template = object({ identity, ask: trusted<AskCall<string>>(ask(long)) });
export type Template = Checked<typeof template>;

const declaration = object({
  action: oneOf('set'),
  timing: shape<Timing>(timing),
  template,
  /** All agents of a token's subject share the limit of schedules. `elsewhere` counts theirs in other mailboxes. */
  subject: text,
  elsewhere: count,
});
export type Declaration = Checked<typeof declaration>;

export const change = object({
  mailbox: text,
  owner: text,
  name: text,
  change: either(declaration, object({ action: oneOf(...SCHEDULE_CHANGES), token: optionalText })),
});
export const page = object({
  name: optionalText,
  to: optionalText,
  owner: optionalText,
  tenant: optionalText,
  cursor: orNull(text),
  limit: count,
  scope,
  /** A page ends with the record that reaches this many bytes. */
  room: count,
});

export const changeAnswer = object({
  answer: shape<ScheduleAnswer>({
    schedule: orNull(schedule),
    nextTimes: orNothing(list(count)),
    task: orNothing(record),
  }),
});
export const pageAnswer = object({
  page: shape<SchedulePage>({ schedules: list(schedule), cursor: orNull(text), missing }),
});
