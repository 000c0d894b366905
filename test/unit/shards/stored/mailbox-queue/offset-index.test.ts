import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { OffsetIndex } from '../../../../../shards/stored/mailbox-queue/offset-index.js';

describe('OffsetIndex', () => {
  it('agrees with a sorted set, also in a walk that pauses for each change', async () => {
    const change = fc.record({ adds: fc.boolean(), from: fc.nat(700), count: fc.nat(300) });
    await fc.assert(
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

  it('selects values in few steps, and leaves out those that come meanwhile', () => {
    const index = new OffsetIndex<number>();
    for (let offset = 1; offset <= 1000; offset++) index.set(offset, -offset);
    const steps: (number | null)[] = [];
    for (const picked of index.select((value, offset) => (offset % 250 === 0 ? value : null))) {
      steps.push(picked);
      index.delete(500);
      index.set(index.end, 0);
      index.set(1250, 0);
    }
    assert.deepEqual(
      steps.filter((picked) => picked !== null),
      [-250, -750, -1000],
    );
    assert.ok(steps.length > 100 && steps.length < 200, `${steps.length} steps`);
  });
});
