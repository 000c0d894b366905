import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { NODE_OPTIONS } from '../../../../shards/processes/worker-process.js';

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

describe('a worker that resets the flag for its young generation', () => {
  it('keeps the limit that it started with', () => {
    const largest = Number(execFileSync(process.execPath, [...NODE_OPTIONS, '--print', PROGRAM]));
    assert.ok(largest > 0 && largest <= 4 * MIB, `${largest} bytes`);
  });
});
