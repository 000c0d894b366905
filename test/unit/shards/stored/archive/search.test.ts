import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { TaskPage, TaskRecord } from '../../../../../lib/wire/task.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import type { Query } from '../../../../../shards/live/control/query.js';
import { addressOf } from '../../../../../shards/live/control/task-address.js';
import { PERIOD } from '../../../../../shards/stored/archive/database.js';
import { tombstoneOf } from '../../../../../shards/stored/archive/rows.js';
import { TaskLists } from '../../../../../shards/tasks/index/task-lists.js';
import {
  type ListedIndex,
  pageOfShard,
  reachedInMemory,
  searchOf,
  withArchived,
} from '../../../../../shards/tasks/reading/lists.js';
import { pageOfCluster } from '../../../../../shards/tasks/reading/paging.js';
import { Disk, recordOf, rowOf } from './disk.js';

const MAILBOXES = ['capability:a', 'capability:b'];
const PARENT = addressOf('capability:p', 'ann', 'parent');
const STATES = ['done', 'failed', 'cancelled'] as const;
const time = fc.integer({ min: 1, max: 20 }).map((n) => (n * PERIOD) / 4);
const name = fc.constantFrom('ann', 'bob');
const labels = fc.constantFrom<Record<string, string>>({ u: '1' }, { u: '1', v: 'é=' }, { u: '2' });
const rarely = <T>(value: fc.Arbitrary<T>) =>
  fc.oneof({ arbitrary: fc.constant(undefined), weight: 6 }, value);

const task = fc.record({
  to: fc.constantFrom(...MAILBOXES),
  asker: name,
  worker: fc.option(name),
  parent: fc.constantFrom(null, null, PARENT),
  conversation: fc.constantFrom(null, 'c'),
  tenant: fc.constantFrom('acme', 'other'),
  state: fc.constantFrom(...STATES),
  createdAt: time,
  endedAt: time,
  labels: fc.option(labels, { nil: undefined }),
  error: fc.option(
    fc.constantFrom('Über 100% Limit', 'no limit_').map((message) => ({ cause: 'error' as const, message })),
  ),
});

const query = fc.record({
  owner: fc.option(name, { freq: 2 }),
  limit: fc.constantFrom(7, 100),
  reader: rarely(fc.constant({ agentId: 'bob', sources: [[{ capabilities: ['a'] }]] })),
  filter: fc.record({
    states: rarely(fc.subarray([...STATES])),
    id: rarely(fc.constantFrom('t3', '1', '😀2')),
    asker: rarely(name),
    worker: rarely(name),
    conversation: rarely(fc.constant('c')),
    tenant: rarely(fc.constant('acme')),
    labels: rarely(labels),
    since: rarely(time),
    until: rarely(time),
    parent: rarely(fc.constant(PARENT)),
    idPrefix: rarely(fc.constantFrom('t', 'T', '1', '😀', '%')),
    error: rarely(fc.constantFrom('limit üBER', '%', '_', 'LIMIT')),
    subtasks: rarely(fc.constant(false)),
    history: rarely(fc.constant(true)),
  }),
});

function indexesOf(records: readonly TaskRecord[]): ListedIndex[] {
  return MAILBOXES.map((to) => {
    const index = {
      home: { notice: { name: to, pattern: to } },
      lists: new TaskLists(),
      byAddress: new Map(),
    };
    for (const record of records.filter((one) => one.to === to))
      index.lists.update(index.byAddress.set(record.address, { safe: null }).get(record.address), record);
    return index;
  });
}

async function listed(pageAt: (cursor: string | null) => TaskPage | Promise<TaskPage>): Promise<object> {
  const pages = [await pageAt(null)];
  while (pages.at(-1)!.cursor !== null) pages.push(await pageAt(pages.at(-1)!.cursor));
  return { counts: pages[0].counts, ids: pages.flatMap(({ tasks }) => tasks.map(({ id }) => id)) };
}

describe('a list of archived tasks', () => {
  it('has the pages and counts that it would have in memory (long)', async () => {
    const all = (await fc.sample(task, { numRuns: 160, seed: 1 })).map((given, i) =>
      recordOf(['t', '', '😀'][i % 3] + i, given.error ? { ...given, state: 'failed' } : given),
    );
    const [onDisk, inBoth, onlyInMemory, deleted] = [
      all.slice(0, 100),
      all.slice(100, 120),
      all.slice(120, 140),
      all.slice(140),
    ];
    const disk = new Disk();
    await disk.add(
      ...[...onDisk, ...inBoth, ...deleted].map((one) => rowOf(one)),
      ...deleted.map((one) => tombstoneOf(one, 1)),
    );
    const indexes = indexesOf([...inBoth, ...onlyInMemory]);
    const holds = fc.property(query, time, async (given, recent) => {
      const { history, since, until, parent, error } = given.filter;
      const reader = error ? given.reader : undefined;
      const at = (cursor: string | null): Query<'task-list'> => ({
        ...given,
        reader,
        op: 'task-list',
        room: 60_000,
        cursor,
      });
      const reached = onDisk.filter(
        ({ endedAt }) => history || since || until || parent || endedAt! > recent,
      );
      const model = indexesOf([...reached, ...inBoth, ...onlyInMemory]);
      const ask = async (asked: Query<'task-list'>): Promise<TaskPage> => {
        const search = searchOf(
          asked,
          indexes.map(({ home }) => home),
          asked.isUncounted
            ? atOnce(reachedInMemory(indexes, asked, ({ safe }) => inBoth.includes(safe!)))
            : inBoth,
          recent,
        );
        const matches = await disk.archive.run('search', search, Number.POSITIVE_INFINITY);
        return withArchived(asked, atOnce(pageOfShard(indexes, asked)), matches!);
      };
      assert.deepEqual(
        await listed((cursor) => pageOfCluster(ask, at(cursor))),
        await listed((cursor) => atOnce(pageOfShard(model, at(cursor)))),
      );
    });
    await fc.assert(holds, { numRuns: 600 });
  });
});
