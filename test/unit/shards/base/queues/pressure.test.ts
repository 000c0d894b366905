import assert from 'node:assert/strict';
import { Pressure, PressureState } from '../../../../../shards/base/queues/pressure.js';

describe('Pressure', () => {
  it('begins at 80 %, ends at 60 %, and sheds from 95 %', () => {
    const pressure = new Pressure(1000, 5000);
    assert.deepEqual([pressure.high, pressure.low, pressure.shedAt], [800, 600, 950]);
    assert.equal(pressure.filled(799, 0), false);
    assert.equal(pressure.filled(800, 0), true);
    assert.equal(pressure.filled(900, 0), false);
    assert.equal(pressure.drained(601), false);
    assert.equal(pressure.drained(600), true);
    assert.equal(pressure.state, PressureState.open);
  });

  it('stops holding after the stall limit without progress, not before', () => {
    const pressure = new Pressure(1000, 5000);
    pressure.filled(900, 0);
    assert.equal(pressure.check(4999), false);
    pressure.progress(4999);
    assert.equal(pressure.check(9998), false);
    assert.equal(pressure.check(9999), true);
    assert.equal(pressure.state, PressureState.shedding);
    assert.equal(pressure.check(20_000), false);
  });

  it('stops holding on time when the clock wraps at 2^32 ms', () => {
    const pressure = new Pressure(1000, 5000);
    pressure.filled(900, 2 ** 32 - 1000);
    assert.equal(pressure.check(3999), false);
    assert.equal(pressure.check(4000), true);
  });

  it('leaves room for messages on their way, however small the limit', () => {
    assert.equal(new Pressure(128 * 1024, 5000).most, 24 * 1024 * 1024);
    assert.equal(new Pressure(8 * 1024 * 1024, 5000).most, 128 * 1024 * 1024);
  });

  it('keeps holding while there is progress within each stall limit', () => {
    const pressure = new Pressure(1000, 5000);
    pressure.filled(900, 0);
    for (let now = 0; now < 3_600_000; now += 4999) {
      pressure.progress(now);
      assert.equal(pressure.check(now + 4998), false);
    }
    assert.equal(pressure.state, PressureState.holding);
  });

  it('holds again with the first progress after it was stuck, and is open once it has drained', () => {
    const pressure = new Pressure(1000, 5000);
    pressure.filled(900, 0);
    pressure.check(5000);
    assert.equal(pressure.state, PressureState.shedding);
    pressure.progress(7000);
    assert.equal(pressure.state, PressureState.holding);
    assert.equal(pressure.check(11_999), false);
    assert.equal(pressure.drained(600), true);
    assert.equal(pressure.state, PressureState.open);
  });
});
