import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { Listing } from '../../../../../shards/base/queues/listing.js';
import { SortedList } from '../../../../../shards/base/queues/sorted-list.js';

type Item = { readonly key: number };

const listOf = (): SortedList<Item, number> =>
  new SortedList({ keyOf: ({ key }) => key, compare: (a, b) => a - b });

describe('a sorted list', () => {
  it('gives the items behind a key, also if keys are equal', () => {
    const keys = fc.array(fc.nat(5), { size: 'max', maxLength: 1500 });
    const holds = fc.property(keys, fc.nat(5), (numbers, from) => {
      const list = listOf();
      const items = numbers.map((key) => ({ key }));
      for (const item of items) list.add(item);
      for (const item of items.filter((_, i) => i % 3 === 0)) list.delete(item);
      const expected = numbers.filter((key, i) => i % 3 !== 0 && key > from).sort();
      assert.deepEqual(
        Array.from(list.after(from), ({ key }) => key),
        expected,
      );
    });
    fc.assert(holds, { numRuns: 20 });
  });

  it('gives each item that stays once, while others come and go', () => {
    const list = listOf();
    const items = Array.from({ length: 2000 }, (_, key) => ({ key }));
    for (const item of items) list.add(item);
    const seen: number[] = [];
    for (const item of list.after(null)) {
      seen.push(item.key);
      list.delete(items[item.key + 1]);
      list.add({ key: -item.key - 1 });
      if (item.key % 4 === 0) list.delete(item);
    }
    assert.deepEqual(
      seen,
      items.flatMap(({ key }) => (key % 2 === 0 ? key : [])),
    );
  });
});

describe('a listing', () => {
  const keyOf = (n: number): string => String(n).padStart(5, '0');
  const listing = new Listing<number, { owner?: string; tenant?: string }>();
  before(() => {
    for (let n = 0; n < 10_000; n++)
      listing.set(n, keyOf(n), { owner: 'web', tenant: n % 100 ? 'big' : 'small' });
  });

  it('takes a step for each row of a page, wherever it begins and however rare its rows are', () => {
    for (const filter of [
      {},
      { tenant: 'big' },
      { tenant: 'small' },
      { owner: 'web', tenant: 'small' },
      { owner: 'x' },
    ])
      for (const cursor of [null, keyOf(8000)])
        assert.ok([...listing.first(10, cursor, filter, () => true)].length <= 10);
  });

  it('follows a row to its new tenant, and forgets a deleted one', () => {
    listing.set(1, keyOf(1), { owner: 'web', tenant: 'small' });
    listing.delete(100);
    assert.deepEqual(atOnce(listing.first(3, null, { tenant: 'small' }, () => true)), [0, 1, 200]);
    assert.deepEqual(atOnce(listing.first(2, null, { tenant: 'big' }, (n) => n !== 3)), [2, 4]);
  });
});
