import assert from 'node:assert/strict';
import { syncBuiltinESMExports } from 'node:module';
import os from 'node:os';
import { mock } from 'node:test';
import { WallClock } from '../../../../../shards/base/runtime/wall-clock.js';

const YEAR = 365 * 86_400_000;

describe('WallClock', () => {
  let time: number;
  let monotonic: number;
  beforeEach(() => {
    time = 1_500_000_000_000;
    monotonic = 5000;
    mock.method(Date, 'now', () => time);
    mock.method(performance, 'now', () => monotonic);
    mock.method(os, 'uptime', () => monotonic / 1000);
    syncBuiltinESMExports();
  });
  afterEach(() => {
    mock.restoreAll();
    syncBuiltinESMExports();
  });

  function pass(ms: number): void {
    time += ms;
    monotonic += ms;
  }

  it('ignores a jump of the system clock until follow is called', () => {
    const clock = new WallClock();
    pass(1000);
    assert.equal(clock.now(), time);
    time += 6 * YEAR;
    pass(1000);
    assert.equal(clock.now(), time - 6 * YEAR);
    assert.equal(clock.follow()?.by, 6 * YEAR);
    assert.equal(clock.now(), time);
    assert.equal(clock.follow(), null);
    time -= 60_000;
    assert.equal(clock.now(), time + 60_000);
    assert.deepEqual(clock.follow(), { before: time + 61_000, by: -60_000 });
    time += 1000;
    assert.equal(clock.now(), time);
    assert.equal(clock.follow(), null, 'a second makes nothing too old');
  });
});
