import assert from 'node:assert/strict';
import { RecordKind } from '../../../../../shards/base/links/links.js';
import { SharedRings } from '../../../../support/segments.js';

const EACH = [0, 1, 2, 3, 4, 5, 6, 7];

describe('full links whose records take a millisecond each', () => {
  const cases = [
    { size: 16_384, isClockDue: () => false },
    // A small broadcast to many subscribers.
    { size: 64, isClockDue: () => true },
  ];
  for (const { size, isClockDue } of cases)
    it(`are read in short turns and in order: ${size} bytes each`, async () => {
      await using rings = new SharedRings(4, 4096, 1 << 18);
      const all = [0, 1, 2, 3].map((slot) => rings.open(slot));
      const got: number[][] = [[], [], []];
      const batches = [0];
      await all[0].start({
        onRecord: (from, _urgent, _kind, stamp) => {
          for (const end = performance.now() + 1; performance.now() < end;);
          got[from - 1].push(stamp);
          batches[0]++;
          return true;
        },
        isClockDue,
        onBatchEnd: () => batches.unshift(0),
      });
      const bytes = new Uint8Array(size);
      for (const links of all.slice(1)) {
        for (const stamp of EACH) links.to(0).write(false, RecordKind.frames, stamp, bytes, 0, bytes.length);
        links.to(0).flush();
      }
      while (got.flat().length < 3 * EACH.length) await new Promise(setImmediate);
      assert.deepEqual(got, [EACH, EACH, EACH]);
      assert.ok(Math.max(...batches) <= 2, String(batches));
    });
});
