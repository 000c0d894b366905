/** The shapes of the calls about tasks that other nodes send, and of the queries about lists, deletions and the archive. */
import { checkOf } from '../../../../lib/wire/calls/kinds.js';
import { BUDGET, CHECKPOINT, FAILURE, TABLES } from '../../../../lib/wire/calls/tasks.js';
import { LABELS } from '../../../../lib/wire/labels.js';
import { STAND_IN_BODY } from '../../../../lib/wire/stand-in.js';
import type { Sticky } from '../../../../lib/wire/sticky.js';
import type { TaskDeletion } from '../../../../lib/wire/task.js';
import {
  type Body,
  mailboxOfTask,
  type PiecesCall,
  type Replacing,
  type Suspension,
  TASK_EVENT_KINDS,
  TASK_STATES,
  type TaskAnswer,
  type TaskEvent,
  type TaskFilter,
  type TaskPage,
  type TaskRecord,
  TURN_GAPS,
  WAIT_KINDS,
  WAIT_REASONS,
  type Waiting,
} from '../../../../lib/wire/task.js';
import { type ByModel, CALL_USAGE, type ModelUsage, type TaskUsage } from '../../../../lib/wire/usage.js';
import {
  byField,
  bytes,
  type Check,
  count,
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
  where,
} from '../shape.js';
import type { TaskContent, TaskMessage } from '../task-messages.js';
import type { Caller, Charge, Lineage, PiecesQuery, Tally, TaskQuery } from '../task-query.js';
import { partRecords } from './payloads.js';
import { scope, viewer } from './rights.js';

const address: Check = (value) => text(value) && mailboxOfTask(value as string) !== null;
/** The writer of frames checks the fields. */
const anyObject = object({});
/** `data` checks the data of a body, which is bytes in a compact record, its size in one of JSON, and base64 in a schedule. */
const bodyFields = (data: Check) => ({
  encoding: (value: unknown) => count(value) && (value as number) <= STAND_IN_BODY,
  data,
  signature: orNothing(long),
});
const body = (data: Check): Check => shape<Body>(bodyFields(data));
const failure = FAILURE.holds;
const checkpoint = orNothing(CHECKPOINT.holds);
const byName =
  (check: Check): Check =>
  (value) =>
    anyObject(value) && Object.values(value as object).every(check);
const labels = orNothing(LABELS.holds);
const budget = orNothing(BUDGET.holds);
const usage = orNothing(CALL_USAGE.holds);
const sums = {
  calls: count,
  input: count,
  output: count,
  cached: orNothing(count),
  reasoning: orNothing(count),
  estimated: count,
  ms: orNothing(count),
};
export const models = trusted<ByModel>(byName(shape<ModelUsage>(sums)));
const waitKind = oneOf(...WAIT_KINDS);

export const ask = (data: Check): Check =>
  where(object({ call: oneOf('ask'), body: body(data) }), checkOf(TABLES.ask));
const read = checkOf(TABLES.read);
const step = (data: Check): Check => where(object({ body: orNothing(body(data)) }), checkOf(TABLES.step));

const sticky = orNothing(
  shape<Sticky>({ host: text, wait: count, since: count, status: orNothing(oneOf('inherited', 'left')) }),
);

const caller = shape<Caller>({
  name: text,
  owner: orNothing(text),
  admin: orNothing(oneOf('read', 'change')),
  parent: orNothing(
    object({
      address,
      depth: count,
      round: orNothing(count),
      isDurable: orNothing(flag),
      createdAt: orNothing(count),
      lineage: orNothing(
        shape<Lineage>({ account: orNothing(address), hasBudget: orNothing(flag), asker: orNothing(text) }),
      ),
    }),
  ),
  charge: orNothing(
    shape<Charge>({
      tally: shape<Tally>({ of: address, models, settled: orNothing(models) }),
      wants: orNothing(oneOf('call', 'subtask')),
    }),
  ),
  news: orNothing(list(text)),
  awaits: orNothing(flag),
  resumes: orNothing(flag),
  resumptions: orNothing(count),
  failedSteps: orNothing(flag),
  elsewhere: orNothing(flag),
  sticky,
  overBudget: orNothing(text),
  isLate: orNothing(flag),
  link: orNothing(text),
  isShutOut: orNothing(flag),
  cleanUp: orNothing(address),
  address: orNothing(address),
});

