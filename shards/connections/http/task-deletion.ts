/** The handlers of `DELETE /v1/tasks`. See docs/openapi.yaml. */
import { FlowbusError } from '../../../lib/errors.js';
import { isStopped } from '../../../lib/wire/stops.js';
import {
  type DeletionPage,
  type DeletionPreview,
  type ListCall,
  type TaskDeletion,
  type TaskRecord,
  topicOfTarget,
} from '../../../lib/wire/task.js';
import { expectAnswer } from '../../admin/answers.js';
import type { Query } from '../../control/query.js';
import { notServedHere } from '../../mailboxes/errors.js';
import { hasEnded } from '../../tasks/life.js';
import { eraseBudgets } from '../budget-calls.js';
import type { ConnectionContext } from '../context.js';
import type { RouteCall } from './answer.js';
import type { HttpApi } from './api.js';
import { isConfirmed } from './query.js';
import { TaskCaller } from './task-caller.js';
import { deletionCallOf, readCallOf } from './task-query.js';

/** After this time (ms) a request begins no further page, and answers with a cursor. */
const WORK_TIME = 1000;
/** The parameters of a deletion that covers all tasks of a tenant, and of one that covers all in one mailbox. */
const WHOLE_TENANT = ['tenant', 'history', 'cursor', 'dryRun'];
const TENANT_IN_MAILBOX = [...WHOLE_TENANT, 'capability', 'agent'];

type Served = Promise<DeletionPage | DeletionPreview>;

/** Earlier tasks with the same address go too. Otherwise the next read would find one of them. */
export async function deleteTask(call: RouteCall, { context }: HttpApi): Served {
  const caller = admit(call, context);
  const isDryRun = isConfirmed(call.query, 'dryRun');
  // A read of the steps could count the result as read.
  const { task } = await caller.call({ ...readCallOf(call, ['dryRun']), input: true });
  const { address, to, state, parent } = task;
  checkRight(call.admin.changeRefusal(topicOfTarget(to)));
  if (!hasEnded(task))
    throw new FlowbusError('TASK_OPEN', `The task is still ${state}. Cancel it, or wait for its end.`);
  if (isDryRun) return { matched: 1, missing: [] };
  const deletion = await deleteAtHome(context, to, [{ address }]);
  if (deletion.kept === 0) return { ...deletion, cursor: null, missing: [] };
  if (isStopped(task))
    throw new FlowbusError('TASK_OPEN', 'The task has stopped, and waits for a retry. Cancel it first.');
  const why =
    parent === null ? 'The task runs again.' : `The task's parent ${parent} is still open, or has stopped.`;
  throw new FlowbusError('TASK_OPEN', why);
}

export async function deleteTasks(call: RouteCall, { context }: HttpApi): Served {
  const caller = admit(call, context);
  const list = deletionCallOf(call);
  const others = othersOf(call, list);
  if (isConfirmed(call.query, 'dryRun')) {
    const { counts, missing } = await caller.listToChange({ ...list, cursor: null, limit: 1 });
    const matched = list.filter.states!.reduce((sum, state) => sum + counts[state], 0);
    return { matched, alsoDeletes: others.length > 0 ? others : undefined, missing };
  }
  const end = performance.now() + WORK_TIME;
  const total = { deleted: 0, kept: 0, cursor: list.cursor };
  const missing = new Set<string>();
  do {
    const page = await caller.listToChange({ ...list, cursor: total.cursor });
    for (const { deleted, kept } of await deleteListed(context, page.tasks)) {
      total.deleted += deleted;
      total.kept += kept;
    }
    // Only the first page has counts.
    if (!call.query.has('state'))
      total.kept += page.counts.waiting + page.counts.working + page.counts.asking;
    for (const name of page.missing) missing.add(name);
    total.cursor = page.cursor;
  } while (total.cursor !== null && performance.now() < end && !call.res.destroyed);
  if (total.cursor !== null) return { ...total, missing: [...missing] };
  const budgets = others.includes('budgets') ? await eraseBudgets(context, list.filter.tenant!) : undefined;
  const values = others.includes('values') ? await deleteValues(call, context, list) : undefined;
  for (const name of values?.missing ?? []) missing.add(name);
  return { ...total, budgets, values: values?.count, missing: [...missing] };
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

/** `createdAt` spares other tasks with the same address, which may not match the filter. */
function deleteListed(context: ConnectionContext, records: readonly TaskRecord[]): Promise<TaskDeletion[]> {
  const tasksOf = (mailbox: string) =>
    records.filter(({ to }) => to === mailbox).map(({ address, createdAt }) => ({ address, createdAt }));
  const mailboxes = [...new Set(records.map(({ to }) => to))];
  return Promise.all(mailboxes.map((mailbox) => deleteAtHome(context, mailbox, tasksOf(mailbox))));
}

async function deleteAtHome(
  { table, queries }: ConnectionContext,
  mailbox: string,
  tasks: Query<'task-delete'>['tasks'],
): Promise<TaskDeletion> {
  const home = table.named(mailbox);
  if (home === undefined) throw notServedHere(mailbox);
  const answer = await queries.home(home, { op: 'task-delete', mailbox, tasks });
  return expectAnswer(answer, 'task-delete').deletion;
}
