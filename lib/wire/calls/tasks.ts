/**
 * The calls `ask`, `read` and `step`, with one row for each field. Their types, their parsers, the checks between nodes,
 * their compact encoding and the names of their options all follow from these tables. rules.ts has the rules that span
 * fields. Browsers load this file, so it must not import from Node.
 */
import { MAX_DIGEST } from '../content.js';
import {
  Extension,
  GREATEST_SIZE,
  MAX_DELAY,
  MAX_EXTENSION_SIZE,
  MAX_HEADER_NAME,
  MAX_HEADERS,
  MAX_KEY,
} from '../extensions.js';
import { LANE_COUNT, LANE_NORMAL } from '../frame.js';
import { LABELS } from '../labels.js';
import { RETRY } from '../retry.js';
import {
  ASKER_EVENTS,
  type Body,
  type Checkpoint,
  MAX_CONVERSATION,
  MAX_DEADLINE,
  MAX_READ_WAIT,
  MAX_SLEEP,
  MAX_TASK_ID,
  MAX_TENANT,
  MAX_TENANT_CONCURRENCY,
  MAX_WAITS,
  mailboxOfTask,
  type Parent,
  PROPOSED_EVENTS,
  type Replace,
  TASK_CAUSES,
  TASK_EVENT_KINDS,
  type TaskFailure,
  WAIT_KINDS,
  type Wait,
  WORKER_EVENTS,
} from '../task.js';
import { LATEST_DATE, nameFrom, parentFrom, targetFrom, taskIdFrom, taskNameFrom } from '../task-parser.js';
import { type Budget, CALL_USAGE, hasLimit, MAX_BUDGET_NAME, MAX_TREE, RESERVATION } from '../usage.js';
import {
  choice,
  choices,
  closedRecord,
  count,
  flag,
  internal,
  isObject,
  isText,
  nullable,
  type Optional,
  on,
  orTrue,
  type Row,
  record,
  records,
  refined,
  required,
  text,
  trueOrAbsent,
  type Values,
} from './kinds.js';

const TRACE_SIZE = GREATEST_SIZE[Extension.traceparent];
const OTHER_EVENTS = [...ASKER_EVENTS, 'wake'];

const name = (greatest = MAX_TASK_ID): Optional<string> => text((f, field) => nameFrom(f, field, greatest));
const isAddress = (value: unknown): boolean => isText(value) && mailboxOfTask(value) !== null;

/** A budget that sets no limit counts as absent. */
export const BUDGET: Optional<Budget> = refined(
  closedRecord<Budget>({
    name: name(MAX_BUDGET_NAME),
    tokens: count(),
    tasks: count(0, MAX_TREE),
  }),
  (budget, f, field) => {
    if (budget.name !== undefined && budget.tokens === undefined)
      f.refuse(field, 'given with tokens if it has a name');
    return hasLimit(budget) ? budget : undefined;
  },
);

/** The door replaces an id by the address. */
const TASK: Row<string> = required({ read: taskNameFrom, holds: isAddress });
const PARENT: Optional<Parent> = {
  read: parentFrom,
  holds: (value) => isObject(value) && isAddress(value.task) && isText(value.run),
};
const HEADERS: Optional<Readonly<Record<string, string>>> = {
  read: (f, field) => f.textsByName(field, MAX_HEADERS, MAX_HEADER_NAME, MAX_EXTENSION_SIZE)!,
  holds: isObject,
};

/** What a name stands for, see `digestOfContent`. The doors for JSON and HTTP compute it for each payload that they can read. */
export const DIGEST: Optional<number> = count(0, MAX_DIGEST);

export const CHECKPOINT: Optional<Checkpoint> = record<Checkpoint>({
  name: required(name()),
  ms: required(count(), 0),
  threw: trueOrAbsent,
  midText: trueOrAbsent,
  until: count(0, LATEST_DATE),
});

/** Any text will do, because a worker does not choose what its code throws. The home shortens it. */
const anyText: Optional<string> = {
  read: (f, field) => (typeof f.any(field) === 'string' ? (f.any(field) as string) : f.refuse(field, 'text')),
  holds: (value) => typeof value === 'string',
};

export const FAILURE: Optional<TaskFailure> = record<TaskFailure>({
  // Only brokers name the other causes.
  cause: required({ ...choice(TASK_CAUSES), read: choice(['error', 'timeout']).read }, 'error'),
  message: required(anyText),
  stack: anyText,
});

const WAITS = records<Wait>(
  MAX_WAITS,
  { for: required(choice(WAIT_KINDS)), name: name(), n: count() },
  (wait, f) => {
    if (wait.for === 'subtask' && !isAddress(wait.name)) f.refuse('name', 'the address of a subtask');
    if (wait.n === undefined && (wait.for === 'answer' || wait.for === 'note'))
      f.refuse('n', 'the number of an event');
    return wait;
  },
);

