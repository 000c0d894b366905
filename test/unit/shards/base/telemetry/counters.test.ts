import assert from 'node:assert/strict';
import { LANES } from '../../../../../lib/wire/frame.js';
import {
  C,
  COUNTER_CELLS,
  COUNTER_NAMES,
  GAUGE_CELLS,
  METRICS,
} from '../../../../../shards/base/telemetry/counters.js';

describe('telemetry counters', () => {
  it('have one cell each, without a hole, within the block', () => {
    assert.deepEqual(
      COUNTER_NAMES.map((name) => C[name]),
      COUNTER_NAMES.map((_, cell) => cell),
    );
    assert.ok(COUNTER_NAMES.length <= COUNTER_CELLS);
  });

  it('have valid Prometheus names, and share a name only with different labels', () => {
    const seen = new Map<string, string>();
    const series = new Set<string>();
    for (const name of COUNTER_NAMES) {
      const { metric, kind, help, labels } = METRICS[name];
      assert.match(metric, /^flowbus_[a-z_]+$/);
      assert.equal(metric.endsWith('_total'), kind === 'counter', metric);
      assert.match(help, /\.$/);
      const shape = JSON.stringify([kind, help, Object.keys(labels)]);
      assert.equal(seen.get(metric) ?? shape, shape, metric);
      seen.set(metric, shape);
      const key = metric + JSON.stringify(labels);
      assert.ok(!series.has(key), key);
      series.add(key);
    }
  });

  it('have consecutive cells for the sheds of each lane', () => {
    for (const [lane, text] of LANES.entries()) {
      assert.equal(METRICS[COUNTER_NAMES[C.shedsCritical + lane]].labels.lane, text);
    }
  });

  it('list the cells of the gauges', () => {
    assert.ok(GAUGE_CELLS.includes(C.connections));
    assert.ok(!GAUGE_CELLS.includes(C.publishesIn));
  });
});
