/**
 * A list or a read with `turnOf`. The worker that has a task may read its earlier turns: the finished tasks with the same
 * asker, target, tenant and conversation.
 */
import { FlowbusError } from '../../lib/errors.js';
import type { ListCall, Parent, ReadCall, TaskAnswer, TaskRecord, TurnPage } from '../../lib/wire/task.js';
import { hasEnded } from '../tasks/life.js';
import type { ConnectionContext } from './context.js';
import { callTaskOnce, listTasks, type TaskClient } from './task-calls.js';

export async function listTurns(
  context: ConnectionContext,
  worker: TaskClient,
  turnOf: Parent,
  { filter: { states = ['done'] }, cursor, limit }: ListCall,
): Promise<TurnPage> {
  const held = await heldTask(context, worker, turnOf);
  const { to, conversation, tenant, createdAt } = held;
  const filter = { to, conversation: conversation!, tenant, states, until: createdAt + 1 };
  const page = await listTasks(context, askerOf(held), { call: 'list', filter, cursor, limit });
  const tasks = page.tasks.filter((task) => isTurnOf(held, task));
  // The list's own counts may include other tenants, and tasks that are no turns.
  const counts = { waiting: 0, working: 0, asking: 0, done: 0, failed: 0, cancelled: 0 };
  for (const { state } of tasks) counts[state]++;
  return { ...page, tasks, counts, states };
}

/** Answers with the input of a turn, or else with its result. */
export async function readTurn(
  context: ConnectionContext,
  worker: TaskClient,
  turnOf: Parent,
  { task, createdAt, after, input }: ReadCall,
): Promise<TaskAnswer> {
  const held = await heldTask(context, worker, turnOf);
  const read: ReadCall = { call: 'read', task, createdAt, after, only: ['done'], input, history: true };
  const answer = await callTaskOnce(context, askerOf(held), read);
  if (!isTurnOf(held, answer.task)) throw new FlowbusError('UNKNOWN_TASK');
  return answer;
}

/** Rejects with TASK_LOST unless the worker's attempt has the task. */
async function heldTask(context: ConnectionContext, worker: TaskClient, turnOf: Parent): Promise<TaskRecord> {
  const read: ReadCall = { call: 'read', ...turnOf, after: Number.MAX_SAFE_INTEGER, only: [] };
  const { task } = await callTaskOnce(context, worker, read);
  if (task.parent === null && task.conversation !== null) return task;
  throw new FlowbusError(
    'BAD_OPTION',
    `The task ${task.id} is a subtask, or has no conversation, so it has no turns. Pass them in its payload.`,
  );
}

function askerOf({ asker }: TaskRecord): TaskClient {
  return { name: asker, rights: undefined };
}

function isTurnOf(held: TaskRecord, task: TaskRecord): boolean {
  const isAlike = (['asker', 'to', 'tenant', 'conversation'] as const).every(
    (name) => task[name] === held[name],
  );
  return isAlike && hasEnded(task) && task.createdAt <= held.createdAt;
}
