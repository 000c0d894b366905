import assert from 'node:assert/strict';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { LoadMix } from '../../../../../shards/serving/handover/load-mix.js';

/** The processor time of a saturated sample (ms). */
const WORK = 100;

describe('LoadMix', () => {
  let counters: Float64Array;
  let mix: LoadMix;

  beforeEach(() => {
    // An earlier process of the shard has left these.
    counters = new Float64Array(Math.max(...Object.values(C)) + 1).fill(1_000_000);
    mix = new LoadMix(counters);
  });

  function call(mailbox: string | null, times: number): void {
    for (let i = 0; i < times; i++) mix.called(mailbox);
  }

  it('takes one mailbox for the whole load, beside a little else and through a pause', () => {
    call('busy', 1000);
    call('quiet', 20);
    counters[C.publishesIn] += 50;
    assert.deepEqual([mix.sample(WORK), mix.sample(WORK), mix.sample(WORK)], [true, true, true]);
  });

  it('blames a mailbox with few calls only at first, or while the shard gets little processor time', () => {
    const verdicts = (samples: number, work: number): boolean[] =>
      Array.from({ length: samples }, () => {
        call('quiet', 2);
        return mix.sample(work);
      });
    assert.deepEqual(verdicts(4, WORK), [true, true, false, false]);
    assert.equal(verdicts(50, WORK).includes(true), false);
    assert.equal(verdicts(50, WORK / 10).at(-1), true);
  });

  const OTHER_LOADS: Record<string, () => unknown> = {
    'a second mailbox': () => call('other', 500),
    'calls to another node': () => call(null, 500),
    publishes: () => (counters[C.publishesIn] += 2000),
    'a few large publishes': () => (counters[C.publishBytesIn] += 50 * 40_000),
    'a broadcast': () => (counters[C.deliveriesOut] += 2000),
    'messages from other shards': () => (counters[C.linkFramesIn] += 2000),
  };
  for (const [what, work] of Object.entries(OTHER_LOADS))
    it(`notices ${what} beside the mailbox within half a second, and the end of that`, () => {
      const isOneAfter = (samples: number, other = (): unknown => null): boolean =>
        Array.from({ length: samples }, () => {
          call('busy', 1000);
          other();
          return mix.sample(WORK);
        }).at(-1)!;
      assert.deepEqual([isOneAfter(30), isOneAfter(5, work), isOneAfter(30)], [true, false, true]);
    });
});
