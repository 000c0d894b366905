import assert from 'node:assert/strict';
import { parseActivity } from '../../../../../shards/primary/processes/procfs.js';

describe('the activity of a process', () => {
  it('is read from the ps of macOS and of Linux, and is nothing for a process that has ended', () => {
    assert.deepEqual(['R+     1:02.50\n', 'S 01:00:02\n', ''].map(parseActivity), [
      { cpuTime: 62_500, isRunnable: true },
      { cpuTime: 3_602_000, isRunnable: false },
      { cpuTime: 0, isRunnable: false },
    ]);
  });
});
