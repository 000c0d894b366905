import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { FIRST_KEYS, LargeMap, LargeSet } from '../../../lib/large-map.js';
import { largestCollection } from '../../support/largest-collection.js';

const KEYS: Record<string, (i: number) => string | number> = {
  topics: (i) => `agent.worker-${i}.task.assign`,
  handles: (i) => 2 ** 31 + i,
};

for (const [kind, keyOf] of Object.entries(KEYS))
  describe(`a large map of ${kind}`, () => {
    it('holds the same entries as a Map, while it grows and shrinks', async () => {
      const range = fc.record({
        adds: fc.boolean(),
        from: fc.nat(FIRST_KEYS),
        count: fc.nat(2 * FIRST_KEYS),
      });
      const property = fc.property(fc.array(range, { maxLength: 8 }), (ranges) => {
        const map = new LargeMap<string | number, number>();
        const model = new Map<string | number, number>();
        for (const [value, { adds, from, count }] of ranges.entries())
          for (let i = from; i < from + count; i++) {
            const key = keyOf(i);
            assert.equal(map.get(key), model.get(key));
            if (adds) for (const one of [map, model]) one.set(key, value);
            else assert.equal(map.delete(key), model.delete(key));
          }
        assert.deepEqual([map.size, [...map.values()].length, new Map(map)], [model.size, model.size, model]);
      });
      await fc.assert(property, { numRuns: 30 });
    });

    it('visits each key that stays once, while others come and go', () => {
      const set = new LargeSet<string | number>();
      const staying = Array.from({ length: FIRST_KEYS }, (_, i) => keyOf(2 * i));
      for (let i = 0; i < 2 * FIRST_KEYS; i++) set.add(keyOf(i));
      const visits = new Map<string | number, number>();
      for (const key of set) {
        assert.ok(set.has(key));
        visits.set(key, (visits.get(key) ?? 0) + 1);
        set.delete(keyOf(2 * visits.size + 1));
        if (visits.size < FIRST_KEYS) set.add(keyOf(10 * FIRST_KEYS + visits.size));
      }
      assert.ok(staying.every((key) => visits.get(key) === 1));
    });

    it('spreads 200,000 keys over small maps', async () => {
      const set = new LargeSet<string | number>();
      const fill = () => {
        for (let i = 0; i < 200_000; i++) set.add(keyOf(i));
      };
      assert.equal(await largestCollection(fill), FIRST_KEYS);
    });
  });
