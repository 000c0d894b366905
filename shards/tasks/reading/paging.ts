/**
 * Gets a page of tasks from the cluster. A later page must not repeat the work of the first, and shards remember nothing,
 * so a client's cursor has two things besides its place:
 *
 * - The counts of the first page.
 * - The *reach*: how far back in time to search at first. Without that bound, a shard with few matches would pass all its
 *   tasks again for each page that other shards fill.
 */
import { TASK_STATES, type TaskPage } from '../../../lib/wire/task.js';
import type { Query } from '../../live/control/query.js';
import { placeOf } from './lists.js';

type List = Query<'task-list'>;

/** The reach and the counts. They follow the place, so a node of 0.5.0 takes them for a harmless part of the address. */
const CARRIED = /~(\d{1,15}(?:-\d{1,15}){6})$/;
/** A page is expected within this many times the span of the page before it. */
const MARGIN = 4;
/** Until the page is full, each search goes back this many times as far as the last. */
const WIDENING = 8;
/** A search that would go back further (ms) has no bound. */
const MAX_REACH = 7 * 86_400_000;

export async function pageOfCluster(ask: (query: List) => Promise<TaskPage>, query: List): Promise<TaskPage> {
  const carried = CARRIED.exec(query.cursor ?? '');
  if (carried === null) return withCursor(await ask(query));
  const [reach, ...numbers] = carried[1].split('-').map(Number);
  const cursor = query.cursor!.slice(0, carried.index);
  const page = await searchOutwards(ask, { ...query, cursor, isUncounted: true }, reach);
  const counts = Object.fromEntries(TASK_STATES.map((state, i) => [state, numbers[i]])) as TaskPage['counts'];
  return withCursor({ ...page, counts });
}

async function searchOutwards(
  ask: (query: List) => Promise<TaskPage>,
  query: List,
  reach: number,
): Promise<TaskPage> {
  const start = placeOf(query.cursor!).createdAt;
  const longest = Math.min(MAX_REACH, start - (query.filter.since ?? 0));
  for (let span = Math.max(1, reach); span < longest; span *= WIDENING) {
    const floor = start - span;
    const page = await ask({ ...query, floor });
    // A node of 0.5.0 ignores the floor. Its older tasks must not stand in for those that others have left out.
    if (page.cursor !== null && placeOf(page.cursor).createdAt >= floor) return page;
    // Each search may wait seconds for a silent node.
    if (page.missing.length > 0) break;
  }
  return ask(query);
}

function withCursor(page: TaskPage): TaskPage {
  const { tasks, counts, cursor } = page;
  if (cursor === null) return page;
  const reach = MARGIN * (tasks[0].createdAt - tasks.at(-1)!.createdAt + 1);
  return { ...page, cursor: `${cursor}~${[reach, ...TASK_STATES.map((state) => counts[state])].join('-')}` };
}
