import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import {
  TASK_STATES,
  type TaskFilter,
  type TaskPage,
  type TaskRecord,
} from '../../../../../lib/wire/task.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { addressOf } from '../../../../../shards/live/control/task-address.js';
import { compare } from '../../../../../shards/stored/archive/search.js';
import { noCounts, TaskLists } from '../../../../../shards/tasks/index/task-lists.js';
import { pageOfShard } from '../../../../../shards/tasks/reading/lists.js';

const MAILBOXES = ['capability:a', 'capability:b'];

/** The indexes of a shard. */
class Shelf {
  readonly #indexes = MAILBOXES.map((name) => ({
    home: { notice: { name, pattern: name } },
    lists: new TaskLists(),
    byAddress: new Map<string, { safe: TaskRecord | null }>(),
  }));

  /** The number decides the fields that never change. */
  put(number: number, createdAt: number, state: TaskRecord['state']): TaskRecord {
    const { home, lists, byAddress } = this.#indexes[number % 2];
    const asker = number % 7 === 0 ? 'bob' : 'ann';
    const parent = number % 5 === 0 ? 'parent' : null;
    const id = `t${number}`;
    const address = addressOf(home.notice.name, parent ?? asker, id);
    const conversation = `c${number % 3}`;
    const tenant = number % 11 === 0 ? undefined : `t${number % 4}`;
    const record = {
      address,
      id,
      to: home.notice.name,
      asker,
      parent,
      conversation,
      tenant,
      createdAt,
      state,
    };
    const task = byAddress.get(address) ?? { safe: null };
    byAddress.set(address, task);
    lists.update(task, record as TaskRecord);
    return record as TaskRecord;
  }

  drop({ to, address }: TaskRecord): void {
    const { lists, byAddress } = this.#indexes[MAILBOXES.indexOf(to)];
    lists.delete(byAddress.get(address)!);
    byAddress.delete(address);
  }

  pages(owner: string | null, filter: TaskFilter, limit: number): TaskPage[] {
    const pages: TaskPage[] = [];
    do {
      const cursor = pages.at(-1)?.cursor ?? null;
      pages.push(
        atOnce(pageOfShard(this.#indexes, { op: 'task-list', owner, filter, cursor, limit, room: 60_000 })),
      );
    } while (pages.at(-1)!.cursor !== null);
    return pages;
  }
}

describe('the list of the tasks of a shard', () => {
  it('has each matching task once, newest first, after any changes', async () => {
    const state = fc.constantFrom(...TASK_STATES);
    const number = fc.nat(1500);
    const change = fc.record({ first: number, count: fc.nat(900), time: fc.nat(2), state: fc.option(state) });
    const filter = fc.record(
      {
        states: fc.uniqueArray(state, { minLength: 1 }),
        id: number.map((n) => `t${n}`),
        to: fc.constantFrom(...MAILBOXES),
        asker: fc.constant('bob'),
        conversation: fc.constant('c1'),
        tenant: fc.constant('t1'),
        parent: fc.constant('parent'),
      },
      { requiredKeys: [] },
    );
    const owner = fc.constantFrom(null, 'ann', 'bob');
    const list = fc.tuple(
      owner,
      fc.oneof(fc.constantFrom<TaskFilter>({}, { tenant: 't1' }, { parent: 'parent' }), filter),
      fc.integer({ min: 30, max: 100 }),
    );
    const property = fc.property(fc.array(change), fc.array(list, { minLength: 4 }), (changes, lists) => {
      const shelf = new Shelf();
      const model = new Map<number, TaskRecord>();
      for (const { first, count, time, state } of changes)
        for (let n = first; n < first + count; n++) {
          if (state !== null) model.set(n, shelf.put(n, (n >> 3) * time, state));
          else if (model.has(n)) shelf.drop(model.get(n)!);
          if (state === null) model.delete(n);
        }
      for (const [owner, filter, limit] of lists) {
        const { states = TASK_STATES, ...fields } = filter;
        const matching = [...model.values()]
          .filter(({ asker, parent }) => owner === null || (asker === owner && parent === null))
          .filter((task) => Object.entries(fields).every(([name, value]) => task[name as 'id'] === value));
        const counts = noCounts();
        for (const task of matching) counts[task.state]++;
        const pages = shelf.pages(owner, filter, limit);
        const expected = matching.filter((task) => states.includes(task.state)).sort(compare);
        assert.deepEqual(
          pages.flatMap(({ tasks }) => tasks.map(({ address }) => address)),
          expected.map(({ address }) => address),
        );
        for (const page of pages) assert.deepEqual(page.counts, counts);
      }
    });
    await fc.assert(property, { numRuns: 20 });
  });
});
