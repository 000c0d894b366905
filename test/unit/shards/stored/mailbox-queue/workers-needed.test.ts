import assert from 'node:assert/strict';
import { type Demand, workersNeeded } from '../../../../../shards/stored/mailbox-queue/workers-needed.js';

describe('the workers that a mailbox needs', () => {
  const needed = (demand: Partial<Demand>): number =>
    workersNeeded({ ready: 0, inFlight: 0, consumers: [], lastPrefetch: 1, ...demand });
  const worker = (prefetch: number, parents = 0) => ({ prefetch, parents });

  it('are none without jobs', () => {
    assert.equal(needed({ consumers: [worker(4)] }), 0);
  });

  it('are the jobs divided by what a worker runs at once, on average', () => {
    assert.equal(needed({ ready: 13, inFlight: 8, consumers: [worker(2), worker(6)] }), 6);
  });

  it('follow the last consumer while none takes jobs', () => {
    assert.equal(needed({ ready: 20 }), 20);
    assert.equal(needed({ ready: 20, lastPrefetch: 8, consumers: [worker(0)] }), 3);
  });

  it('count the subtasks of a parent, and keep one worker for parents alone', () => {
    assert.equal(needed({ ready: 3, inFlight: 6, consumers: [worker(6, 5)] }), 4);
    assert.equal(needed({ inFlight: 5, consumers: [worker(6, 5)] }), 1);
  });
});
