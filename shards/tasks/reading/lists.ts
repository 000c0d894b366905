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
import type { Strides } from '../../base/queues/chores.js';
import { addToPage, cutPage } from '../../base/queues/pages.js';
import type { Query } from '../../live/control/query.js';
import { addressOf } from '../../live/control/task-address.js';
import type { Version } from '../../stored/archive/rows.js';
import { compare, type Matches, type Place, type Search, wordsOf } from '../../stored/archive/search.js';
import { isInvolved } from '../attempts/access.js';
import type { TaskIndex } from '../index/task-index.js';
import { type Listed, type ListedField, noCounts, type TaskList } from '../index/task-lists.js';

const TASKS_PER_STRIDE = 64;
const EXACT = ['id', 'worker', 'conversation', 'tenant', 'parent'] as const;

/** The part of an index that a list reads. */
export type ListedIndex = Pick<TaskIndex, 'lists'> & {
  readonly home: { readonly notice: { readonly name: string; readonly pattern: string } };
  readonly byAddress: { get(address: string): { readonly safe: TaskRecord | null } | undefined };
};

export function* pageOfShard(indexes: Iterable<ListedIndex>, query: Query<'task-list'>): Strides<TaskPage> {
  const { filter, cursor, limit } = query;
  const { states = TASK_STATES, id } = filter;
  const owners = ownersOf(query);
  const involvedIn = involvementOf(query);
  const last = cursor === null ? null : placeOf(cursor);
  const isListed = homesOf(query);
  const countsEach = isCounted(query) && !hasListFor(query);
  const counts = noCounts();
  const records: TaskRecord[] = [];
  const isTooOld = (record: TaskRecord): boolean =>
    records.length > limit && compare(record, records[limit]) > 0;
  const look = (record: TaskRecord): void => {
    if (!matches(record, filter)) return;
    const involved = involvedIn(record.to);
    if (involved !== undefined && !isInvolved({ name: involved }, record)) return;
    if (countsEach) counts[record.state]++;
    if (!states.includes(record.state) || isTooOld(record) || (last !== null && compare(record, last) <= 0))
      return;
    addToPage(records, record, limit, compare);
  };
  for (const { home, lists, byAddress } of indexes) {
    yield;
    if (!isListed(home)) continue;
    for (const owner of owners) {
      if (owner !== null && id !== undefined) {
        const record = byAddress.get(addressOf(home.notice.name, owner, id))?.safe;
        if (record?.parent === null && ownerOf(record) === owner) look(record);
        continue;
      }
      for (const list of listsFor(lists, owner, filter)) {
        if (!countsEach) for (const state of TASK_STATES) counts[state] += list.counts[state];
        if (!countsEach && states.every((state) => list.counts[state] === 0)) continue;
        yield* walk(list, countsEach ? null : last, query, ({ safe }) => {
          // The list of an asker also has the tasks that it has submitted for its owner.
          if (owners.length === 1 || ownerOf(safe!) === owner) look(safe!);
          return countsEach || !isTooOld(safe!);
        });
      }
    }
  }
  const [tasks, next] = cutPage(records, query, false, cursorOf);
  return { tasks, cursor: next, counts: isCounted(query) ? counts : noCounts(), missing: [] };
}

/** The records in memory that an uncounted page can reach, in any state, if `isWanted` takes their tasks. */
export function* reachedInMemory(
  indexes: Iterable<ListedIndex>,
  query: Query<'task-list'>,
  isWanted: (task: Listed) => boolean,
): Strides<TaskRecord[]> {
  const last = query.cursor === null ? null : placeOf(query.cursor);
  const isListed = homesOf(query);
  const records: TaskRecord[] = [];
  for (const { home, lists } of indexes) {
    yield;
    if (!isListed(home)) continue;
    for (const list of ownersOf(query).flatMap((owner) => listsFor(lists, owner, query.filter)))
      yield* walk(list, last, query, (task) => !isWanted(task) || records.push(task.safe!) > 0);
  }
  return records;
}

