import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { nodeOptions } from '../../../../../shards/primary/processes/engine-process.js';

const MIB = 1024 * 1024;
/** Objects that survive make V8 grow the young generation up to its limit. */
const PROGRAM = `
const kept = [];
let largest = 0;
for (let i = 0; i < 500_000; i++) {
  kept.push({ i });
  if (i % 10_000 > 0) continue;
  const young = v8.getHeapSpaceStatistics().find(({ space_name }) => space_name === 'new_space');
  largest = Math.max(largest, young.space_size);
}
largest`;

describe('an engine that resets the flag for its young generation', () => {
  /** V8 reports both halves of the young generation. On Node.js 26 they exceed the limit by some pages. */
  function mebibytesOf(memory: number): number {
    const options = nodeOptions(memory * MIB);
    const size = Number(execFileSync(process.execPath, [...options, '--print', PROGRAM])) / MIB / 2;
    // The generation grows by doubling.
    return 2 ** Math.round(Math.log2(size));
  }

  it('keeps the limit that it started with, which is higher for a shard with much memory', () => {
    assert.deepEqual([mebibytesOf(8192), mebibytesOf(512)], [8, 2]);
  });
});
