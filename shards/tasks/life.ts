/**
 * The state machine of a task. `transition` says which event a task takes in which state, and what follows. Each event
 * that it takes becomes a step. docs/tasks.md has the diagram.
 */
import {
  type Body,
  endsTask,
  type StepKind,
  type TaskFailure,
  type TaskRecord,
  type TaskState,
} from '../../lib/wire/task.js';
import { shortFailure } from './failures.js';

/** Every message of a task repeats this, so the newest one is the whole truth. */
export interface Head {
  readonly task: TaskRecord;
  /** The name of the latest attempt, and the `seq` and the number of its latest step. */
  readonly run?: string | undefined;
  readonly seq?: number | undefined;
  readonly last?: number | undefined;
  /** How often it was run again, and how often its parent had been when it asked. */
  readonly round?: number | undefined;
  readonly parentRound?: number | undefined;
}

export interface TaskEvent {
  readonly kind: StepKind;
  readonly from: string;
  /** A worker's event names its attempt, and counts its steps. */
  readonly run?: string | undefined;
  readonly seq?: number | undefined;
  /** An event of the home that concerns only the attempt of this name. */
  readonly of?: string | undefined;
  /** For `answer`: the number of the question, if it matters. */
  readonly question?: number | undefined;
  readonly body?: Body | undefined;
  /** Becomes the body. */
  readonly failure?: TaskFailure | undefined;
  readonly token?: string | undefined;
  readonly textEnd?: number | undefined;
}

const REFUSAL_CODES = ['TASK_LOST', 'TASK_ENDED', 'TASK_NOT_FAILED', 'NO_QUESTION'] as const;
export type Refusal = (typeof REFUSAL_CODES)[number];

type Row = Readonly<Partial<Record<StepKind, TaskState>>>;

const ENDS: Row = { done: 'done', failed: 'failed', cancelled: 'cancelled' };

function whileRunning(state: TaskState): Row {
  const staying = { progress: state, text: state, child: state, note: state };
  return { ...staying, question: 'asking', later: 'waiting', interrupted: 'waiting', ...ENDS };
}

/** By state and event: the next state. */
const NEXT: Readonly<Record<TaskState, Row>> = {
  waiting: { begin: 'working', note: 'waiting', ...ENDS },
  working: whileRunning('working'),
  asking: { ...whileRunning('asking'), answer: 'working' },
  done: {},
  failed: { retry: 'waiting' },
  cancelled: { retry: 'waiting' },
};

/** For the events of an asker. All others get TASK_LOST. */
const REFUSALS: Readonly<Partial<Record<StepKind, Refusal>>> = {
  answer: 'NO_QUESTION',
  note: 'TASK_ENDED',
  cancelled: 'TASK_ENDED',
  retry: 'TASK_NOT_FAILED',
};

/** The head after an event at the time `at`, or why the task does not take the event. */
export function transition(head: Head, event: TaskEvent, at: number): Head | Refusal {
  const { kind, from, run, seq } = event;
  const before = head.task;
  const refusal = refusalOf(head, event);
  if (refusal !== null) return refusal;
  const state = NEXT[before.state][kind]!;
  const steps = before.steps + 1;
  const isBegin = kind === 'begin';
  // A spread with further fields would take V8 some microseconds.
  const task: TaskRecord = {
    address: before.address,
    id: before.id,
    to: before.to,
    asker: before.asker,
    parent: before.parent,
    depth: before.depth,
    conversation: before.conversation,
    state,
    worker: isBegin || kind === 'done' ? from : before.worker,
    attempts: before.attempts + Number(isBegin) - Number(kind === 'later'),
    steps,
    question: kind === 'question' ? steps : state === 'asking' ? before.question : null,
    createdAt: before.createdAt,
    startedAt: isBegin ? at : before.startedAt,
    updatedAt: at,
    endedAt: endsTask(kind) ? at : null,
    deadlineAt: before.deadlineAt,
    error: kind === 'failed' ? shortFailure(event.failure!) : null,
  };
  const { round, parentRound } = head;
  if (kind === 'retry') return { task, round: (round ?? 0) + 1, parentRound };
  if (run === undefined) return { task, run: head.run, seq: head.seq, last: head.last, round, parentRound };
  return { task, run, seq, last: steps, round, parentRound };
}

/** Null if the task takes the event. */
export function refusalOf(head: Head, event: TaskEvent): Refusal | null {
  const isTaken = NEXT[head.task.state][event.kind] !== undefined && isMeantFor(head, event);
  return isTaken ? null : (REFUSALS[event.kind] ?? 'TASK_LOST');
}

/** An event may be late, and meant for an earlier attempt or question. */
function isMeantFor(head: Head, { kind, from, run, of, question }: TaskEvent): boolean {
  if (kind === 'begin') return true;
  if (run !== undefined) return isAttemptOf(head, from, run);
  if (of !== undefined) return isRunning(head.task) && head.run === of;
  // A worker from before tasks only acks its job. One that has begun the task ends it with a step.
  if (kind === 'done') return !isRunning(head.task) && head.task.worker !== from;
  return question === undefined || question === head.task.question;
}

export function isRefusal(code: string): boolean {
  return REFUSAL_CODES.includes(code as Refusal);
}

/** Whether the task would take the event. */
export function takes(head: Head, event: TaskEvent): boolean {
  return refusalOf(head, event) === null;
}

/** Whether an attempt runs. */
export function isRunning({ state }: TaskRecord): boolean {
  return NEXT[state].interrupted !== undefined;
}

/** Whether the attempt `run` of `worker` runs. */
export function isAttemptOf(head: Head, worker: string, run: string): boolean {
  return head.run === run && head.task.worker === worker && isRunning(head.task);
}

/** The name of an attempt that the home begins now. The time tells it from those of an earlier task of that id. */
export function homeRunOf({ task }: Head, at: number): string {
  return `@${task.steps + 1}.${at.toString(36)}`;
}

/** The home has begun the running attempt, and its worker has made no step. So the handler may never have started. */
export function isUnconfirmed({ run, last }: Head): boolean {
  return run?.startsWith(`@${last}.`) === true;
}
