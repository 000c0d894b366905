/** The shapes of what supervisors send, and of the two questions behind a report: to the home of its mailbox, and to the acting node. */
import {
  type Assignment,
  CRASH_KINDS,
  type Crash,
  MAX_CRASHES,
  MAX_WORDS,
  MAX_WORKERS,
  type SupervisorReport,
  WORKER_STATES,
} from '../../../../lib/telemetry/supervision.js';
import { capabilityProblem } from '../../../../lib/topics/topic.js';
import {
  type Check,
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
  where,
} from '../shape.js';

const upTo = <T extends string | readonly unknown[]>(most: number, check: Check<T>) =>
  where(check, ({ length }) => length <= most);
const words = upTo(MAX_WORDS, text);
const workers = where(count, (value) => value <= MAX_WORKERS);
const slots = upTo(MAX_WORKERS, list(workers));
const load = object({
  needed: count,
  /** It changes with each message that the mailbox stores. */
  nextOffset: count,
  /** The consumers that take jobs, and how many of them are the supervisor's. */
  takers: count,
  ownTakers: count,
});
export type Workload = Checked<typeof load>;
const crash = shape<Crash>({ slot: workers, kind: oneOf(...CRASH_KINDS), how: words, wait: count });
const reported = {
  host: words,
  capability: where(words, (name) => capabilityProblem(name) === null),
  min: workers,
  max: workers,
  slots,
  isFailing: flag,
  crashes: upTo(MAX_CRASHES, list(crash)),
};

export const REPORT_FIELDS: Shape<SupervisorReport> = { ...reported, key: words, leaving: slots };
/** `supervisor` is its id. The workers in the slots `leaving` get no new jobs from now on. */
export const workersQuery = object({
  mailbox: text,
  supervisor: text,
  leaving: slots,
});
/** `holders` are the supervisor's workers that hold a job. */
export const workersAnswer = object({
  load,
  holders: list(text),
  stranger: orNull(text),
});
/** A report, with what the node that took it has seen. The key stays on that node. */
export const seenReport = object({
  ...reported,
  id: text,
  /** Workers that share the supervisor's subject have this after their names. */
  suffix: orNothing(text),
  states: list(oneOf(...WORKER_STATES)),
  load,
});
export type SeenReport = Checked<typeof seenReport>;
export const assignment = shape<Assignment>({
  wanted: count,
  fellows: count,
  failing: count,
  restarts: list(object({ slot: count, entry: text })),
});
