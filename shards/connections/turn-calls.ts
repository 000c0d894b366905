/**
 * The lists with `turns`, and the lists and reads with `turnOf`. The turns of a conversation have one asker, target and
 * tenant. The worker that has a task may read the finished turns before it.
 */
import { FlowbusError } from '../../lib/errors.js';
import type { ReadCall } from '../../lib/wire/calls/tasks.js';
import {
  type ListCall,
  MAX_TASK_PAGE,
  type Parent,
  TASK_MARGIN,
  type TaskAnswer,
  type TaskFilter,
  type TaskPage,
  type TaskRecord,
  type TurnPage,
} from '../../lib/wire/task.js';
import type { Place } from '../archive/search.js';
import { cutPage } from '../queues/pages.js';
import { hasEnded } from '../tasks/life.js';
import { cursorOf, placeOf } from '../tasks/lists.js';
import { noCounts } from '../tasks/task-lists.js';
import { chainOf, newestBy, placeBefore } from '../tasks/turn-chain.js';
import type { ConnectionContext } from './context.js';
import { callTaskOnce, listTasks, type TaskClient } from './task-calls.js';

/** A page looks at this many more tasks than it may give, because some are no turns. */
const SPARE = 10;

/** Which turns a list gives. */
interface Selection {
  readonly conversation: Pick<TaskFilter, 'asker' | 'to' | 'tenant' | 'conversation'>;
  readonly start: Place | null;
  /** Whether a task of the conversation counts for the chain. */
  isInChain(task: TaskRecord): boolean;
  isGiven(turn: TaskRecord): boolean;
}

/** Like `listTasks`, but also for a call with `turns`. */
export async function listTasksOrTurns(
  context: ConnectionContext,
  client: TaskClient,
  call: ListCall,
): Promise<TaskPage> {
  if (!call.turns) return listTasks(context, client, call);
  const { asker = client.name, to, tenant, conversation, states, history: _, ...others } = call.filter;
  if (!to || !conversation || Object.values(others).some((value) => value !== undefined))
    throw new FlowbusError(
      'BAD_OPTION',
      'A list of turns needs a target and a conversation. Its only other filters are the tenant, the asker and the state.',
    );
  return pageOfTurns(context, client, call, {
    conversation: { asker, to, tenant, conversation },
    start: newestBy(Number.POSITIVE_INFINITY),
    isInChain: () => true,
    isGiven: ({ state }) => states?.includes(state) ?? true,
  });
}

export async function listEarlierTurns(
  context: ConnectionContext,
  worker: TaskClient,
  turnOf: Parent,
  call: ListCall,
): Promise<TurnPage> {
  const held = await heldTask(context, worker, turnOf);
  const { asker, to, tenant, conversation, createdAt, updatedAt } = held;
  const { states = ['done'] } = call.filter;
  const page = await pageOfTurns(context, askerOf(held), call, {
    conversation: { asker, to, tenant, conversation: conversation! },
    start: placeBefore(held),
    // Of the tasks of its own millisecond, only the finished ones are known to be earlier.
    isInChain: (task) => task.createdAt < createdAt || isTurnOf(held, task),
    // The archive keeps an expired turn only for the tasks that came before its expiry. See archive/needed-turns.ts.
    isGiven: (turn) =>
      hasEnded(turn) && states.includes(turn.state) && turn.endedAt! + context.archiveAge >= createdAt,
  });
  return { ...page, states, completeUntil: updatedAt };
}

/** A page may be empty although more turns follow. Its counts are those of its own turns. */
async function pageOfTurns(
  context: ConnectionContext,
  client: TaskClient,
  { cursor, limit }: ListCall,
  { conversation, start, isInChain, isGiven }: Selection,
): Promise<TaskPage> {
  const counts = noCounts();
  const from = cursor === null ? start : placeOf(cursor);
  if (from === null) return { tasks: [], cursor: null, counts, missing: [] };
  const until = Number.isFinite(from.createdAt) ? from.createdAt + 1 : undefined;
  const filter = { ...conversation, until, subtasks: false, history: true };
  const { records, rest, missing } = await wholeMilliseconds(context, client, filter, limit + SPARE);
  if (missing.length > 0) return { tasks: [], cursor, counts, missing };
  // No filter selects the tasks without a tenant.
  const own = records.filter((task) => task.tenant === conversation.tenant && isInChain(task));
  const { turns, next } = chainOf(own, from);
  const given = turns.filter(isGiven);
  const [tasks] = cutPage(given, { limit, room: context.maxPayload - 2 * TASK_MARGIN }, false, cursorOf);
  for (const { state } of tasks) counts[state]++;
  const beyond = next && rest && (next.createdAt <= rest.createdAt ? next : rest);
  const following = given.at(tasks.length) ?? beyond;
  return { tasks, cursor: following && cursorOf(following), counts, missing };
}

/** About `count` of the newest tasks, and the place of the rest. A list has no order within a millisecond, so none is split. */
async function wholeMilliseconds(
  context: ConnectionContext,
  client: TaskClient,
  filter: TaskFilter,
  count: number,
): Promise<{ records: TaskRecord[]; rest: Place | null; missing: readonly string[] }> {
  const records: TaskRecord[] = [];
  const limit = Math.min(count, MAX_TASK_PAGE);
  for (let cursor: string | null = null; ;) {
    const page: TaskPage = await listTasks(context, client, { call: 'list', filter, cursor, limit });
    const { missing } = page;
    records.push(...page.tasks);
    cursor = page.cursor;
    if (cursor === null || missing.length > 0) return { records, rest: null, missing };
    const rest = newestBy(placeOf(cursor).createdAt);
    const whole = records.filter(({ createdAt }) => createdAt > rest.createdAt);
    if (whole.length > 0) return { records: whole, rest, missing };
  }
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

/** Rejects with TASK_LOST unless the worker's attempt has the task. An admin that checks a deploy has no attempt. */
async function heldTask(context: ConnectionContext, worker: TaskClient, turnOf: Parent): Promise<TaskRecord> {
  const run = worker.admin === undefined ? turnOf.run : undefined;
  const read: ReadCall = { call: 'read', task: turnOf.task, run, after: Number.MAX_SAFE_INTEGER };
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
