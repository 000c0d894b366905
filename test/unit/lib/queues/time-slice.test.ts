import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { TimeSlice } from '../../../../lib/queues/time-slice.js';

describe('TimeSlice', () => {
  afterEach(() => mock.reset());

  it('gives the work one share in each cycle, however often it is scheduled', async () => {
    let steps = 0;
    // Each step takes a millisecond.
    mock.method(performance, 'now', () => steps);
    const time = new TimeSlice(3, () => {
      while (!time.isSpent) steps++;
      if (steps < 6) time.schedule();
    });
    time.schedule();
    time.schedule();
    for (const expected of [0, 3, 6, 6]) {
      assert.equal(steps, expected);
      await turn();
    }
  });
});
