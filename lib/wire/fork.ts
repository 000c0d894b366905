/**
 * A *fork* is a new task that begins with copies of another task's events. Its finished subtasks are copies too. See
 * shards/tasks/forks/. Browsers load this file.
 */
import { ADDRESS_DIGITS, type TaskEvent, type TaskRecord } from './task.js';

/** The address that the signature and the encryption of an event cover. `address` is that of its task. */
export function sealedAddressOf({ origin }: Pick<TaskEvent, 'origin'>, address: string): string {
  return origin === undefined ? address : origin + address.slice(ADDRESS_DIGITS);
}

/** When the work of a finished task has ended. Null for an open one. */
export function timeOfEnd({ copyOf, endedAt }: TaskRecord): number | null {
  return copyOf?.endedAt ?? endedAt;
}

/** Names the end of a subtask in the checkpoints of its parent. A subtask that is run again ends a second time. */
export function nameOfEnd(subtask: TaskRecord): string {
  return `${(subtask.copyOf ?? subtask).address.slice(0, ADDRESS_DIGITS)} ${timeOfEnd(subtask)}`;
}
