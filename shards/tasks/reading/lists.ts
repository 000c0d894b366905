/** Lists the tasks in a shard's memory, and merges the page with those of the archive and of other shards. */

import { insideOf } from '../../../lib/security/admin-rights.js';
import { mayReceive, sourcesOf } from '../../../lib/security/rights.js';
import { patternIn, patternOf } from '../../../lib/wire/error-pattern.js';
import {
  ownerOf,
  TASK_STATES,
  type TaskFilter,
  type TaskPage,
  type TaskRecord,
  topicOfTarget,
} from '../../../lib/wire/task.js';
import type { Steps } from '../../base/queues/chores.js';
import { addToPage, cutPage } from '../../base/queues/pages.js';
import type { Query } from '../../live/control/query.js';
import { addressOf } from '../../live/control/task-address.js';
import type { Version } from '../../stored/archive/rows.js';
import { compare, type Matches, type Place, type Search, wordsOf } from '../../stored/archive/search.js';
import { isInvolved } from '../attempts/access.js';
import type { TaskIndex } from '../index/task-index.js';
import { noCounts } from '../index/task-lists.js';

const TASKS_PER_STEP = 64;
const EXACT = ['id', 'worker', 'conversation', 'tenant', 'parent'] as const;

/** The part of an index that a list reads. */
export type ListedIndex = Pick<TaskIndex, 'lists'> & {
  readonly home: { readonly notice: { readonly name: string; readonly pattern: string } };
  readonly byAddress: { get(address: string): { readonly safe: TaskRecord | null } | undefined };
};

export function* pageOfShard(indexes: Iterable<ListedIndex>, query: Query<'task-list'>): Steps<TaskPage> {
  const { filter, cursor, limit, scope } = query;
  const owners = ownersOf(query);
  const { states = TASK_STATES, to, history, ...searched } = filter;
  const { id } = filter;
  const involvedIn = involvementOf(query);
  const isInside = insideOf(scope);
  const last = cursor === null ? null : placeOf(cursor);
  // No `TaskList` has the counts for these filters, so each page looks at all tasks.
  const isSearch = Object.values(searched).some((value) => value !== undefined);
  const counts = noCounts();
  const records: TaskRecord[] = [];
  const isTooOld = (record: TaskRecord): boolean =>
    records.length > limit && compare(record, records[limit]) > 0;
  const look = (record: TaskRecord): void => {
    if (!matches(record, filter)) return;
    const involved = involvedIn(record.to);
    if (involved !== undefined && !isInvolved({ name: involved }, record)) return;
    if (isSearch) counts[record.state]++;
    if (!states.includes(record.state) || isTooOld(record) || (last !== null && compare(record, last) <= 0))
      return;
    addToPage(records, record, limit, compare);
  };
  for (const { home, lists, byAddress } of indexes) {
    const { name, pattern } = home.notice;
    yield;
    if ((to ?? name) !== name || !isInside(pattern)) continue;
    for (const owner of owners) {
      const list = lists.of(owner, filter.conversation);
      if (list === undefined) continue;
      if (owner !== null && id !== undefined) {
        const record = byAddress.get(addressOf(name, owner, id))?.safe;
        if (record?.parent === null && ownerOf(record) === owner) look(record);
        continue;
      }
      if (!isSearch) for (const state of TASK_STATES) counts[state] += list.counts[state];
      if (states.every((state) => list.counts[state] === 0) && !isSearch) continue;
      for (let place = isSearch ? null : last; ; yield) {
        const some = list.behind(place, TASKS_PER_STEP);
        // The list of an asker also has the tasks that it has submitted for its owner.
        for (const record of some) if (owners.length === 1 || ownerOf(record) === owner) look(record);
        if (some.length < TASKS_PER_STEP || (!isSearch && isTooOld(some.at(-1)!))) break;
        place = some.at(-1)!;
      }
    }
  }
  const [tasks, next] = cutPage(records, query, false, cursorOf);
  return { tasks, cursor: next, counts, missing: [] };
}

/** An asker finds the tasks of its owner's other askers only by a name. Null stands for an admin. */
function ownersOf({ owner, ownerOfNames, filter }: Query<'task-list'>): (string | null)[] {
  const isByName = (filter.id ?? filter.idPrefix ?? filter.conversation) !== undefined;
  return isByName && ownerOfNames !== undefined ? [owner, ownerOfNames] : [owner];
}

