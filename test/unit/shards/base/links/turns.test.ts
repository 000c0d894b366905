import assert from 'node:assert/strict';
import { RecordKind } from '../../../../../shards/base/links/links.js';
import { openLinks } from '../../../../../shards/base/links/open-links.js';
import { attachSegment, createSegment } from '../../../../../shards/base/memory/segment.js';
import { tempDir } from '../../../../support/temp-dir.js';

const RINGS = { urgentBytes: 4096, bulkBytes: 1 << 18, historyBytes: 0, retainedBytes: 0 };
const EACH = [0, 1, 2, 3, 4, 5, 6, 7];

describe('full links whose records take a millisecond each', () => {
  const cases = (['shared-memory', 'unix-socket'] as const).flatMap((kind) => [
    { kind, size: 16_384, isClockDue: () => false },
    // A small broadcast to many subscribers.
    { kind, size: 64, isClockDue: () => true },
  ]);
  for (const { kind, size, isClockDue } of cases)
    it(`are read in short turns and in order: ${kind}, ${size} bytes each`, async () => {
      const dir = tempDir('links');
      const sizes = { workers: 4, metricsBytes: 0, ...RINGS };
      const segment = await attachSegment(createSegment({ sizes, instance: 'turns', dir }));
      const all = await Promise.all(
        [0, 1, 2, 3].map((slot) => openLinks({ kind, slot, workers: 4, socketsDir: dir, segment })),
      );
      const got: number[][] = [[], [], []];
      const batches = [0];
      try {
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
          for (const stamp of EACH)
            links.to(0).write(false, RecordKind.frames, stamp, bytes, 0, bytes.length);
          links.to(0).flush();
        }
        while (got.flat().length < 3 * EACH.length) await new Promise(setImmediate);
        assert.deepEqual(got, [EACH, EACH, EACH]);
        assert.ok(Math.max(...batches) <= 2, String(batches));
      } finally {
        await Promise.all(all.map((links) => links.close()));
      }
    });
});