const taskQuery = (data: Check): Check =>
  shape<TaskQuery>({
    mailbox: text,
    caller,
    call: byField('call', { ask: ask(data), read, step: step(data) }),
    room: count,
  });

export const page = object({
  filter: shape<TaskFilter>({
    states: orNothing(list(text)),
    id: orNothing(text),
    to: orNothing(text),
    asker: orNothing(text),
    worker: orNothing(text),
    conversation: orNothing(text),
    labels,
    tenant: orNothing(text),
    since: orNothing(count),
    until: orNothing(count),
    parent: orNothing(address),
    parents: orNothing(list(address)),
    idPrefix: orNothing(text),
    error: orNothing(text),
    subtasks: orNothing(flag),
    history: orNothing(flag),
  }),
  cursor: orNull(text),
  limit: count,
  isUncounted: orNothing(flag),
  /** An uncounted page may leave out the tasks that were created before this time. See tasks/reading/paging.ts. */
  floor: orNothing(count),
  /** The asker's own name. Leaves out subtasks, and the tasks of others. Null for an admin. */
  owner: orNull(text),
  /** That asker's `Caller.owner`. A list by id or by conversation has the tasks of both. */
  ownerOfNames: orNothing(text),
  scope,
  /** An admin that searches errors finds only those that these rights let it read. */
  reader: orNothing(viewer),
  /** A page ends with the record that reaches this many bytes. */
  room: count,
});

export const waiting = shape<Waiting>({
  reason: oneOf(...WAIT_REASONS),
  until: orNothing(count),
  name: orNothing(text),
  stopped: orNothing(address),
  holder: orNothing(address),
});

export const record = shape<TaskRecord>({
  address,
  id: text,
  to: text,
  asker: text,
  owner: orNothing(text),
  parent: orNull(address),
  depth: count,
  conversation: orNull(text),
  state: oneOf(...TASK_STATES),
  worker: orNull(text),
  attempts: count,
  steps: count,
  question: orNull(count),
  createdAt: count,
  startedAt: orNull(count),
  updatedAt: count,
  endedAt: orNull(count),
  deadlineAt: orNull(count),
  error: orNull(failure),
  waiting: orNothing(waiting),
  superseded: orNothing(flag),
  unreadNotes: orNothing(count),
  suspended: orNothing(shape<Suspension>({ for: list(waitKind), until: orNull(count) })),
  labels,
  tenant: orNothing(text),
  tenantConcurrency: orNothing(count),
  declaredAt: orNothing(count),
  replace: orNothing(
    shape<Replacing>({ group: text, order: orNothing(count), since: count, outdated: orNothing(flag) }),
  ),
  replacedBy: orNothing(address),
  sticky,
  budget,
  after: orNothing(orNull(text)),
  afterCreatedAt: orNothing(count),
  forkOf: orNothing(
    shape<TaskRecord['forkOf'] & object>({
      address,
      before: count,
      states: orNothing(oneOf('own', 'shared', 'none')),
    }),
  ),
  copyOf: orNothing(shape<TaskRecord['copyOf'] & object>({ address, endedAt: count })),
  usage: orNothing(shape<TaskUsage>({ ...sums, tokens: count, models, tasks: orNothing(count) })),
});

const taskAnswer = (data: Check): Check =>
  shape<Omit<TaskAnswer, 'hidden'>>({
    task: record,
    steps: list(
      shape<TaskEvent>({
        ...bodyFields(data),
        n: count,
        kind: oneOf(...TASK_EVENT_KINDS),
        at: count,
        from: text,
        attempt: count,
        textEnd: orNothing(count),
        checkpoint,
        usage,
        gap: orNothing(flag),
        anew: orNothing(flag),
        origin: orNothing(text),
      }),
    ),
    after: count,
    more: orNothing(flag),
    isRepeat: orNothing(flag),
    timeLeft: orNothing(count),
    onDemand: orNothing(flag),
    input: orNothing(body(data)),
  });