function matches(record: TaskRecord, filter: TaskFilter): boolean {
  const {
    since = 0,
    until = Number.POSITIVE_INFINITY,
    idPrefix = '',
    asker,
    parents,
    labels,
    error,
  } = filter;
  return (
    EXACT.every((field) => filter[field] === undefined || filter[field] === record[field]) &&
    (asker === undefined || asker === record.asker || asker === record.owner) &&
    (parents === undefined || (record.parent !== null && parents.includes(record.parent))) &&
    record.createdAt >= since &&
    record.createdAt < until &&
    record.id.startsWith(idPrefix) &&
    (filter.subtasks !== false || record.parent === null) &&
    (!labels || Object.entries(labels).every(([name, value]) => record.labels?.[name] === value)) &&
    (!error || (record.error !== null && matchesError(record.error.message, filter)))
  );
}

function matchesError(message: string, filter: TaskFilter): boolean {
  const pattern = patternIn(filter.error);
  if (pattern !== undefined) return pattern === patternOf(message);
  return wordsOf(filter).every((word) => message.toLowerCase().includes(word));
}

/** For each mailbox: the reader's name, if it may read only the errors of tasks that it submitted or worked on. */
function involvementOf({ reader }: Query<'task-list'>): (mailbox: string) => string | undefined {
  const sources = sourcesOf(reader);
  return (mailbox) =>
    reader && !mayReceive(reader.agentId, sources, topicOfTarget(mailbox)) ? reader.agentId : undefined;
}

/** An export of a million tasks must not count them for each page. */
function isCounted({ filter, cursor }: Query<'task-list'>): boolean {
  return cursor === null || !filter.history;
}

export function reachesHistory({ history, since, until, parent }: TaskFilter): boolean {
  return (history ?? since ?? until ?? parent) !== undefined;
}

/** The archive's part of a list. Unless the filter reaches further back, it has the tasks that ended after `recent`. */
export function searchOf(
  query: Query<'task-list'>,
  homes: readonly ListedIndex['home'][],
  inMemory: Iterable<{ readonly record: TaskRecord }>,
  recent: number,
): Search {
  const { filter, owner, ownerOfNames, cursor, limit, scope } = query;
  const { id } = filter;
  const owners = owner === null ? null : [owner, ownerOfNames ?? []].flat();
  const isInside = insideOf(scope);
  const involvedIn = involvementOf(query);
  const listed = new Map<string, Version[]>();
  for (const { notice } of homes) if (isInside(notice.pattern)) listed.set(notice.name, []);
  for (const { record } of inMemory) {
    const { to, address, createdAt, steps } = record;
    if (id === undefined || id === record.id) listed.get(to)?.push({ address, createdAt, steps });
  }
  return {
    mailboxes: Array.from(listed, ([name, versions]) => ({
      name,
      addresses: id === undefined ? undefined : owners?.map((one) => addressOf(name, one, id)),
      involved: involvedIn(name),
      inMemory: versions,
    })),
    filter,
    owners,
    asker: ownerOfNames !== undefined && ownersOf(query).length === 1 ? owner! : undefined,
    endedAfter: reachesHistory(filter) ? 0 : recent,
    last: cursor === null ? null : placeOf(cursor),
    limit: limit + 1,
    isCounted: isCounted(query),
  };
}

export function withArchived(
  query: Query<'task-list'>,
  page: TaskPage,
  { records, counts }: Matches,
): TaskPage {
  // Another node may have sent the row of a task that is still in memory here.
  const tasks = records.filter((record) => page.tasks.every((known) => compare(known, record) !== 0));
  const merged = mergeTaskPages(
    query,
    [page, { tasks, cursor: null, counts: { ...noCounts(), ...counts }, missing: [] }],
    [],
  );
  return isCounted(query) ? merged : { ...merged, counts: noCounts() };
}

export function mergeTaskPages(
  query: Query<'task-list'>,
  pages: readonly TaskPage[],
  missing: string[],
): TaskPage {
  const counts = noCounts();
  for (const page of pages) for (const state of TASK_STATES) counts[state] += page.counts[state];
  // In a takeover, the old home and then the new home may both answer. The record with more steps is the later one.
  const records = pages
    .flatMap(({ tasks }) => tasks)
    .sort((a, b) => compare(a, b) || b.steps - a.steps)
    .filter((record, i, all) => i === 0 || compare(all[i - 1], record) !== 0);
  const hasMore = pages.some(({ cursor }) => cursor !== null);
  const [tasks, cursor] = cutPage(records, query, hasMore, cursorOf);
  return { tasks, cursor, counts, missing };
}

export function cursorOf({ createdAt, address }: Place): string {
  return `${createdAt}.${address}`;
}

export function placeOf(cursor: string): Place {
  return { createdAt: Number.parseInt(cursor, 10), address: cursor.slice(cursor.indexOf('.') + 1) };
}
