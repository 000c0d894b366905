/**
 * A *stop* is a failure with REPLAY_DIVERGED or HOST_GONE. It undoes nothing: the task waits for a retry or a cancel.
 * Only its message marks it. Browsers load this file.
 */
import type { TaskFailure, TaskRecord } from './task.js';

export const STOP_CODES = ['REPLAY_DIVERGED', 'HOST_GONE'] as const;
export const STOP_PREFIX = 'REPLAY_DIVERGED: ';
export const HOST_GONE_PREFIX = 'HOST_GONE: ';
/** In the stops that Python has stored under 0.3.0, the class of the error comes first. */
const STOP = /^(flowbus\.[\w.]+: )?(REPLAY_DIVERGED|HOST_GONE): /;
/** Stands between the code of the subtask's stop and its address. */
const WITH_SUBTASK = ': A subtask has stopped. For the reason, run: flowbus task show ';

export function isStop(failure: TaskFailure | null): boolean {
  return failure?.cause === 'error' && STOP.test(failure.message);
}

export function isStopped({ error }: Pick<TaskRecord, 'error'>): boolean {
  return isStop(error);
}

export function codeOfStop({ message }: TaskFailure): (typeof STOP_CODES)[number] {
  return message.startsWith(HOST_GONE_PREFIX) ? 'HOST_GONE' : 'REPLAY_DIVERGED';
}

/** The message for the parent of a stopped task. All tasks above name the one that has stopped first. */
export function stopAbove({ address, error }: TaskRecord): string {
  return isStopAbove(error!.message) ? error!.message : codeOfStop(error!) + WITH_SUBTASK + address;
}

export function isStopAbove(message: string): boolean {
  return STOP_CODES.some((code) => message.startsWith(code + WITH_SUBTASK));
}

/** The address of the subtask with which this task has stopped. */
export function subtaskOfStop({ message }: TaskFailure): string | undefined {
  return isStopAbove(message) ? message.split(WITH_SUBTASK)[1] : undefined;
}

/** The number of the event from which the replay differs: the first that the message names. */
export function eventOfStop(failure: TaskFailure | null): number | undefined {
  const named = isStop(failure) ? /\(event (\d+)\)/.exec(failure!.message) : null;
  return named ? Number(named[1]) : undefined;
}
