import assert from 'node:assert/strict';
import type { TaskFilter, TaskPage, TaskRecord } from '../../../../../lib/wire/task.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import type { Query } from '../../../../../shards/live/control/query.js';
import { type Listed, noCounts, TaskLists } from '../../../../../shards/tasks/index/task-lists.js';
import {
  type ListedIndex,
  mergeTaskPages,
  pageOfShard,
  reachedInMemory,
  searchOf,
} from '../../../../../shards/tasks/reading/lists.js';
import { pageOfCluster } from '../../../../../shards/tasks/reading/paging.js';

type List = Query<'task-list'>;

const START = 1_800_000_000_000;
const LIMIT = 20;

/** Two shards whose tasks were created in turns, and in bursts. The fields of a task have the name of its shard. */
class Shards {
  /** How often a list has read a task. */
  looks = 0;
  readonly queries: List[] = [];
  readonly indexes: ListedIndex[];

  constructor(count: number) {
    this.indexes = ['a', 'b'].map((name) => {
      const lists = new TaskLists();
      for (let n = 0; n < count; n++) lists.update(this.#newTask(), recordOf(name, n));
      lists.of(null);
      return { home: { notice: { name: `capability:${name}`, pattern: name } }, lists, byAddress: new Map() };
    });
    this.looks = 0;
  }

  #newTask(): Listed {
    const shards = this;
    let safe: TaskRecord | null = null;
    return {
      get safe() {
        shards.looks++;
        return safe;
      },
      set safe(record) {
        safe = record;
      },
    };
  }

  /** With `hasOld`, the first shard answers as one of 0.5.0. */
  page(
    filter: TaskFilter,
    cursor: string | null,
    owner: string | null = null,
    hasOld = false,
  ): Promise<TaskPage> {
    const ask = async (query: List): Promise<TaskPage> => {
      this.queries.push(query);
      const old = { ...query, floor: undefined, isUncounted: undefined };
      const pages = this.indexes.map((index, i) =>
        atOnce(pageOfShard([index], hasOld && i === 0 ? old : query)),
      );
      return mergeTaskPages(query, pages, []);
    };
    return pageOfCluster(ask, { op: 'task-list', filter, owner, cursor, limit: LIMIT, room: 60_000 });
  }

  async pages(filter: TaskFilter, hasOld = false): Promise<TaskPage[]> {
    const pages = [await this.page(filter, null, null, hasOld)];
    while (pages.at(-1)!.cursor !== null)
      pages.push(await this.page(filter, pages.at(-1)!.cursor, null, hasOld));
    return pages;
  }
}

function recordOf(name: string, n: number): TaskRecord {
  const isSubtask = n % 2 === 1;
  return {
    ...{
      address: `${n}@capability:${name}`,
      id: `${name}${n}`,
      to: `capability:${name}`,
      asker: name,
      worker: name,
    },
    ...{ tenant: name, conversation: name, labels: { of: name }, error: { cause: 'error', message: name } },
    parent: isSubtask ? name : null,
    // The oldest task keeps the second shard from skipping its list.
    state: name === 'a' || n === 0 ? 'failed' : 'waiting',
    createdAt: START + n + 60_000 * Math.floor(n / 50),
  } as unknown as TaskRecord;
}

describe('the pages of a list of tasks', () => {
  const [few, many] = [new Shards(500), new Shards(5000)];
  const looksOf = async (shards: Shards, work: () => Promise<unknown>): Promise<number> => {
    shards.looks = 0;
    await work();
    return shards.looks;
  };

  for (const filter of [
    ...[
      {},
      { states: ['failed'] },
      { tenant: 'a' },
      { parent: 'a' },
      { parents: ['a'] },
      { labels: { of: 'a' } },
    ],
    ...[{ asker: 'a' }, { worker: 'a' }, { conversation: 'a' }, { idPrefix: 'a' }, { error: 'a' }],
    ...[{ subtasks: false }, { since: START }, { until: 2 * START, history: true }],
  ] as TaskFilter[])
    it(`take about ten times the work for ten times the tasks: ${JSON.stringify(filter)}`, async () => {
      const less = await looksOf(few, () => few.pages(filter));
      const more = await looksOf(many, () => many.pages(filter));
      assert.ok(more < 20 * less, `${less} looks became ${more}`);
    });

  it("begin with a page that passes no other tenant's or parent's tasks, and counts without a look", async () => {
    for (const [filter, owner, failed] of [
      [{ tenant: 'a' }, null, 5000],
      [{ tenant: 'a' }, 'a', 2500],
      [{ parent: 'a' }, null, 2500],
    ] as const) {
      many.looks = 0;
      assert.deepEqual((await many.page(filter, null, owner)).counts, { ...noCounts(), failed });
      assert.ok(many.looks < 10 * LIMIT, `${many.looks} looks`);
    }
  });

  for (const hasOld of [false, true])
    it(`are full, have each task once, and repeat the counts (with a node of 0.5.0: ${hasOld})`, async () => {
      const pages = await new Shards(1200).pages({ subtasks: false }, hasOld);
      assert.equal(pages.length, 1200 / LIMIT);
      assert.equal(new Set(pages.flatMap(({ tasks }) => tasks.map(({ address }) => address))).size, 1200);
      for (const { counts } of pages) assert.deepEqual(counts, { ...noCounts(), failed: 601, waiting: 599 });
    });

  it('ask the archive for no count, and only for the times and the retried tasks of a later page', async () => {
    const filter = { worker: 'a' };
    await many.page(filter, (await many.page(filter, null)).cursor);
    const query = many.queries.at(-1)!;
    const retried = atOnce(reachedInMemory(many.indexes, query, () => true));
    const { isCounted, floor, last } = searchOf(query, [], retried, 0);
    assert.equal(isCounted, false);
    assert.ok(last!.createdAt - floor < 10 * LIMIT && retried.length < 20 * LIMIT);
  });
});
