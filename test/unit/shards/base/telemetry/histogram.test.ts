import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { HISTOGRAM_CELLS, Histogram, MAX_MICROS } from '../../../../../shards/base/telemetry/histogram.js';

function recorded(values: readonly number[]): Histogram {
  const histogram = new Histogram(new Float64Array(HISTOGRAM_CELLS));
  for (const value of values) histogram.record(value);
  return histogram;
}

const micros = fc.oneof(
  fc.nat({ max: 200 }),
  fc.nat({ max: MAX_MICROS }),
  fc.nat({ max: 25 }).map((n) => 2 ** n),
  fc.nat({ max: 25 }).map((n) => 2 ** n - 1),
);
const many = fc.array(micros, { minLength: 1, maxLength: 300 });

describe('telemetry histogram', () => {
  it('is empty at first', () => {
    const empty = recorded([]);
    assert.deepEqual([empty.count, empty.sum, empty.below(1e9)], [0, 0, 0]);
  });

  it('records small values exactly and rounds fractions down', () => {
    const some = recorded([0, 0.99, 1, 7.5, 127]);
    assert.deepEqual([some.count, some.sum], [5, 135]);
    assert.deepEqual([some.below(1), some.below(7), some.below(8), some.below(128)], [2, 3, 4, 5]);
  });

  it('accepts values that no clock should yield', () => {
    const odd = recorded([-5, Number.NaN, Number.NEGATIVE_INFINITY, Number.POSITIVE_INFINITY, 1e300]);
    assert.deepEqual([odd.count, odd.sum, odd.below(1)], [5, 2 * MAX_MICROS, 3]);
  });

  it('counts the values below the edge of a cell exactly', async () => {
    await fc.assert(
      fc.property(many, fc.nat({ max: 17 }), (values, n) => {
        const bound = 125 * 2 ** n;
        assert.equal(recorded(values).below(bound), values.filter((value) => value < bound).length);
      }),
    );
  });
});