/** The options of a task and of a schedule, in the SDK and over HTTP. `TaskOptions` explains each to users. */
export const SHARED_OPTIONS = {
  key: text((f, field) => f.text(field, 1, MAX_KEY)),
  /** Milliseconds from now. */
  delay: refined(count(0, MAX_DELAY), (ms) => ms || undefined),
  /** Milliseconds from now. */
  deadline: count(1, MAX_DEADLINE),
  replace: orTrue(closedRecord<Replace>({ order: count(), within: count(1, MAX_DELAY) })),
  conversation: name(MAX_CONVERSATION),
  labels: LABELS,
  tenant: name(MAX_TENANT),
  tenantConcurrency: count(1, MAX_TENANT_CONCURRENCY),
  budget: BUDGET,
  headers: HEADERS,
  /** HTTP has a header for it. */
  traceparent: {
    read: (f, field) => f.text(field, TRACE_SIZE, TRACE_SIZE),
    holds: isText,
  } as Optional<string>,
  /** Without it, the first `failed` of a worker ends the task. */
  retry: RETRY,
  /** Creates the mailbox if there is none. */
  waitForWorker: flag,
};

/** The options that a task has, but no schedule. */
export const OWN_OPTIONS = {
  id: required(text(taskIdFrom)),
  after: nullable(name()),
};

/** The fields that a schedule shares with an ask. */
export const SUBMISSION = {
  to: required(text(targetFrom)),
  lane: required(
    { ...count(0, LANE_COUNT - 1), holds: (value) => count().holds(value) && (value as number) < LANE_COUNT },
    LANE_NORMAL as number,
  ),
  ...SHARED_OPTIONS,
};

const ASK = {
  ...SUBMISSION,
  ...OWN_OPTIONS,
  /** Makes it a subtask. */
  parent: PARENT,
  /** Only stores the call in `parent`, as a clean-up. The answer has the parent's record. */
  onCancel: trueOrAbsent,
  /** For a subtask or a clean-up with a chosen id. shards/tasks/subtasks/child-ids.ts has the rules. */
  digest: DIGEST,
  /** The name of the step in which the parent calls. The payload may then come from work that no checkpoint holds. */
  inStep: name(),
  /** For a schedule's run: when the schedule was declared. A limit that was submitted later stays. */
  declaredAt: internal(count()),
};

const READ = {
  /** An address, or an id that only one of the caller's tasks has. */
  task: TASK,
  after: required(count(), 0),
  /** Leaves out other kinds of events, except for the one that ends the task. */
  only: choices(TASK_EVENT_KINDS),
  /** How long the home waits for an event if the task is open and has none to give (ms). */
  wait: count(0, MAX_READ_WAIT),
  /** Keeps the read open, so that each new event comes in a further answer. See `TaskAnswer.more`. */
  follow: flag,
  /** Events of text name their position, and with `follow` the pieces come too. `only` does not apply. */
  live: flag,
  /** The reader shows pieces, so it can wait for the events that repeat them. See `EventCall.onDemand`. */
  patient: flag,
  /** A worker names its run. It gets TASK_LOST as soon as the task has ended or is no longer its own. */
  run: name(),
  parent: PARENT,
  /** Names a read with `follow`. */
  tag: internal(count()),
  /** Takes the `unfollow` of the read with this tag to the home, which would otherwise count the task's end as read. */
  ends: internal(count()),
  /** Asks for the values of checkpoints. The door grants that to an admin who may see the mailbox's payloads. */
  values: internal(flag),
  /** Asks for `input` in place of events. */
  input: flag,
  /** With `input`: also for a task that is done. */
  history: flag,
  /** With `parent`: delivers the child's job to a worker that is stopping, despite its prefetch. No events come. */
  take: flag,
  /** With `run`: the handler has ended after it was told to stop. So the next task of its key or tenant may begin. */
  stopped: flag,
  /**
   * With `run`: a durable handler frees its place under `tenantConcurrency`, or waits up to 3 s for one. In the answer,
   * `after` is 1 if it has a place, and else 0.
   */
  place: choice(['free', 'take'] as const),
  /**
   * For a wait of a task with `tenantConcurrency`: a durable handler uses `place`, and any other has lent its slot. Only
   * a home of 0.5.0 reads this. Later ones expect it of every worker.
   */
  knowsPlace: flag,
  /** With `run`: the handler is about to call a model. It gets BUDGET_SPENT if no tokens are left. No events come. */
  spends: flag,
  /** With `run`, for a named budget: reserves the estimate of that call, and frees those of calls that have ended. */
  reserve: RESERVATION,
  /** Picks one of the tasks that have had this address. Without it, the newest is read. */
  createdAt: count(),
};

