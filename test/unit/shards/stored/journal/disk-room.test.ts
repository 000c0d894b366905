import assert from 'node:assert/strict';
import type { Pool } from '../../../../../shards/base/runtime/node-limits.js';
import { DiskRoom } from '../../../../../shards/stored/journal/disk-room.js';
import type { Segments } from '../../../../../shards/stored/journal/segments.js';

describe('the finished tasks in memory, on a disk that another program has filled', () => {
  it('are evicted only in proportion to what the journal is asked to write', () => {
    let finished = 1_000_000;
    const pool = { size: 2 ** 30, shards: 1, room: () => 2 ** 30 - finished } as unknown as Pool;
    const disk = new DiskRoom('', { garbage: 0 } as Segments, pool);
    disk.spend(Number.MAX_SAFE_INTEGER - 1000);
    const evict = (): number => {
      while (disk.mustEvictFinished(finished, true)) finished -= 1000;
      return finished;
    };
    assert.equal(evict(), 1_000_000);
    disk.takesWork(1000);
    assert.equal(evict(), 996_000);
  });
});
