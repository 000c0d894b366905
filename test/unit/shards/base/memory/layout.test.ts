import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { MAX_RECORD } from '../../../../../shards/base/links/links.js';
import {
  asleepOffset,
  HEADER_BYTES,
  historyLayout,
  historyOffset,
  LARGE_SEGMENT,
  LINE,
  metricsOffset,
  retainedOffset,
  ringOffset,
  type SegmentSizes,
  segmentBytes,
  sizeSegment,
  valueLogLayout,
  valueLogOffset,
} from '../../../../../shards/base/memory/layout.js';
import { RECORD_HEADER, ringSize } from '../../../../../shards/base/queues/ring.js';

const GIB = 1024 ** 3;
const KIB = 1024;
const NO_HISTORY = { historyBytes: 0, retainedBytes: 0 };

/** Every part of a segment: [offset, length]. */
function parts(sizes: SegmentSizes): [number, number][] {
  const found: [number, number][] = [
    [0, HEADER_BYTES],
    [historyOffset(sizes), historyLayout(sizes).bytes],
    [valueLogOffset(sizes), valueLogLayout(sizes).bytes],
    [retainedOffset(sizes), sizes.retainedBytes],
  ];
  for (let slot = 0; slot < sizes.engines; slot++) {
    found.push([asleepOffset(slot), LINE]);
    found.push([metricsOffset(sizes, slot), sizes.metricsBytes]);
    for (let to = 0; to < sizes.engines; to++) {
      if (to === slot) continue;
      found.push([ringOffset(sizes, slot, to, true), ringSize(sizes.urgentBytes)]);
      found.push([ringOffset(sizes, slot, to, false), ringSize(sizes.bulkBytes)]);
    }
  }
  return found;
}

describe('segment layout', () => {
  it('gives every part its own lines, within the segment', async () => {
    await fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 9 }),
        fc.integer({ min: 0, max: 5000 }),
        (engines, metricsBytes) => {
          const sizes = {
            engines,
            metricsBytes,
            urgentBytes: 256,
            bulkBytes: 1024,
            historyBytes: 4096,
            retainedBytes: 512,
          };
          const sorted = parts(sizes).sort((a, b) => a[0] - b[0] || a[1] - b[1]);
          let end = 0;
          for (const [offset, length] of sorted) {
            assert.equal(offset % LINE, 0);
            assert.ok(offset >= end, `${offset} lies in what ends at ${end}`);
            end = offset + length;
          }
          assert.ok(end <= segmentBytes(sizes));
        },
      ),
    );
  });

  it('has no ring from an engine to itself or to an unknown engine', () => {
    const sizes = {
      engines: 3,
      metricsBytes: 0,
      urgentBytes: 256,
      bulkBytes: 256,
      historyBytes: 0,
      retainedBytes: 0,
    };
    assert.throws(() => ringOffset(sizes, 1, 1, true), RangeError);
    assert.throws(() => ringOffset(sizes, 3, 0, true), RangeError);
    assert.throws(() => ringOffset(sizes, 0, -1, true), RangeError);
  });

  it('takes the largest rings where there is room', () => {
    const sizes = sizeSegment({ engines: 4, metricsBytes: 1000, ...NO_HISTORY, free: 8 * GIB });
    assert.equal(sizes.bulkBytes, 4096 * KIB);
    assert.equal(sizes.urgentBytes, 1024 * KIB);
  });

  it('shrinks the rings to fit half of the free memory, as long as they hold a record', async () => {
    await fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 64 }),
        fc.integer({ min: 0, max: 200_000 }),
        fc.integer({ min: 0, max: 8 * GIB }),
        (engines, metricsBytes, free) => {
          const sizes = sizeSegment({ engines, metricsBytes, ...NO_HISTORY, free });
          assert.ok(
            segmentBytes(sizes) <= Math.min(free / 2, LARGE_SEGMENT) || sizes.bulkBytes === 256 * KIB,
          );
          for (const bytes of [sizes.urgentBytes, sizes.bulkBytes]) {
            assert.equal(bytes & (bytes - 1), 0);
            assert.ok(bytes >= MAX_RECORD + RECORD_HEADER);
          }
        },
      ),
    );
  });

  it('has room for 64 engines', () => {
    const sizes = sizeSegment({ engines: 64, metricsBytes: 0, ...NO_HISTORY, free: 4 * GIB });
    assert.equal(sizes.bulkBytes, 256 * KIB);
    assert.throws(() => sizeSegment({ engines: 65, metricsBytes: 0, ...NO_HISTORY, free: GIB }), RangeError);
  });
});
