/** Validates the calls of tasks, and their answers, that other nodes send. */
import { LANE_COUNT } from '../../lib/wire/frame.js';
import { STAND_IN_BODY } from '../../lib/wire/stand-in.js';
import {
  ASKER_STEPS,
  type AskCall,
  type Body,
  mailboxOfTask,
  type Parent,
  type ReadCall,
  STEP_KINDS,
  type Step,
  type StepCall,
  TASK_CAUSES,
  TASK_STATES,
  type TaskAnswer,
  type TaskFailure,
  type TaskFilter,
  type TaskPage,
  type TaskRecord,
  WORKER_STEPS,
} from '../../lib/wire/task.js';
import type { Caller, TaskListQuery, TaskQuery } from '../control/task-query.js';
import { type Check, count, flag, list, long, oneOf, orNothing, orNull, shape, text } from './shape.js';

const address: Check = (value) => text(value) && mailboxOfTask(value as string) !== null;
/** The writer of frames checks the fields. */
const object = shape({});
const bodyFields = {
  encoding: (value: unknown) => count(value) && (value as number) <= STAND_IN_BODY,
  data: long,
  signature: orNothing(long),
};
const body = shape<Body>(bodyFields);
const failure = shape<TaskFailure>({ cause: oneOf(...TASK_CAUSES), message: long, stack: orNothing(long) });
const parent = orNothing(shape<Parent>({ task: address, run: text }));

const ask = shape<AskCall>({
  call: oneOf('ask'),
  to: text,
  id: text,
  body,
  lane: (value) => count(value) && (value as number) < LANE_COUNT,
  key: orNothing(text),
  delay: orNothing(count),
  deadline: orNothing(count),
  conversation: orNothing(text),
  headers: orNothing(object),
  traceparent: orNothing(text),
  retry: orNothing(object),
  waitForWorker: orNothing(flag),
  parent,
});
const read = shape<ReadCall>({
  call: oneOf('read'),
  task: address,
  after: count,
  only: orNothing(list(text)),
  wait: orNothing(count),
  run: orNothing(text),
  input: orNothing(flag),
  take: orNothing(flag),
  stopped: orNothing(flag),
  parent,
});
const step = shape<StepCall>({
  call: oneOf('step'),
  task: address,
  kind: oneOf(...WORKER_STEPS, ...ASKER_STEPS),
  run: orNothing(text),
  seq: orNothing(count),
  token: orNothing(text),
  body: orNothing(body),
  failure: orNothing(failure),
  final: orNothing(flag),
  ms: orNothing(count),
  question: orNothing(count),
  parent,
});

export const taskQuery = shape<Omit<TaskQuery, 'op'>>({
  mailbox: text,
  caller: shape<Caller>({
    name: text,
    admin: orNothing(oneOf('read', 'change')),
    parent: orNothing(shape({ address, depth: count, round: orNothing(count) })),
    isLate: orNothing(flag),
    isShutOut: orNothing(flag),
  }),
  call: (value) => ask(value) || read(value) || step(value),
  room: count,
});

export const taskListQuery = (scope: Check): Check =>
  shape<Omit<TaskListQuery, 'op'>>({
    filter: shape<TaskFilter>({
      states: orNothing(list(text)),
      id: orNothing(text),
      to: orNothing(text),
      asker: orNothing(text),
      worker: orNothing(text),
      conversation: orNothing(text),
    }),
    cursor: orNull(text),
    limit: count,
    owner: orNull(text),
    scope,
    room: count,
  });

const record = shape<TaskRecord>({
  address,
  id: text,
  to: text,
  asker: text,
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
});

export const taskAnswer = shape<Omit<TaskAnswer, 'hidden'>>({
  task: record,
  steps: list(
    shape<Step>({
      ...bodyFields,
      n: count,
      kind: oneOf(...STEP_KINDS),
      at: count,
      from: text,
      attempt: count,
    }),
  ),
  after: count,
  isRepeat: orNothing(flag),
  timeLeft: orNothing(count),
  input: orNothing(body),
});

export const taskPage = shape<TaskPage>({
  tasks: list(record),
  cursor: orNull(text),
  counts: shape(Object.fromEntries(TASK_STATES.map((state) => [state, count]))),
  missing: list(text),
});
