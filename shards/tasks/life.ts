/**
 * The life of a task, as plain functions from its record and a step to its next record.
 *
 *   waiting ─begin─▶ working ◀─answer─ asking        done, failed and cancelled end any of the three.
 *      ▲                │ └─question─▶   │           retry takes a failed or cancelled task back to waiting.
 *      └── later, interrupted ◀──────────┘
 */
import { hash } from 'node:crypto';
import type { Attempt, Cause } from '../../lib/dead-letter.js';
import {
  MAX_FAILURE_MESSAGE,
  MAX_FAILURE_STACK,
  type Step,
  type StepKind,
  type TaskFailure,
  type TaskRecord,
} from '../../lib/wire/task.js';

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

/** Lists show the message of a record, so it is one short line. */
const MAX_SHORT_MESSAGE = 200;

/** `owner` is the asker, or the address of the parent. */
export function addressOf(to: string, owner: string, id: string): string {
  return `${hash('sha256', `${owner} ${id}`, 'hex').slice(0, 20)}@${to}`;
}

export function isRunning({ state }: TaskRecord): boolean {
  return state === 'working' || state === 'asking';
}

/** The record after a step that `from` made at the time `at`. */
export function recordAfter(
  before: TaskRecord,
  kind: StepKind,
  from: string,
  at: number,
  failure?: TaskFailure,
): TaskRecord {
  const steps = before.steps + 1;
  const record = { ...before, steps, updatedAt: at };
  switch (kind) {
    case 'begin':
      return { ...record, state: 'working', worker: from, attempts: before.attempts + 1, startedAt: at };
    case 'question':
      return { ...record, state: 'asking', question: steps };
    case 'answer':
      return { ...record, state: 'working', question: null };
    case 'later':
      return { ...record, state: 'waiting', question: null, attempts: before.attempts - 1 };
    case 'interrupted':
      return { ...record, state: 'waiting', question: null };
    case 'retry':
      return { ...record, state: 'waiting', endedAt: null, error: null };
    case 'done':
      // A worker from before tasks only acks its job, and never begins.
      return { ...record, state: kind, question: null, endedAt: at, worker: from };
    case 'cancelled':
      return { ...record, state: kind, question: null, endedAt: at };
    case 'failed':
      return { ...record, state: kind, question: null, endedAt: at, error: shortFailure(failure!) };
    default:
      return record;
  }
}

function shortFailure({ cause, message }: TaskFailure): TaskFailure {
  return { cause, message: cut(message, MAX_SHORT_MESSAGE).replace(/\s+/g, ' ') };
}

/** Cuts a worker's failure to a size that fits into every frame. */
export function boundedFailure({ cause, message, stack }: TaskFailure): TaskFailure {
  return { cause, message: cut(message, MAX_FAILURE_MESSAGE), stack: stack && cut(stack, MAX_FAILURE_STACK) };
}

/** JSON takes six bytes for a control character or half a surrogate pair. */
function cut(text: string, most: number): string {
  return text.slice(0, most).replace(/[^\P{Cc}\n\t]|\p{Cs}/gu, ' ');
}

/** An attempt that is cut off sooner than this (ms) may have crashed its worker. Deploys are further apart. */
const SHORT_ATTEMPT = 60_000;
const MAX_SHORT_ATTEMPTS = 10;

/** Whether many attempts in a row were short, the running one too. A handler can work on, and crash, beside a wait. */
export function isCrashLoop(steps: readonly Pick<Step, 'kind' | 'at'>[], now: number): boolean {
  let short = 0;
  let begunAt = 0;
  for (const { kind, at } of steps) {
    if (kind === 'begin') begunAt = at;
    else if (kind === 'retry') short = 0;
    else if (kind === 'interrupted') short = at - begunAt < SHORT_ATTEMPT ? short + 1 : 0;
  }
  return short >= MAX_SHORT_ATTEMPTS && now - begunAt < SHORT_ATTEMPT;
}

export const PAST_DEADLINE: TaskFailure = { cause: 'deadline', message: 'The deadline has passed.' };
export const DAMAGED: TaskFailure = { cause: 'damaged', message: 'The stored payload is lost or damaged.' };

/** Why an attempt has ended without a step of its worker. `attempt` is the mailbox's note of that, if it has one. */
export function failureOfAttempt(worker: string, attempt?: Attempt): TaskFailure {
  if (attempt?.outcome === 'nack') {
    const [message, ...stack] = attempt.reason.split('\n');
    return { cause: 'error', message, stack: stack.join('\n') || undefined };
  }
  const how =
    attempt === undefined
      ? 'no longer has the task'
      : attempt.outcome === 'left'
        ? 'died or lost its connection'
        : 'fell silent, or blocked beyond its lease';
  return { cause: 'lost', message: `The worker ${worker} ${how}.` };
}

/** Why a task fails whose job has left its mailbox without an ack. */
export function failureOfDeath(cause: Cause | 'removed', last: Attempt | undefined): TaskFailure {
  if (cause === 'removed') return { cause, message: 'An admin has removed the task from its mailbox.' };
  if (cause === 'expired') return { cause, message: 'No worker took the task while its mailbox kept it.' };
  return last === undefined ? DAMAGED : failureOfAttempt(last.consumer, last);
}
