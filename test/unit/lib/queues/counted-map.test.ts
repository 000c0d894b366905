import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { CountedMap } from '../../../../lib/queues/counted-map.js';

describe('CountedMap', () => {
  it('behaves like a Map, however far the newest key is from the oldest', async () => {
    const step = fc.oneof(
      fc.record({ what: fc.constant('add'), step: fc.integer({ min: 1, max: 40 }) }),
      fc.record({ what: fc.constant('text'), step: fc.nat(20) }),
      fc.record({ what: fc.constant('delete'), step: fc.nat(100) }),
    );
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 200 }), fc.nat(0xffff_ffff), (steps, first) => {
        const map = new CountedMap<number | string, { key: number | string }>();
        const expected = new Map<number | string, { key: number | string }>();
        let count = first;
        for (const { what, step } of steps) {
          if (what === 'delete') {
            const key = [...expected.keys()][step % Math.max(1, expected.size)] ?? -1;
            map.delete(key);
            expected.delete(key);
            assert.equal(map.get(key), undefined);
          } else {
            count = (count + step) >>> 0;
            const key = what === 'add' ? count : `t${step}`;
            if (expected.has(key)) continue;
            const value = { key };
            map.add(key, value);
            expected.set(key, value);
          }
          assert.equal(map.size, expected.size);
          for (const [key, value] of expected) assert.equal(map.get(key), value);
        }
        assert.deepEqual(new Set(map.keys()), new Set(expected.keys()));
        assert.equal(map.keys().length, expected.size);
      }),
    );
  });
});
