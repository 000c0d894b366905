import assert from 'node:assert/strict';
import type { EngineEvent } from '../../../../../shards/live/control/recovery-views.js';
import { ShardEvents } from '../../../../../shards/primary/processes/shard-events.js';

describe("a shard's events for the record", () => {
  it('become a few messages, however many breakers open and copies take over', () => {
    const sent: EngineEvent[] = [];
    const events = new ShardEvents((event) => sent.push(event));
    const change = {
      mailbox: 1,
      name: 'capability:ocr',
      state: 'open',
      reason: 'nack',
      coolDown: 1,
    } as const;
    for (let now = 0; now < 1000; now++) {
      events.breakerOpened(`ocr-${now}`, change, now);
      events.tookOver('b');
    }
    assert.equal(sent.splice(0).length, 16);
    events.flush();
    events.flush();
    assert.deepEqual(sent.splice(0), [{ kind: 'copies', lost: 'b', count: 1000 }]);
    events.breakerOpened('ocr-1', change, 10_000);
    assert.equal(sent.length, 1);
  });
});
