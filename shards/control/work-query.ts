/** The queries for the summary of all tasks, and for the reasons why some tasks wait. */
import type { AdminScope } from '../../lib/security/admin-rights.js';
import type { WorkPage } from '../../lib/telemetry/work.js';
import type { TaskRecord, Waiting } from '../../lib/wire/task.js';

export type WorkQuery =
  | { op: 'work'; scope?: AdminScope | undefined }
  | { op: 'task-waits'; tasks: readonly Pick<TaskRecord, 'address' | 'state' | 'worker'>[] };

export interface WaitOf {
  /** The address of a task, or in `quotas` the name of a mailbox. */
  readonly of: string;
  readonly waiting: Waiting;
}

/** A quota and a mailbox have different homes, so `quotas` joins the rows only when all have answered. */
export type WorkReply =
  | { op: 'work'; page: WorkPage; quotas: readonly WaitOf[] }
  | { op: 'task-waits'; waits: readonly WaitOf[] };
