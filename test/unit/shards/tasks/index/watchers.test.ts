import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { Watchers } from '../../../../../shards/tasks/index/watchers.js';

describe('the timer of watchers', () => {
  it('gets no negative delay when the shard is late', () => {
    let now = 0;
    mock.method(performance, 'now', () => (now += 100));
    const timers = mock.method(globalThis, 'setTimeout', () => ({ unref() {} }));
    try {
      new Watchers().add({ wait: 1, look: () => true, task: { watchers: null } } as never);
      assert.equal(timers.mock.calls[0].arguments[1], 0);
    } finally {
      mock.reset();
    }
  });
});
