/**
 * The lists with `turns`, and the lists and reads with `turnOf`. The turns of a conversation have one asker, target and
 * tenant. The worker that has a task may read the finished turns before it.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import {
  isAskerOf,
  type ListCall,
  MAX_TASK_PAGE,
  type Parent,
  TASK_MARGIN,
  type TaskAnswer,
  type TaskFilter,
  type TaskPage,
  type TaskRecord,
  type TurnPage,
} from '../../../lib/wire/task.js';
import { cutPage } from '../../base/queues/pages.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import {
  digestOf,
  LINKS_AT_ONCE,
  linkOf,
  newestBy,
  placeBefore,
  type TurnLink,
} from '../../stored/archive/removed-turns.js';
import type { Place } from '../../stored/archive/search.js';
import { noCounts } from '../../tasks/index/task-lists.js';
import { chainOf, indexOf } from '../../tasks/index/turn-chain.js';
import { hasEnded } from '../../tasks/life/life.js';
import { cursorOf, placeOf } from '../../tasks/reading/lists.js';
import { expectAnswer } from '../admin/answers.js';
import type { ConnectionContext } from './context.js';
import { adminOf, callTaskOnce, isOfNamesake, listTasks, type TaskClient } from './task-calls.js';

/** A page looks at this many more tasks than it may give, because some are no turns. */
const SPARE = 10;

/** Which turns a list gives. */
interface Selection {
  readonly conversation: Pick<TaskRecord, 'asker' | 'owner' | 'to' | 'tenant'> & {
    readonly conversation: string;
  };
  readonly start: Place | null;
  /** Whether a task of the conversation counts for the chain. */
  isInChain(task: TaskRecord): boolean;
  isWanted(turn: TurnLink): boolean;
  /** Whether a turn counts as gone, although the archive still has it. */
  hasExpired(turn: TaskRecord): boolean;
}

/** It has either a `record` or a `gap`. */
interface Link extends TurnLink {
  readonly record?: TaskRecord;
}

interface Links {
  readonly links: readonly Link[];
  /** The place of the older ones. Null if there are none. */
  readonly rest: Place | null;
  readonly missing: readonly string[];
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
    conversation: {
      asker,
      owner: asker === client.name ? client.owner : undefined,
      to,
      tenant,
      conversation,
    },
    start: newestBy(Number.POSITIVE_INFINITY),
    isInChain: () => true,
    isWanted: ({ state }) => states?.includes(state) ?? true,
    hasExpired: () => false,
  });
}

export async function listEarlierTurns(
  context: ConnectionContext,
  worker: TaskClient,
  turnOf: Parent,
  call: ListCall,
): Promise<TurnPage> {
  const held = await heldTask(context, worker, turnOf);
  const { asker, owner, to, tenant, conversation, createdAt, updatedAt } = held;
  const { states = ['done'] } = call.filter;
  const page = await pageOfTurns(context, askerOf(held), call, {
    conversation: { asker, owner, to, tenant, conversation: conversation! },
    start: placeBefore(held),
    // Of the tasks of its own millisecond, only the finished ones are known to be earlier.
    isInChain: (task) => task.createdAt < createdAt || isTurnOf(held, task),
    isWanted: (turn) => hasEnded(turn) && states.includes(turn.state),
    // The archive keeps an expired turn only for the tasks that came before its expiry. See archive/needed-turns.ts.
    hasExpired: ({ endedAt }) => endedAt !== null && endedAt + context.archiveAge < createdAt,
  });
  return { ...page, states, completeUntil: updatedAt };
}

/** A page may be empty although more turns follow. Its counts are those of its own turns. */
async function pageOfTurns(
  context: ConnectionContext,
  client: TaskClient,
  { cursor, limit }: ListCall,
  selection: Selection,
): Promise<TaskPage> {
  const counts = noCounts();
  const from = cursor === null ? selection.start : placeOf(cursor);
  if (from === null) return { tasks: [], cursor: null, counts, missing: [] };
  const { links, rest, missing } = await linksFrom(context, client, selection, from, limit + SPARE);
  if (missing.length > 0) return { tasks: [], cursor, counts, missing };
  const { turns, next } = chainOf(links, from);
  const wanted = turns.filter(selection.isWanted);
  const given = wanted.flatMap(({ record }) => record ?? []);
  const [tasks] = cutPage(given, { limit, room: context.maxPayload - 2 * TASK_MARGIN }, false, cursorOf);
  for (const { state } of tasks) counts[state]++;
  // A gap behind the last turn of a full page belongs to the next page, which its reader may not want.
  const isFull = tasks.length === limit || tasks.length < given.length;
  const covered = isFull ? wanted.slice(0, indexOf(wanted, tasks.at(-1)!) + 1) : wanted;
  const gaps = [...new Set(covered.flatMap(({ gap }) => gap ?? []))];
  const beyond = next && rest && (next.createdAt <= rest.createdAt ? next : rest);
  const following = wanted.at(covered.length) ?? beyond;
  return {
    tasks,
    cursor: following && cursorOf(following),
    counts,
    missing,
    ...(gaps.length > 0 && { gaps }),
  };
}

