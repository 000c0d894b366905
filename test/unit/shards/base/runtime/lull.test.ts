import assert from 'node:assert/strict';
import { Lull } from '../../../../../shards/base/runtime/lull.js';

/** Takes the processor time of each period of 2 s (ms). Returns the periods at whose end a lull begins. */
function lullsIn(periods: number[], batch = 0): number[] {
  const lull = new Lull();
  let cpu = 0;
  lull.begins(cpu, 0, 0);
  return periods.flatMap((used, n) => {
    cpu += used;
    if (!lull.begins(cpu, 2000 * (n + 1), batch)) return [];
    batch = 0;
    return n;
  });
}

const idle = (periods: number): number[] => Array(periods).fill(20);

describe('A lull', () => {
  it('begins once, 6 s after each burst', () => {
    assert.deepEqual(lullsIn([2000, 2000, ...idle(10), 2000, 1000, ...idle(10)]), [4, 16]);
  });

  it('begins after a short burst only if that has paged out a large batch', () => {
    const periods = [1000, ...idle(10)];
    assert.deepEqual(lullsIn(periods, 200 * 1024 ** 2), [3]);
    assert.deepEqual(lullsIn(periods, 8 * 1024 ** 2), []);
  });

  it('does not begin in a short pause, or under a steady light load', () => {
    assert.deepEqual(lullsIn([2000, 2000, ...idle(2), ...Array(100).fill(200)]), []);
  });

  it('never begins in an engine that has only idled', () => {
    assert.deepEqual(lullsIn(idle(1000)), []);
  });
});