export const taskMessage = (data: Check): Check =>
  shape<Omit<TaskMessage, 'node'>>({
    slot: count,
    ref: count,
    content: byField('t', {
      call: object({ query: taskQuery(data) }),
      write: object({
        query: shape<PiecesQuery>({
          mailbox: text,
          caller,
          call: shape<PiecesCall>({ call: oneOf('pieces'), to: text, body: body(data) }),
        }),
      }),
      stop: anyObject,
      answer: object({ count, answer: taskAnswer(data) }),
      pieces: object({ count, packed: data }),
      failed: object({ code: text, message: long }),
      ...partRecords,
    } satisfies Record<TaskContent['t'], Check>),
  });

/** Without `createdAt`, it means all tasks that have had the address. */
export const deletion = object({
  mailbox: text,
  tasks: list(object({ address: text, createdAt: orNothing(count) })),
});

export const pageAnswer = object({
  page: shape<Omit<TaskPage, 'gaps'>>({
    tasks: list(record),
    cursor: orNull(text),
    counts: object(Object.fromEntries(TASK_STATES.map((state) => [state, count]))),
    missing: list(text),
  }),
});
export const deletionAnswer = object({ deletion: shape<TaskDeletion>({ deleted: count, kept: count }) });

/** Of the conversation with this digest, the turns that were created after `after` and by `upTo`. See archive/removed-turns.ts. */
export const removedTurns = object({ mailbox: text, conversation: text, after: count, upTo: count });

const place = { createdAt: count, address: text };
const turnLink = object({
  ...place,
  state: oneOf(...TASK_STATES),
  startedAt: orNull(count),
  endedAt: orNull(count),
  before: orNull(object(place)),
  gap: orNothing(oneOf(...TURN_GAPS)),
});
export const removedTurnsAnswer = object({ links: list(turnLink) });

// How a node copies archived tasks to another. See archive/copying.ts.

const versions = list(object({ address: text, createdAt: count, steps: count }));

/** Some tasks of the mailbox `of`, from the archive with the id `source`. */
export const offer = object({
  of: text,
  source: text,
  versions,
  /** What the source knows of turns that it has removed. */
  turns: orNothing(list(object({ conversation: text, link: turnLink }))),
  /** The source has removed tasks with usage that were created before this time. */
  completeSince: orNothing(count),
  /** The receiver now has all that it wanted of the source's rows up to this one. */
  upTo: orNothing(count),
  /** `upTo` counts only if the receiver still has the file that its first answer has named. */
  file: orNothing(text),
});

/** `wanted` are indexes into `versions`. `upTo` is the latest of this source and mailbox, or 0. */
export const wantedAnswer = object({ wanted: list(count), upTo: count, file: orNothing(text) });

/** `node` doubts its archive, and repeats this with the same `round` until it is done. See archive/recall.ts. */
export const recall = object({ node: text, round: text });
/** `isDone` says that all rows were offered. A home or a copy is whole if its node has all its rows. */
export const recallAnswer = object({ isDone: flag, areHomesWhole: flag, areCopiesWhole: flag });

export const find = object({ addresses: list(text) });
export const findAnswer = object({ versions, deleted: versions });

/** The mailboxes that lack archived tasks which these nodes may have. */
export const partial = object({ homes: list(text) });
/** `members` are those that these mailboxes, or copies without a placement, wait for. */
export const partialAnswer = object({ count, names: list(text), members: list(text) });

/** The receiver of a batch allocates its length. */
const batchSize = where(count, (size) => size < 2 ** 31);

/** A piece of a batch of rows. The last piece is answered when the rows are on disk. */
export const piece = object({
  batch: text,
  /** The bytes of the batch before and after compression, and the position of this piece. */
  size: batchSize,
  length: batchSize,
  at: count,
  data: bytes,
  /** The batch is not compressed. */
  isPlain: orNothing(flag),
});
