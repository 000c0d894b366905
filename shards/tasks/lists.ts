/** Lists the tasks of a shard, and merges the pages of several shards. */

import { insideOf } from '../../lib/security/admin-rights.js';
import { TASK_STATES, type TaskPage, type TaskRecord } from '../../lib/wire/task.js';
import type { TaskListQuery } from '../control/task-query.js';
import type { Steps } from '../queues/chores.js';
import { partition } from '../queues/partition.js';
import { addressOf } from './address.js';
import type { Book } from './book.js';
import { compare, noCounts, type Place } from './roll.js';

const TASKS_PER_STEP = 64;

/** The part of a book that a list reads. */
export type ListedBook = Pick<Book, 'rolls'> & {
  readonly home: { readonly notice: { readonly name: string; readonly pattern: string } };
  readonly byAddress: ReadonlyMap<string, { readonly safe: TaskRecord | null }>;
};

export function* pageOfShard(books: Iterable<ListedBook>, query: TaskListQuery): Steps<TaskPage> {
  const { filter, owner, cursor, limit, scope } = query;
  const { id, asker, worker, conversation, states = TASK_STATES } = filter;
  const isInside = insideOf(scope);
  const last = cursor === null ? null : placeOf(cursor);
  // No roll has the counts for these filters, so each page looks at all tasks of the roll.
  const isSearch = (id ?? asker ?? worker ?? conversation) !== undefined;
  const counts = noCounts();
  // One record beyond the limit shows that more follow.
  const records: TaskRecord[] = [];
  const isTooOld = (record: TaskRecord): boolean =>
    records.length > limit && compare(record, records[limit]) > 0;
  const look = (record: TaskRecord): void => {
    if (!matches(record, query)) return;
    if (isSearch) counts[record.state]++;
    if (!states.includes(record.state) || isTooOld(record) || (last !== null && compare(record, last) <= 0))
      return;
    const at = partition(records.length, (i) => compare(records[i], record) < 0);
    records.splice(at, 0, record);
    if (records.length > limit + 1) records.pop();
  };
  for (const { home, rolls, byAddress } of books) {
    const { name, pattern } = home.notice;
    yield;
    const roll = rolls.of(owner);
    if (roll === undefined || (filter.to ?? name) !== name || !isInside(pattern)) continue;
    if (owner !== null && id !== undefined) {
      const record = byAddress.get(addressOf(name, owner, id))?.safe;
      if (record?.asker === owner && record.parent === null) look(record);
      continue;
    }
    if (!isSearch) for (const state of TASK_STATES) counts[state] += roll.counts[state];
    if (states.every((state) => roll.counts[state] === 0) && !isSearch) continue;
    for (let place = isSearch ? null : last; ; yield) {
      const some = roll.behind(place, TASKS_PER_STEP);
      some.forEach(look);
      if (some.length < TASKS_PER_STEP || (!isSearch && isTooOld(some.at(-1)!))) break;
      place = some.at(-1)!;
    }
  }
  return { ...firstPage(records, query, false), counts, missing: [] };
}

function matches(
  record: TaskRecord,
  { filter: { id, asker, worker, conversation } }: TaskListQuery,
): boolean {
  return (
    (id === undefined || id === record.id) &&
    (asker === undefined || asker === record.asker) &&
    (worker === undefined || worker === record.worker) &&
    (conversation === undefined || conversation === record.conversation)
  );
}

/** Each page was cut by the same rule, so the merged one ends before any of them lacks a task. */
export function mergeTaskPages(
  query: TaskListQuery,
  pages: readonly TaskPage[],
  missing: string[],
): TaskPage {
  const counts = noCounts();
  for (const page of pages) for (const state of TASK_STATES) counts[state] += page.counts[state];
  const records = pages.flatMap(({ tasks }) => tasks).sort(compare);
  const hasMore = pages.some(({ cursor }) => cursor !== null);
  return { ...firstPage(records, query, hasMore), counts, missing };
}

function firstPage(
  records: readonly TaskRecord[],
  { limit, room }: TaskListQuery,
  hasMore: boolean,
): Pick<TaskPage, 'tasks' | 'cursor'> {
  const tasks: TaskRecord[] = [];
  for (let left = room; left > 0 && tasks.length < Math.min(limit, records.length); ) {
    const record = records[tasks.length];
    left -= Buffer.byteLength(JSON.stringify(record)) + 1;
    tasks.push(record);
  }
  const last = hasMore || tasks.length < records.length ? tasks.at(-1) : undefined;
  return { tasks, cursor: last === undefined ? null : `${last.createdAt}.${last.address}` };
}

function placeOf(cursor: string): Place {
  return { createdAt: Number.parseInt(cursor, 10), address: cursor.slice(cursor.indexOf('.') + 1) };
}