/** The options of an event of the kind `retry`, in the SDK and over HTTP. */
export const RETRY_OPTIONS = {
  /** The handler shall ignore the checkpoints and answers so far. */
  fresh: on(['retry'], flag),
  /** The handler shall run all failed steps again, also those whose errors it has caught. */
  failedSteps: on(['retry'], flag),
  /** If the task's host has no worker, any other host may take it. */
  elsewhere: on(['retry'], flag),
  /** Replaces these limits. What the task has used so far still counts. */
  budget: on(['retry'], BUDGET),
};

/** The options of an event of the kind `fork`, in the SDK and over HTTP. */
export const FORK_OPTIONS = {
  /** The fork gets the events with a lower number. */
  before: on(['fork'], required(count(1))),
  /** The id of the fork. */
  id: on(['fork'], OWN_OPTIONS.id),
};

const STEP = {
  task: TASK,
  kind: required(choice(PROPOSED_EVENTS)),
  /** `begin` needs the task's job, and a run that is new. Each event renews the lease. */
  run: on(WORKER_EVENTS, required(name())),
  /** Rises with each event of a run. A number that is not above the last one marks a repeat. */
  seq: on(WORKER_EVENTS, count()),
  /** The worker needs no record. The answer may then be a `Receipt`. */
  brief: on(
    WORKER_EVENTS.filter((kind) => kind !== 'begin'),
    flag,
  ),
  /** The event is a repeat if the task has an event with the same token. */
  token: on(OTHER_EVENTS, name()),
  parent: on(OTHER_EVENTS, PARENT),
  /** See `Piece`. */
  textEnd: on(['text'], count(1)),
  /** The home may store the run's pieces when a reader needs them, and cuts those from later events. */
  onDemand: on(['text'], flag),
  /** The handler replays checkpoints, so it can resume a suspended attempt. */
  durable: on(['begin'], flag),
  checkpoint: on(['checkpoint'], required(CHECKPOINT)),
  failure: on(['failed'], required(FAILURE)),
  /** No attempt follows, despite the task's `retry`. */
  final: on(['failed'], flag),
  /** The input does not fit this worker's schema, so the other workers shall try first. */
  misfit: on(['failed'], flag),
  /** The number of the last note that the handler has got, or 0. The home counts the later ones in `unreadNotes`. */
  lastNote: on(['done'], count()),
  /** The payload that the `token` stands for, or by which a link knows its question. */
  digest: on(['answer', 'note', 'question'], DIGEST),
  /** The milliseconds until the task is handed out again, or within which the answer to a question counts. */
  ms: on(['later', 'suspended', 'question'], count(0, MAX_SLEEP)),
  usage: on(['usage', 'checkpoint'], CALL_USAGE),
  waits: on(['suspended'], required(WAITS)),
  ...RETRY_OPTIONS,
  ...FORK_OPTIONS,
  /** The home of a fork asks for a copy of this subtask, if it has finished by this time. */
  endedBy: internal(count()),
  /** A bulk change means only the task that it has counted. A home of 0.5.0 ignores this. */
  counted: internal(
    record<{ createdAt: number; steps?: number }>({ createdAt: required(count()), steps: count() }),
  ),
  /** The number of the question. An answer needs it for any but the task's first. */
  question: on(['answer', 'unanswered'], count(1)),
};

export const TABLES: { ask: typeof ASK; read: typeof READ; step: typeof STEP } = {
  ask: ASK,
  read: READ,
  step: STEP,
};

/** Creates a task, or finds the one with the same asker, `to` and `id`. The answer comes when it is safe. */
export interface AskCall<Data = Uint8Array> extends Values<typeof ASK> {
  readonly call: 'ask';
  /** Its signature is that of a message on the mailbox's address. */
  readonly body: Body<Data>;
}

/** Reads the record and the events behind `after`, as many as fit into a frame. */
export interface ReadCall extends Values<typeof READ> {
  readonly call: 'read';
}

/** Adds an event. The answer comes when it is safe. Cancelling a task that has ended changes nothing. */
export interface EventCall<Data = Uint8Array> extends Values<typeof STEP> {
  readonly call: 'step';
  /** For `progress`, `text`, `question`, `done`, `checkpoint`, `answer` and `note`. */
  readonly body?: Body<Data> | undefined;
}

export type TaskCall<Data = Uint8Array> = AskCall<Data> | ReadCall | EventCall<Data>;