/** The links of about `count` tasks, and those of the removed turns among them. */
async function linksFrom(
  context: ConnectionContext,
  client: TaskClient,
  { conversation, isInChain, hasExpired }: Selection,
  from: Place,
  count: number,
): Promise<Links> {
  const until = Number.isFinite(from.createdAt) ? from.createdAt + 1 : undefined;
  const { asker, owner = asker, ...names } = conversation;
  // Any other client gets only its own tasks and its owner's.
  const isOwn = client.admin === undefined && asker === client.name;
  const filter = { ...names, asker: isOwn ? undefined : owner, until, subtasks: false, history: true };
  const { records, ...listed } = await wholeMilliseconds(context, client, filter, count);
  if (listed.missing.length > 0) return { ...listed, links: [] };
  // This comes second, so that a turn that goes in between is not missed by both.
  const removed = await removedBetween(context, client, conversation, from, listed.rest);
  // No filter selects the tasks without a tenant.
  const own = records.filter((task) => task.tenant === conversation.tenant && isInChain(task));
  const links = [
    ...own.map(
      (record): Link => ({ ...linkOf(record), ...(hasExpired(record) ? { gap: 'expired' } : { record }) }),
    ),
    // A retry, or another node, may have brought a turn back.
    ...removed.links.filter((link) => indexOf(records, link) < 0),
  ];
  return { ...removed, links: links.filter(({ createdAt }) => createdAt > (removed.rest?.createdAt ?? 0)) };
}

/** The removed turns from `from` to `rest`. If there are too many, the answer has a later `rest`. */
async function removedBetween(
  context: ConnectionContext,
  client: TaskClient,
  conversation: Selection['conversation'],
  from: Place,
  rest: Place | null,
): Promise<Links> {
  const { asker, to } = conversation;
  const mailbox = context.table.named(to);
  const maySee =
    asker === client.name ? !isOfNamesake(context, client, to) : adminOf(client, to) !== undefined;
  if (!mailbox || !maySee) return { links: [], rest, missing: [] };
  const asked = context.queries.home(mailbox, {
    op: 'removed-turns',
    mailbox: to,
    conversation: digestOf(conversation),
    after: rest?.createdAt ?? 0,
    upTo: Math.min(from.createdAt, Number.MAX_SAFE_INTEGER),
  });
  const links = await asked
    .then((answer) => expectAnswer(answer, 'removed-turns').links)
    .catch(ignoreRefusal);
  if (links === undefined) return { links: [], rest, missing: [mailbox.notice.node] };
  if (links.length < LINKS_AT_ONCE) return { links, rest, missing: [] };
  // The oldest millisecond may be incomplete, so it goes to the next page unless it is the only one.
  return { links, rest: newestBy(Math.min(links.at(-1)!.createdAt, links[0].createdAt - 1)), missing: [] };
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
    const page: TaskPage = await listTasks(context, client, { filter, cursor, limit, isUncounted: true });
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
  const read: ReadCall = { call: 'read', task: turnOf.task, run, after: Number.MAX_SAFE_INTEGER, only: [] };
  const { task } = await callTaskOnce(context, worker, read);
  if (task.parent === null && task.conversation !== null) return task;
  throw new FlowbusError(
    'BAD_OPTION',
    `The task ${task.id} is a subtask, or has no conversation, so it has no turns. Pass them in its payload.`,
  );
}

function askerOf({ asker, owner }: TaskRecord): TaskClient {
  return { name: asker, owner, rights: undefined };
}

function isTurnOf(held: TaskRecord, task: TaskRecord): boolean {
  const isAlike = (['to', 'tenant', 'conversation'] as const).every((name) => task[name] === held[name]);
  return isAlike && isAskerOf(askerOf(held), task) && hasEnded(task) && task.createdAt <= held.createdAt;
}
