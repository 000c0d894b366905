import assert from 'node:assert/strict';
import type { Sink } from '../../../../../shards/live/routing/sink.js';
import { LatencySampler, RoundTrip } from '../../../../../shards/live/routing/timing.js';

describe('the sampler of latencies', () => {
  it('takes few samples of a flood, whose weights add up to the messages', () => {
    const sampler = new LatencySampler();
    const weights = Array.from({ length: 100_000 }, () => sampler.take(1)).filter((weight) => weight > 0);
    assert.ok(weights.length < 200);
    assert.ok(weights.reduce((sum, weight) => sum + weight) > 94_000);
    sampler.beginPeriod();
    assert.deepEqual([sampler.take(1), sampler.take(3)], [1, 3]);
  });
});

describe('the round trip to an agent', () => {
  function measure(roundTrip: RoundTrip, time: number, helloDelay = 1000): void {
    const sink = { ping: (stamp: Buffer) => roundTrip.onPong(stamp, 5000 + time, helloDelay) };
    roundTrip.ping(sink as unknown as Sink, 5000);
  }

  it('is measured only while messages are timed', () => {
    const roundTrip = new RoundTrip();
    roundTrip.oneWay();
    assert.ok(roundTrip.isDue(5000, 1));
    measure(roundTrip, 10);
    assert.ok(!roundTrip.isDue(60_000, 1));
    assert.equal(roundTrip.oneWay(), 5);
    assert.deepEqual(
      [roundTrip.isDue(6000, 1), roundTrip.isDue(7000, 1), roundTrip.isDue(7000, 10_000)],
      [false, true, false],
    );
  });

  it('is the shortest one, because a busy agent answers late', () => {
    const roundTrip = new RoundTrip();
    const halves = [900, 10, 80, 3000, 3000].map((time) => {
      measure(roundTrip, time);
      return roundTrip.oneWay();
    });
    assert.deepEqual(halves, [450, 5, 5, 5, 5]);
  });

  it('is no longer than the wait for the hello, even if every pong is late', () => {
    const roundTrip = new RoundTrip();
    measure(roundTrip, 3000, 4);
    assert.equal(roundTrip.oneWay(), 2);
  });

  it('ignores pongs that it has not asked for', () => {
    const roundTrip = new RoundTrip();
    for (const stamp of [Buffer.alloc(0), Buffer.alloc(8, 0xff), Buffer.alloc(8), Buffer.from('12345678')])
      roundTrip.onPong(stamp, 1e6, 1000);
    assert.equal(roundTrip.oneWay(), 0);
  });
});
