import assert from 'node:assert/strict';
import { BusyWatch } from '../../../../shards/processes/busy-watch.js';

/** The verdicts on samples of 100 ms, each with the share that the loop was awake and its processor time. */
function verdicts(...samples: [awake: number, work: number][]): (number | null)[] {
  const watch = new BusyWatch();
  return samples.map(([awake, work]) => watch.sample(awake, work));
}

describe('BusyWatch', () => {
  it('reports a loop that is half busy in two samples in a row', () => {
    assert.deepEqual(verdicts([1, 100], [0.2, 20], [0.6, 60], [0.6, 60]), [null, null, null, 0.6]);
  });

  it('reports a loop as saturated only if two samples in a row are', () => {
    assert.deepEqual(verdicts([0.6, 60], [1, 100], [0.6, 60], [1, 100], [0.9, 90]), [
      null,
      0.6,
      0.6,
      0.6,
      0.9,
    ]);
  });

  it('waits until a loop that gets little of a core has done some work', () => {
    assert.deepEqual(verdicts([1, 40], [1, 40], [1, 40]), [null, null, 1]);
  });
});
