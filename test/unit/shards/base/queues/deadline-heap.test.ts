import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { DeadlineHeap } from '../../../../../shards/base/queues/deadline-heap.js';

interface Item {
  time: number;
  index: number;
  heapAt: number;
}

/** Pushes an item for each time, in their order. */
function heapOf(times: readonly number[]): { heap: DeadlineHeap<Item>; items: Item[] } {
  const heap = new DeadlineHeap<Item>();
  const items = times.map((time, index) => ({ time, index, heapAt: -1 }));
  for (const item of items) heap.push(item, item.time);
  return { heap, items };
}

function popAll(heap: DeadlineHeap<Item>, now: number): Item[] {
  const got: Item[] = [];
  for (let item = heap.pop(now); item !== null; item = heap.pop(now)) got.push(item);
  return got;
}

function inOrder(items: readonly Item[]): Item[] {
  return [...items].sort((a, b) => a.time - b.time || a.index - b.index);
}

describe('DeadlineHeap', () => {
  it('pops only due, undeleted items, by time and then by insertion order', async () => {
    await fc.assert(
      fc.property(fc.array(fc.nat(50)), fc.nat(50), fc.integer({ min: 1, max: 5 }), (times, now, part) => {
        const { heap, items } = heapOf(times);
        const isDeleted = ({ index }: Item): boolean => index % part === 1;
        for (const item of items.filter(isDeleted)) {
          assert.ok(heap.delete(item));
          assert.ok(!heap.delete(item));
        }
        const kept = items.filter((item) => !isDeleted(item));
        assert.equal(heap.size, kept.length);
        assert.deepEqual(popAll(heap, now), inOrder(kept.filter(({ time }) => time <= now)));
        const later = kept.filter(({ time }) => time > now).map(({ time }) => time);
        assert.equal(heap.first, Math.min(Number.POSITIVE_INFINITY, ...later));
      }),
    );
  });

  it('keeps that order when sorted and unsorted items come and go in turn', async () => {
    const actions = fc.array(fc.tuple(fc.constantFrom('push', 'push', 'delete', 'pop'), fc.nat(50)), {
      size: 'large',
    });
    const property = fc.property(actions, (all) => {
      const heap = new DeadlineHeap<Item>();
      const kept: Item[] = [];
      for (const [index, [action, time]] of all.entries()) {
        if (action === 'push') heap.push(kept[kept.push({ time, index, heapAt: -1 }) - 1], time);
        else if (action === 'delete')
          for (const item of kept.splice(time % 8, 1)) assert.ok(heap.delete(item));
        else {
          const [due = null] = inOrder(kept).filter((item) => item.time <= time);
          assert.equal(heap.pop(time), due);
          if (due !== null) kept.splice(kept.indexOf(due), 1);
        }
        assert.ok(kept.every((item) => item.time >= heap.notBefore));
      }
      assert.deepEqual(popAll(heap, 50), inOrder(kept));
    });
    await fc.assert(property);
  });

  it('does not store an item that is never due', () => {
    const { heap, items } = heapOf([5, 1, Number.POSITIVE_INFINITY, 3]);
    assert.equal(heap.size, 3);
    assert.deepEqual(popAll(heap, 3), [items[1], items[3]]);
  });
});
