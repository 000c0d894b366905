/** Finds the task of a call, if the caller may have it. */
import { FlowbusError } from '../../../lib/errors.js';
import { isAskerOf, type TaskRecord } from '../../../lib/wire/task.js';
import type { Caller } from '../../live/control/task-query.js';
import type { TaskIndex } from '../index/task-index.js';
import { isAttemptOf, isCancelled } from '../life/life.js';
import type { Task } from '../life/task.js';
import { isHeld } from './settling.js';

export function owns(caller: Caller, record: TaskRecord): boolean {
  return caller.parent === undefined ? isAskerOf(caller, record) : record.parent === caller.parent.address;
}

/** Such an admin sees the task's payloads and error, whatever topics it may receive. */
export function isInvolved(client: Pick<Caller, 'name' | 'owner'>, record: TaskRecord): boolean {
  return isAskerOf(client, record) || record.worker === client.name;
}

/** A foreign task seems not to exist, so that nobody learns the ids of others. */
export function find(
  index: TaskIndex,
  caller: Caller,
  address: string,
  action: 'read' | 'change',
  createdAt?: number,
): Task {
  const task = createdAt === undefined ? index.find(address) : index.findCreatedAt(address, createdAt);
  if (task === undefined || !isAllowed(caller, task.record, action)) throw new FlowbusError('UNKNOWN_TASK');
  return task;
}

/** A worker may read a task until another one begins it. */
export function isAllowed(caller: Caller, record: TaskRecord, action: 'read' | 'change'): boolean {
  if (caller.admin === 'change' || owns(caller, record)) return true;
  return action === 'read' && (caller.admin === 'read' || record.worker === caller.name);
}

export function isHeldBy(task: Task, { name }: Caller, run: string): boolean {
  return isAttemptOf(task.head, name, run) && isHeld(task);
}

/** Throws TASK_LOST unless the attempt `run` of the caller has the task. */
export function findHeld(index: TaskIndex, caller: Caller, address: string, run: string): Task {
  return checkHeld(index.find(address), caller, run);
}

export function checkHeld(task: Task | undefined, caller: Caller, run: string): Task {
  if (task === undefined || !isHeldBy(task, caller, run))
    throw lost(task?.record.worker === caller.name ? task : undefined);
  return task;
}

/** Tells a worker why it no longer has the task. */
export function lost(task: Task | undefined): FlowbusError {
  const error = task?.record.error;
  if (task && isCancelled(task.record)) return new FlowbusError('TASK_LOST', 'The task was cancelled.');
  return new FlowbusError('TASK_LOST', error ? `The task has failed: ${error.message}` : undefined);
}
