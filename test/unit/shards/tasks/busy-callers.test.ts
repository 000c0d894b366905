import assert from 'node:assert/strict';
import { BusyCallers } from '../../../../shards/tasks/busy-callers.js';

describe('BusyCallers', () => {
  it('remembers the caller of a busy mailbox through ten slow seconds, and no caller of a quiet one', () => {
    const callers = new BusyCallers();
    for (let i = 0; i < 600; i++) callers.note('capability:quick', 'ann');
    callers.note('capability:slow', 'bob');
    for (let now = 1000; now <= 10_000; now += 1000) callers.check(now);
    assert.deepEqual([callers.has('ann'), callers.has('bob')], [true, false]);
    callers.check(11_000);
    assert.equal(callers.has('ann'), false);
  });
});
