/** The handlers of `DELETE /v1/tasks`. See docs/openapi.yaml. */
import { FlowbusError } from '../../../../lib/errors.js';
import type { SchedulesCall } from '../../../../lib/wire/schedule.js';
import { isStopped } from '../../../../lib/wire/stops.js';
import {
  type DeletionPage,
  type DeletionPreview,
  type ListCall,
  type TaskPage,
  type TaskRecord,
  topicOfTarget,
} from '../../../../lib/wire/task.js';
import { hasEnded } from '../../../tasks/life/life.js';
import { cursorOf, reachesHistory } from '../../../tasks/reading/lists.js';
import { expectAnswer } from '../../admin/answers.js';
import { eraseBudgets } from '../budget-calls.js';
import type { ConnectionContext } from '../context.js';
import { listSchedules } from '../schedule-calls.js';
import { TreeDeletion } from '../tree-deletion.js';
import type { RouteCall } from './answer.js';
import type { HttpApi } from './api.js';
import { isConfirmed } from './query.js';
import { TaskCaller } from './task-caller.js';
import { deletionCallOf, readCallOf } from './task-query.js';

/** After this time (ms) a request begins no further page, and answers with a cursor. */
const WORK_TIME = 1000;
const PAGES_PER_BATCH = 5;
/** The answer names at most this many of the schedules that an erased tenant still has. */
const NAMED_SCHEDULES = 10;
/** The parameters of a deletion that covers all tasks of a tenant, and of one that covers all in one mailbox. */
const WHOLE_TENANT = ['tenant', 'history', 'cursor', 'dryRun', 'endedBy'];
const TENANT_IN_MAILBOX = [...WHOLE_TENANT, 'capability', 'agent'];

type Served = Promise<DeletionPage | DeletionPreview>;

/** Earlier tasks with the same address go too. Otherwise the next read would find one of them. */
export async function deleteTask(call: RouteCall, { context }: HttpApi): Served {
  const caller = admit(call, context);
  const isDryRun = isConfirmed(call.query, 'dryRun');
  // A read of the events could count the result as read.
  const { task } = await caller.call({ ...readCallOf(call, ['dryRun']), input: true });
  const { to, state } = task;
  checkRight(call.admin.changeRefusal(topicOfTarget(to)));
  if (!hasEnded(task))
    throw new FlowbusError('TASK_OPEN', `The task is still ${state}. Cancel it, or wait for its end.`);
  if (isDryRun) return { matched: 1, missing: [] };
  const deletion = new TreeDeletion(context, call.admin);
  if ((await deletion.delete([task], false)) > 0) {
    checkRight(deletion.refusal ?? null);
    throw new FlowbusError('TASK_OPEN', whyKept(task));
  }
  return { deleted: deletion.deleted, kept: 0, cursor: null, missing: [] };
}

function whyKept(task: TaskRecord): string {
  if (isStopped(task)) return 'The task has stopped, and waits for a retry. Cancel it first.';
  const parent = task.parent === null ? '' : `its parent ${task.parent} is open or has stopped, or `;
  return `The task stays, because ${parent}one of its subtasks or clean-ups is open, or on a node that is away.`;
}

