/** Says why an attempt or a task has failed. */
import type { Attempt, Cause } from '../../../lib/dead-letter.js';
import {
  MAX_FAILURE_MESSAGE,
  MAX_FAILURE_STACK,
  type TaskEvent,
  type TaskFailure,
} from '../../../lib/wire/task.js';

/** Lists show the message of a record, so it is one short line. */
const MAX_SHORT_MESSAGE = 200;

export function shortFailure({ cause, message }: TaskFailure): TaskFailure {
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

/** The consumer may have acted on the task, so the task must not go out again by itself. */
export function failureOfAck(consumer: string): TaskFailure {
  const message = `${consumer} has acked the task as a plain job, so it has no result. Serve tasks with work().`;
  return { cause: 'error', message };
}

/** An attempt that is cut off sooner than this (ms) may have crashed its worker. Deploys are further apart. */
const SHORT_ATTEMPT = 60_000;
const MAX_SHORT_ATTEMPTS = 10;

/** Whether many attempts in a row were short, the running one too. A handler can work on, and crash, beside a wait. */
export function isCrashLoop(events: readonly Pick<TaskEvent, 'kind' | 'at'>[], now: number): boolean {
  let short = 0;
  let begunAt = 0;
  for (const { kind, at } of events) {
    if (kind === 'begin' || kind === 'resumed') begunAt = at;
    else if (kind === 'retry' || kind === 'checkpoint') short = 0;
    else if (kind === 'interrupted') short = at - begunAt < SHORT_ATTEMPT ? short + 1 : 0;
  }
  return short >= MAX_SHORT_ATTEMPTS && now - begunAt < SHORT_ATTEMPT;
}

export const PAST_DEADLINE: TaskFailure = { cause: 'deadline', message: 'The deadline has passed.' };
export const DAMAGED: TaskFailure = { cause: 'damaged', message: 'The stored payload is lost or damaged.' };

/** Why an attempt has ended without an event of its worker. `attempt` is the mailbox's note of that, if it has one. */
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
  if (cause === 'expired')
    return {
      cause,
      message: 'No worker took the task within mailboxAge. Start a worker, and retry the task.',
    };
  return last === undefined ? DAMAGED : failureOfAttempt(last.consumer, last);
}
