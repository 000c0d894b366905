/**
 * The state machine of a task. `transition` says which trigger a task takes in which state, and what follows. Each trigger
 * that it takes becomes an event. docs/task-record.md has the diagram.
 *
 * The rest of the broker asks the predicates at the end of this file, and never compares a state itself.
 */

import type { AskCall, EventCall } from '../../../lib/wire/calls/tasks.js';
import type { Sticky } from '../../../lib/wire/sticky.js';
import { isStopped } from '../../../lib/wire/stops.js';
import {
  type Body,
  type Checkpoint,
  canRunAgain as canRunAgainIn,
  endsTask,
  hasEnded as isFinal,
  type Suspension,
  type TaskCause,
  type TaskEventKind,
  type TaskFailure,
  type TaskRecord,
  type TaskState,
} from '../../../lib/wire/task.js';
import { firstRunOf } from '../../../lib/wire/task-mark.js';
import type { Budget, CallUsage } from '../../../lib/wire/usage.js';
import type { Caller } from '../../live/control/task-query.js';
import type { Head } from '../../stored/marks/mark.js';
import { shortFailure } from './failures.js';

export interface Trigger {
  readonly kind: TaskEventKind;
  readonly from: string;
  /** A worker's trigger names its attempt, and counts its events. */
  readonly run?: string | undefined;
  readonly seq?: number | undefined;
  /** A trigger of the home that concerns only the attempt of this name. */
  readonly of?: string | undefined;
  /** For `answer`: the number of the question, if it matters. */
  readonly question?: number | undefined;
  readonly body?: Body | undefined;
  /** Becomes the body. */
  readonly failure?: TaskFailure | undefined;
  readonly token?: string | undefined;
  /** See `Mark` for these two. */
  readonly digest?: number | undefined;
  readonly timeout?: number | undefined;
  readonly textEnd?: number | undefined;
  /** See `EventCall`. */
  readonly durable?: boolean | undefined;
  readonly checkpoint?: Checkpoint | undefined;
  readonly usage?: CallUsage | undefined;
  readonly fresh?: boolean | undefined;
  readonly failedSteps?: boolean | undefined;
  readonly elsewhere?: boolean | undefined;
  readonly budget?: Budget | undefined;
  /** For `begin`, `resumed` and `retry`: replaces that of the record. */
  readonly sticky?: Sticky | undefined;
  /** For `done`. */
  readonly unreadNotes?: number | undefined;
  /** For `cancelled`. */
  readonly replacedBy?: string | undefined;
  readonly isOutdated?: boolean | undefined;
  /** For `suspended`. */
  readonly suspension?: Suspension | undefined;
}

const REFUSAL_CODES = ['TASK_LOST', 'TASK_ENDED', 'TASK_NOT_FAILED', 'NO_QUESTION'] as const;
export type Refusal = (typeof REFUSAL_CODES)[number];

/** A suspended task shows as `waiting` or `asking`, and a stopped one as `failed`, because programs know only these states. */
type Phase = TaskState | 'suspended' | 'suspendedAsking' | 'stopped';
/** No trigger leads to `stopped`: the message of a failure decides that. */
type NextPhase = Exclude<Phase, 'stopped'>;
type Row = Readonly<Partial<Record<TaskEventKind, NextPhase>>>;

const ENDS: Row = { done: 'done', failed: 'failed', cancelled: 'cancelled' };

function whileRunning(phase: NextPhase): Row {
  const staying = {
    progress: phase,
    text: phase,
    checkpoint: phase,
    usage: phase,
    child: phase,
    note: phase,
  };
  return { ...staying, question: 'asking', later: 'waiting', interrupted: 'waiting', ...ENDS };
}

/** By phase and trigger: the next phase. */
const NEXT: Readonly<Record<Phase, Row>> = {
  waiting: { begin: 'working', note: 'waiting', checkpoint: 'waiting', ...ENDS },
  working: { ...whileRunning('working'), suspended: 'suspended' },
  asking: { ...whileRunning('asking'), answer: 'working', suspended: 'suspendedAsking' },
  suspended: { begin: 'working', resumed: 'working', note: 'suspended', checkpoint: 'suspended', ...ENDS },
  suspendedAsking: {
    begin: 'working',
    resumed: 'asking',
    answer: 'suspended',
    note: 'suspendedAsking',
    checkpoint: 'suspendedAsking',
    ...ENDS,
  },
  stopped: { retry: 'waiting', failed: 'failed', cancelled: 'cancelled' },
  done: {},
  failed: { retry: 'waiting' },
  cancelled: { retry: 'waiting' },
};

function phaseOf(record: TaskRecord): Phase {
  const { state, suspended } = record;
  if (suspended === undefined) return isStopped(record) ? 'stopped' : state;
  return state === 'asking' ? 'suspendedAsking' : 'suspended';
}

function stateOf(phase: NextPhase): TaskState {
  if (phase === 'suspended') return 'waiting';
  return phase === 'suspendedAsking' ? 'asking' : phase;
}

