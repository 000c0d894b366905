import assert from 'node:assert/strict';
import { attachBlock, SharedTelemetry, TELEMETRY_BYTES } from '../../../../../shards/base/telemetry/block.js';
import { MetricsPage } from '../../../../../shards/base/telemetry/prometheus.js';
import { MAX_CAPABILITIES } from '../../../../../shards/base/telemetry/usage.js';

describe('the metric of needed engines', () => {
  it('names the neediest capabilities of all shards, each once', async () => {
    const buffer = new ArrayBuffer(2 * TELEMETRY_BYTES);
    for (const slot of [0, 1]) {
      const capabilities = Array.from({ length: MAX_CAPABILITIES }, (_, i) => {
        const needed = i + 50 * slot;
        return { name: `c${needed}`, needed };
      });
      attachBlock(buffer, slot * TELEMETRY_BYTES).usage.write({ journal: 0, mailboxes: [], capabilities });
    }
    const { body } = await new MetricsPage(new SharedTelemetry(buffer, 0, ['0', '1'])).render();
    const neediest = Array.from({ length: MAX_CAPABILITIES }, (_, i) => MAX_CAPABILITIES + 49 - i);
    assert.deepEqual(
      body.match(/^flowbus_workers_needed.*/gm),
      neediest.map((needed) => `flowbus_workers_needed{capability="c${needed}"} ${needed}`),
    );
  });
});
