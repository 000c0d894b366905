import assert from 'node:assert/strict';
import { blockSizeOf } from '../../../../lib/config/disk.js';

describe('the blocks of a disk', () => {
  it('have the size frsize where Node.js reports it', () => {
    assert.deepEqual([{ bsize: 2 ** 20, frsize: 4096 }, { bsize: 512 }].map(blockSizeOf), [4096, 512]);
  });
});