/** For the triggers of an asker. All others get TASK_LOST. */
const REFUSALS: Readonly<Partial<Record<TaskEventKind, Refusal>>> = {
  answer: 'NO_QUESTION',
  note: 'TASK_ENDED',
  cancelled: 'TASK_ENDED',
  retry: 'TASK_NOT_FAILED',
};

/** The record of a task that is submitted at the time `now`. */
export function firstRecordOf(
  address: string,
  { name, owner, parent, sticky }: Caller,
  call: AskCall,
  budget: Budget | undefined,
  now: number,
): TaskRecord {
  const { id, to, conversation = null, deadline, tenantConcurrency, declaredAt } = call;
  const record: TaskRecord = {
    address,
    id,
    to,
    asker: name,
    parent: parent?.address ?? null,
    depth: parent === undefined ? 0 : parent.depth + 1,
    conversation,
    state: 'waiting',
    worker: null,
    attempts: 0,
    steps: 0,
    question: null,
    createdAt: now,
    startedAt: null,
    updatedAt: now,
    endedAt: null,
    deadlineAt: deadline === undefined ? null : now + deadline,
    error: null,
    suspended: undefined,
    labels: call.labels,
    tenant: call.tenant,
    budget,
  };
  if (owner !== undefined) Object.assign(record, { owner });
  if (sticky !== undefined) Object.assign(record, { sticky });
  if (tenantConcurrency !== undefined)
    Object.assign(record, { tenantConcurrency }, declaredAt !== undefined && { declaredAt });
  return record;
}

/** The head after a trigger at the time `at`, or why the task does not take the trigger. */
export function transition(head: Head, trigger: Trigger, at: number): Head | Refusal {
  const { kind, from, run, seq } = trigger;
  const before = head.task;
  const refusal = refusalOf(head, trigger);
  if (refusal !== null) return refusal;
  const phase = NEXT[phaseOf(before)][kind]!;
  const state = stateOf(phase);
  const steps = before.steps + 1;
  const isBegin = kind === 'begin';
  const isStart = isBegin || kind === 'resumed';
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
    worker: isStart || kind === 'done' ? from : before.worker,
    attempts: before.attempts + Number(isBegin) - Number(kind === 'later'),
    steps,
    question: kind === 'question' ? steps : state === 'asking' ? before.question : null,
    createdAt: before.createdAt,
    startedAt: isBegin ? at : before.startedAt,
    updatedAt: at,
    endedAt: endsTask(kind) ? at : null,
    deadlineAt: before.deadlineAt,
    error: kind === 'failed' ? shortFailure(trigger.failure!) : null,
    suspended: phase === state ? undefined : suspensionAfter(before, trigger, at),
    labels: before.labels,
    tenant: before.tenant,
    budget: before.budget,
  };
  const { owner, tenantConcurrency, declaredAt, replace } = before;
  if (owner !== undefined) Object.assign(task, { owner });
  if (declaredAt !== undefined) Object.assign(task, { declaredAt });
  if (replace !== undefined)
    Object.assign(task, { replace: trigger.isOutdated ? { ...replace, outdated: true } : replace });
  if (trigger.replacedBy !== undefined) Object.assign(task, { replacedBy: trigger.replacedBy });
  if (tenantConcurrency !== undefined) Object.assign(task, { tenantConcurrency });
  if (before.forkOf !== undefined) Object.assign(task, { forkOf: before.forkOf });
  if (before.after !== undefined || before.afterCreatedAt !== undefined)
    Object.assign(task, { after: before.after, afterCreatedAt: before.afterCreatedAt });
  const sticky = trigger.sticky ?? before.sticky;
  if (sticky !== undefined) Object.assign(task, { sticky });
  if (trigger.unreadNotes) Object.assign(task, { unreadNotes: trigger.unreadNotes });
  const { round, parentRound, parentAt, hasDurableParent, lineage } = head;
  if (kind === 'retry')
    return { task, round: (round ?? 0) + 1, parentRound, parentAt, hasDurableParent, lineage };
  const isDurable = (isStart ? trigger.durable : head.isDurable) || undefined;
  if (run === undefined)
    return {
      task,
      run: head.run,
      seq: head.seq,
      last: head.last,
      round,
      parentRound,
      parentAt,
      isDurable,
      hasDurableParent,
      lineage,
    };
  return { task, run, seq, last: steps, round, parentRound, parentAt, isDurable, hasDurableParent, lineage };
}

/** A task that needs nothing but a worker. */
export function dueAt(at: number): Suspension {
  return { for: ['worker'], until: at };
}

function suspensionAfter({ suspended }: TaskRecord, { kind, suspension }: Trigger, at: number): Suspension {
  if (kind === 'suspended') return suspension!;
  // An answer, an admin's checkpoint or the value of a promise ends a wait. A note does so only if the handler waits for one.
  const endsWait = kind === 'answer' || kind === 'checkpoint' || suspended!.for.includes('note');
  return endsWait ? dueAt(at) : suspended!;
}

