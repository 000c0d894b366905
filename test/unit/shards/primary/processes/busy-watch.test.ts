import assert from 'node:assert/strict';
import { BusyWatch } from '../../../../../shards/primary/processes/busy-watch.js';

/** The verdicts on samples of 100 ms. The process gets `speed` of a core while its loop is awake. */
function verdicts(awake: number[], speed = 1, connections = 3): (number | null)[] {
  const watch = new BusyWatch();
  return awake.map((share) => watch.sample(share, 100, 100 * share * speed, connections)?.busy ?? null);
}

describe('BusyWatch', () => {
  it('reports a loop that is half busy in four samples in a row', () => {
    const reports = verdicts([0.6, 0.6, 0.6, 0.4, 0.6, 0.6, 0.6, 0.6]);
    assert.deepEqual(reports, [...Array(7).fill(null), 0.6]);
  });

  it('reports a loop as saturated only if two samples in a row are', () => {
    assert.deepEqual(verdicts([1, 0.9]), [null, 0.9]);
    assert.deepEqual(verdicts([0.6, 1, 0.6, 1, 0.9]), [null, null, null, 0.6, 0.9]);
  });

  it('tells how long the loop has been busy, and a calm sample halves that time', () => {
    const watch = new BusyWatch();
    const durations = [1, 1, 0.6, 0.6, 0.1, 1, 1].map((share) => watch.sample(share, 100, 100, 3)?.duration);
    assert.deepEqual([durations[3], durations[6]], [400, 400]);
  });

  it('reports the load of two agents only after 1.5 s of saturation, and never that of one', () => {
    const saturated = (samples: number): number[] => Array(samples).fill(1);
    const awake = [...saturated(14), ...Array(20).fill(0.8), ...saturated(15)];
    assert.deepEqual(verdicts(awake, 1, 2), [...Array(awake.length - 1).fill(null), 1]);
    assert.deepEqual(verdicts(saturated(30), 1, 1), Array(30).fill(null));
  });

  it('waits until a loop that gets little of a core has done some work', () => {
    assert.deepEqual(verdicts([1, 1, 1], 0.4), [null, null, 1]);
  });
});