export async function deleteTasks(call: RouteCall, { context }: HttpApi): Served {
  const caller = admit(call, context);
  const { list, endedBy = Number.POSITIVE_INFINITY } = deletionCallOf(call);
  const others = othersOf(call, list);
  if (list.cursor === null && !reachesHistory(list.filter)) await checkNoneOlder(context, caller, list);
  const whole = { ...list, filter: { ...list.filter, history: true } };
  if (isConfirmed(call.query, 'dryRun')) {
    const countedAt = Date.now();
    const { counts, missing } = await caller.listToChange({ ...whole, cursor: null, limit: 1 });
    const matched = list.filter.states!.reduce((sum, state) => sum + counts[state], 0);
    return { matched, countedAt, alsoDeletes: others.length > 0 ? others : undefined, missing };
  }
  const end = performance.now() + WORK_TIME;
  const deletion = new TreeDeletion(context, call.admin, end);
  const { missing } = deletion;
  let { cursor } = list;
  let kept = 0;
  do {
    const page = await batchOf(caller, { ...whole, cursor });
    for (const name of page.missing) missing.add(name);
    const tasks = page.tasks.filter(({ endedAt }) => endedAt! <= endedBy);
    kept += await deletion.delete(tasks);
    const open = cursor === null ? page.counts.waiting + page.counts.working + page.counts.asking : 0;
    if (!call.query.has('state')) kept += open + page.tasks.length - tasks.length;
    // A page that was cut short begins again at its first task.
    cursor = deletion.isCutShort ? cursorOf({ ...tasks[0], createdAt: tasks[0].createdAt + 1 }) : page.cursor;
  } while (cursor !== null && performance.now() < end && !call.res.destroyed);
  const total = { deleted: deletion.deleted, kept, refusal: deletion.refusal, cursor };
  if (cursor !== null) return { ...total, missing: [...missing] };
  const budgets = others.includes('budgets') ? await eraseBudgets(context, list.filter.tenant!) : undefined;
  const values = others.includes('values') ? await deleteValues(call, context, list) : undefined;
  for (const name of values?.missing ?? []) missing.add(name);
  const schedules =
    values && (await caller.repeat(listSchedules, schedulesOf(list))).schedules.map(({ name }) => name);
  return { ...total, budgets, values: values?.count, schedules, missing: [...missing] };
}

/** Joins some pages, because each deletion waits for the disks of a home and its copy. */
async function batchOf(caller: TaskCaller, list: ListCall): Promise<TaskPage> {
  let batch = await caller.listToChange(list);
  for (
    let pages = 1;
    pages < PAGES_PER_BATCH && batch.cursor !== null && batch.missing.length === 0;
    pages++
  ) {
    const page = await caller.listToChange({ ...list, cursor: batch.cursor });
    batch = { ...page, tasks: [...batch.tasks, ...page.tasks] };
  }
  return batch;
}

function schedulesOf({ filter: { tenant, to } }: ListCall): SchedulesCall {
  return { call: 'schedules', tenant, to, cursor: null, limit: NAMED_SCHEDULES };
}

/** A list with this filter shows only recent tasks. Taking older ones would be a surprise, and so would leaving them. */
async function checkNoneOlder(
  { taskAge }: ConnectionContext,
  caller: TaskCaller,
  list: ListCall,
): Promise<void> {
  const until = Date.now() - taskAge;
  let cursor: string | null = null;
  do {
    const page = await caller.listToChange({ ...list, cursor, filter: { ...list.filter, until } });
    const older = page.tasks.find(({ endedAt }) => endedAt! < until);
    if (older !== undefined)
      throw new FlowbusError(
        'BAD_OPTION',
        `Tasks that ended more than taskAge ago also match, such as ${older.id}. Add "history" to delete them too, or "since" to keep them.`,
      );
    cursor = page.cursor as string | null;
  } while (cursor !== null);
}

/**
 * What goes with a tenant's tasks, unless a filter picks only some of those. Its budgets span capabilities, so they go
 * only with all its tasks. Any other deletion refunds nothing.
 */
function othersOf({ query, admin }: RouteCall, { filter }: ListCall): ('budgets' | 'values')[] {
  const hasOnly = (names: readonly string[]): boolean => query.keys().every((name) => names.includes(name));
  if (filter.tenant === undefined || !hasOnly(TENANT_IN_MAILBOX)) return [];
  return admin.scope('change') === undefined && hasOnly(WHOLE_TENANT) ? ['budgets', 'values'] : ['values'];
}

/** `missing` has the silent nodes and shards. */
async function deleteValues(
  { admin }: RouteCall,
  { queries }: ConnectionContext,
  { filter: { tenant, to } }: ListCall,
): Promise<{ count: number; missing: readonly string[] }> {
  const answer = await queries.all({
    op: 'promise-delete',
    tenant: tenant!,
    to,
    scope: admin.scope('change'),
  });
  return expectAnswer(answer, 'promise-delete');
}

/** The router asks these paths only for a token, because their other methods serve every client. */
function admit(call: RouteCall, context: ConnectionContext): TaskCaller {
  checkRight(call.admin.refusal('topics', 'change'));
  return new TaskCaller(context, call);
}

function checkRight(refusal: string | null): void {
  if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
}
