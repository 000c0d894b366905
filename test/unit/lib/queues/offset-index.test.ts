import assert from 'node:assert/strict';
import fc from 'fast-check';
import { OffsetIndex } from '../../../../lib/queues/offset-index.js';

describe('OffsetIndex', () => {
  it('agrees with a sorted set, also in a walk that pauses for each change', () => {
    const change = fc.record({ adds: fc.boolean(), from: fc.nat(700), count: fc.nat(300) });
    fc.assert(
      fc.property(fc.constantFrom(1, 2 ** 45), fc.array(change), (base, changes) => {
        const index = new OffsetIndex<number>();
        const model = new Set<number>();
        const walk = index.keys();
        let last = 0;
        for (const { adds, from, count } of changes) {
          for (let offset = base + from; offset < base + from + count; offset++) {
            assert.equal(index.get(offset), model.has(offset) ? -offset : undefined);
            if (adds) index.set(offset, -offset);
            else index.delete(offset);
            model[adds ? 'add' : 'delete'](offset);
          }
          const sorted = [...model].sort((a, b) => a - b);
          assert.deepEqual([index.size, [...index.keys()]], [sorted.length, sorted]);
          const covered = index
            .ranges(100)
            .flatMap(([first, to]) => Array.from({ length: to - first }, (_, i) => first + i));
          assert.deepEqual(covered, sorted);
          const [only] = index.ranges(1);
          assert.ok(sorted.every((offset) => offset >= only[0] && offset < only[1]));
          const expected = sorted.find((offset) => offset > last);
          assert.equal(walk.next().value, expected);
          last = expected ?? Number.POSITIVE_INFINITY;
        }
      }),
    );
  });
});