/** Null if the task takes the trigger. */
export function refusalOf(head: Head, trigger: Trigger): Refusal | null {
  const isTaken = NEXT[phaseOf(head.task)][trigger.kind] !== undefined && isMeantFor(head, trigger);
  return isTaken ? null : (REFUSALS[trigger.kind] ?? 'TASK_LOST');
}

/** A trigger may be late, and meant for an earlier attempt or question. */
function isMeantFor(head: Head, { kind, from, run, of, question }: Trigger): boolean {
  if (kind === 'begin' || kind === 'resumed') return true;
  // An `answer` with a `run` comes from the bus, for a worker that has withdrawn its question.
  if (run !== undefined) return isAttemptOf(head, kind === 'answer' ? head.task.worker! : from, run);
  if (of !== undefined) return isRunning(head.task) && head.run === of;
  if (kind === 'done') return false;
  return question === undefined || question === head.task.question;
}

export function isRefusal(code: string): boolean {
  return REFUSAL_CODES.includes(code as Refusal);
}

/** Whether the task would take the trigger. */
export function takes(head: Head, trigger: Trigger): boolean {
  return refusalOf(head, trigger) === null;
}

/** Whether an attempt runs. */
export function isRunning(record: TaskRecord): boolean {
  return runsIn(phaseOf(record));
}

function runsIn(phase: Phase): boolean {
  return NEXT[phase].interrupted !== undefined;
}

/** Whether the trigger ends a running attempt, and does not come from its worker. */
export function interrupts(head: Head, trigger: Trigger): boolean {
  if (trigger.run !== undefined || !isRunning(head.task) || !takes(head, trigger)) return false;
  return !runsIn(NEXT[phaseOf(head.task)][trigger.kind]!);
}

/** Whether the attempt `run` of `worker` runs. */
export function isAttemptOf(head: Head, worker: string, run: string): boolean {
  return head.run === run && head.task.worker === worker && isRunning(head.task);
}

/** The name of an attempt that the home begins now. The time tells it from those of an earlier task of that id. */
export function homeRunOf({ task }: Head, at: number): string {
  return task.steps === 0 ? firstRunOf(task) : `@${task.steps + 1}.${at.toString(36)}`;
}

/** The home has begun the running attempt, and its worker has made no event. So the handler may never have started. */
export function isUnconfirmed({ run, last }: Head): boolean {
  return run?.startsWith(`@${last}.`) === true;
}

/** Whether a worker's event is a repeat of one that the task has. A last event has no `seq`, and is known by its kind. */
export function hasTakenEvent({ task, run, seq, last }: Head, worker: string, event: EventCall): boolean {
  if (run !== event.run || task.worker !== worker) return false;
  return event.seq === undefined
    ? event.kind === task.state && last === task.steps
    : event.seq <= (seq ?? -1);
}

// The predicates of a record.

type Stated = Pick<TaskRecord, 'state'>;

export function hasEnded({ state }: Stated): boolean {
  return isFinal(state);
}

/** It has failed or was cancelled. */
export function canRunAgain({ state }: Stated): boolean {
  return canRunAgainIn(state);
}

/** It has ended, and does not wait for a retry as a stopped task does. */
export function isOver(record: TaskRecord): boolean {
  return hasEnded(record) && !isStopped(record);
}

export function isDone({ state }: Stated): boolean {
  return state === 'done';
}

export function isCancelled({ state }: Stated): boolean {
  return state === 'cancelled';
}

export function hasFailedBy({ error }: TaskRecord, cause: TaskCause): boolean {
  return error?.cause === cause;
}

/** An attempt runs, and has no open question. */
export function isWorking({ state }: Stated): boolean {
  return state === 'working';
}

export function isAsking({ state }: Stated): boolean {
  return state === 'asking';
}

export function isOpenQuestion({ question }: TaskRecord, n: number | undefined): boolean {
  return question === n;
}

/** Whether its open question came after the event `n`. */
export function asksAfter({ question }: TaskRecord, n: number): boolean {
  return (question ?? 0) > n;
}

export function isSuspended({ suspended }: TaskRecord): boolean {
  return suspended !== undefined;
}

/** It is open, and no attempt runs. */
export function lacksWorker(record: TaskRecord): boolean {
  return !hasEnded(record) && !isRunning(record);
}

/** See `LastNeed`. A retry of a failed or cancelled task would read its subtasks again. Null stands for a task that is gone. */
export function lastNeedOfSubtasks(parent: TaskRecord | null): number {
  if (parent === null || isDone(parent)) return Number.NEGATIVE_INFINITY;
  return isOver(parent) ? parent.endedAt! : Number.POSITIVE_INFINITY;
}

export function isInSameState(a: TaskRecord, b: TaskRecord): boolean {
  return a.state === b.state && a.suspended === b.suspended;
}

/** Whether this is the mark of the event that has ended the task. */
export function isEndOf({ state }: Stated, kind: string | undefined): boolean {
  return kind === state;
}
