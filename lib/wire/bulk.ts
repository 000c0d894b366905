/** What the routes under `/v1/bulk` give and take. Browsers load this file. */
import {
  canRunAgain,
  hasEnded,
  TASK_STATES,
  type TaskPage,
  type TaskRecord,
  type TaskState,
} from './task.js';

export type BulkAction = 'retry' | 'cancel';

/** The tasks of one request. */
export const MAX_BULK_BATCH = 500;

/** A task as it was counted. It is changed only if it still is that one. */
export type CountedTask = Pick<TaskRecord, 'address' | 'createdAt' | 'steps'>;

export interface BulkTarget extends CountedTask, Pick<TaskRecord, 'depth'> {
  /** It does not match, but has failed above a subtask that does. */
  readonly isAdded?: true | undefined;
}

export interface SelectionPage extends Pick<TaskPage, 'cursor' | 'missing'> {
  /** The tasks to change. Several pages may name the same parent. */
  readonly tasks: readonly BulkTarget[];
  readonly matched: number;
  /** Matching subtasks that a target above them will run again. */
  readonly throughParents: number;
  /** Matching subtasks that stay, because somebody has cancelled their run. */
  readonly abandoned: number;
}

export interface BulkResult {
  changed: number;
  /** The tasks that have changed or gone since the count, or that a later task has replaced. */
  skipped: number;
  readonly errors: { address: string; code: string; message: string }[];
}

/** The states among `chosen` that the action applies to. A cancel takes only those failed tasks that have stopped. */
export function statesFor(action: BulkAction, chosen?: readonly string[]): TaskState[] {
  const applies =
    action === 'retry' ? canRunAgain : (state: TaskState) => !hasEnded(state) || state === 'failed';
  // Somebody has wanted a cancelled task to end.
  return TASK_STATES.filter((state) => applies(state) && (chosen?.includes(state) ?? state !== 'cancelled'));
}
