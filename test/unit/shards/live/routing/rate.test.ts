import assert from 'node:assert/strict';
import { NumbersInMemory, type SharedNumbers } from '../../../../../shards/base/runtime/shared-numbers.js';
import { Bucket, Rate } from '../../../../../shards/live/routing/rate.js';

const START = 100_000;

/** Offers messages of `bytes` on each rate in every millisecond from `from` to `to`. Returns how many passed. */
function passed(rates: readonly Rate[], from: number, to: number, bytes = 1): number[] {
  const counts = rates.map(() => 0);
  for (let now = START + from; now <= START + to; now++)
    for (const [index, rate] of rates.entries()) while (rate.admit(bytes, now)) counts[index]++;
  return counts;
}

describe('Rate', () => {
  let numbers: SharedNumbers;
  const rateOf = (perSecond: number, unit: Bucket['unit'] = 'messages'): Rate =>
    new Rate([new Bucket(numbers, 'agent a', unit, perSecond)]);

  beforeEach(() => {
    numbers = new NumbersInMemory();
  });

  it('passes the messages of a second and one block at once, and then keeps the rate', () => {
    const rate = rateOf(500);
    assert.deepEqual(passed([rate], 0, 0), [510]);
    assert.deepEqual(passed([rate], 1, 10_000), [5000]);
    assert.deepEqual(passed([rate], 60_000, 60_000), [520]);
  });

  it('keeps a rate below one message a second', () => {
    assert.deepEqual(passed([rateOf(0.1)], 0, 60_000), [7]);
  });

  it('lets four shards take turns at one rate', () => {
    const shards = [0, 1, 2, 3].map(() => rateOf(10));
    passed(shards, 0, 0);
    assert.deepEqual(passed(shards, 1, 10_000), [25, 25, 25, 25]);
  });

  it('gives a new process no fresh tokens', () => {
    passed([rateOf(500)], 0, 0);
    assert.deepEqual(passed([rateOf(500)], 1, 1), [0]);
  });

  it('passes a message that is larger than the burst, and makes every shard wait for it', () => {
    assert.deepEqual(passed([rateOf(1000, 'bytes')], 0, 0, 60_000), [1]);
    const other = rateOf(1000, 'bytes');
    assert.deepEqual(passed([other], 1, 58_000), [0]);
    assert.notDeepEqual(passed([other], 58_001, 60_000), [0]);
  });

  it('keeps the lower of two rates', () => {
    const both = new Rate([...rateOf(1000).buckets, ...rateOf(10_000, 'bytes').buckets]);
    passed([both], 0, 0, 100);
    assert.deepEqual(passed([both], 1, 10_000, 100), [1000]);
  });

  it('keeps the rate on one shard when the shared table cannot be written', () => {
    numbers.set = () => {};
    assert.deepEqual(passed([rateOf(500)], 0, 1000), [1010]);
  });
});