function homesOf({ filter, scope }: Query<'task-list'>): (home: ListedIndex['home']) => boolean {
  const isInside = insideOf(scope);
  return ({ notice }) => (filter.to ?? notice.name) === notice.name && isInside(notice.pattern);
}

/** Visits the tasks behind `last` that were created within the query's times, until `visit` returns false. */
function* walk(
  list: TaskList,
  last: Place | null,
  { filter: { since = 0, until }, floor = 0 }: Query<'task-list'>,
  visit: (task: Listed) => boolean,
): Strides {
  const start = last ?? (until === undefined ? null : { createdAt: until - 1, address: '' });
  let seen = 0;
  for (const task of list.after(start)) {
    if (task.safe!.createdAt < Math.max(since, floor) || !visit(task)) return;
    if (++seen % TASKS_PER_STRIDE === 0) yield;
  }
}

/** The lists that together have all matches of this owner. */
function listsFor(lists: ListedIndex['lists'], owner: string | null, filter: TaskFilter): TaskList[] {
  if (filter.parents) return filter.parents.flatMap((parent) => lists.of(null, 'parent', parent) ?? []);
  const field = listedFieldOf(owner, filter);
  const list = lists.of(owner, field, field && filter[field]);
  return list === undefined ? [] : [list];
}

function listedFieldOf(owner: string | null, filter: TaskFilter): ListedField | undefined {
  const fields = [owner === null ? 'parent' : 'conversation', 'tenant'] as const;
  return fields.find((field) => filter[field] !== undefined);
}

/** Whether one list has nothing but the matches, so that its counts are theirs. */
function hasListFor(query: Query<'task-list'>): boolean {
  const { states, to, history, ...others } = query.filter;
  const field = listedFieldOf(query.owner, query.filter);
  const isOther = ([name, value]: [string, unknown]): boolean => name !== field && value !== undefined;
  return ownersOf(query).length === 1 && !Object.entries(others).some(isOther);
}

/** An asker finds the tasks of its owner's other askers only by a name. Null stands for an admin. */
function ownersOf({ owner, ownerOfNames, filter }: Query<'task-list'>): (string | null)[] {
  const isByName = (filter.id ?? filter.idPrefix ?? filter.conversation) !== undefined;
  return isByName && ownerOfNames !== undefined ? [owner, ownerOfNames] : [owner];
}

/** It ignores the states and the target. */
export function matches(record: TaskRecord, filter: TaskFilter): boolean {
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

/** A door of 0.5.0 wants counts on every page, unless it lists the history. See paging.ts for later ones. */
export function isCounted({ filter, cursor, isUncounted }: Query<'task-list'>): boolean {
  return !isUncounted && (cursor === null || !filter.history);
}

export function reachesHistory({ history, since, until, parent }: TaskFilter): boolean {
  return (history ?? since ?? until ?? parent) !== undefined;
}

/** The archive's part of a list. Unless the filter reaches further back, it has the tasks that ended after `recent`. */
export function searchOf(
  query: Query<'task-list'>,
  homes: readonly ListedIndex['home'][],
  inMemory: Iterable<TaskRecord>,
  recent: number,
): Search {
  const { filter, owner, ownerOfNames, cursor, limit, scope } = query;
  const { id } = filter;
  const owners = owner === null ? null : [owner, ownerOfNames ?? []].flat();
  const isInside = insideOf(scope);
  const involvedIn = involvementOf(query);
  const listed = new Map<string, Version[]>();
  for (const { notice } of homes) if (isInside(notice.pattern)) listed.set(notice.name, []);
  for (const record of inMemory) {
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
    floor: query.floor ?? 0,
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
  return mergeTaskPages(
    query,
    [page, { tasks, cursor: null, counts: { ...noCounts(), ...counts }, missing: [] }],
    [],
  );
}

export function mergeTaskPages(
  query: Query<'task-list'>,
  pages: readonly TaskPage[],
  missing: string[],
): TaskPage {
  const counts = noCounts();
  for (const page of pages) for (const state of TASK_STATES) counts[state] += page.counts[state];
  // In a takeover, the old home and then the new home may both answer. The record with more events is the later one.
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
