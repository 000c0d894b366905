import assert from 'node:assert/strict';
import { attachBlock, SharedTelemetry, TELEMETRY_BYTES } from '../../../../../shards/base/telemetry/block.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { restoringShards } from '../../../../../shards/serving/connections/http/routes.js';
import { type Restored, RestoreProgress } from '../../../../../shards/stored/mailboxes/restorer.js';

describe('RestoreProgress', () => {
  it('reports the portion read once a second', () => {
    let now = 5000;
    const told: Restored[] = [];
    const progress = new RestoreProgress(
      (restored) => told.push(restored),
      () => now,
    );
    progress.at(0, 0, 100);
    now += 999;
    progress.at(10, 10, 100);
    now += 1;
    progress.at(20, 20, 100);
    now += 500;
    progress.at(30, 30, 100);
    now += 600;
    progress.at(40, 60, 100);
    assert.deepEqual(told, [
      { messages: 20, share: 0.2 },
      { messages: 40, share: 0.6 },
    ]);
  });

  it('is visible to all shards of the node until a restore ends', () => {
    const buffer = new ArrayBuffer(3 * TELEMETRY_BYTES);
    const blocks = [0, 1].map((slot) => attachBlock(buffer, slot * TELEMETRY_BYTES));
    // The third shard has never started.
    const telemetry = new SharedTelemetry(buffer, 0, ['0', '1', '2']);
    assert.deepEqual(restoringShards(telemetry), []);
    blocks[1].counters[C.journalUnread] = 0.59;
    blocks[1].counters[C.mailboxMessages] = 412_000;
    assert.deepEqual(restoringShards(telemetry), [{ shard: 1, messages: 412_000, share: 0.41 }]);
    blocks[1].counters[C.journalUnread] = 0;
    assert.deepEqual(restoringShards(telemetry), []);
  });
});
