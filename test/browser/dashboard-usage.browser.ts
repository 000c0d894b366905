import assert from 'node:assert/strict';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { PHONE, untilCount, useBrowser } from './dashboard.js';

describe("the dashboard's usage", () => {
  const open = useBrowser();
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ dataDir: tempDir('usage') }, { routes: OPS_ROUTES });
  });
  afterEach(closeAgents);
  after(() => node.kill());

  it('shows the sums by tenant and model, and what is left of each named budget', async () => {
    const desk = await join(node.url, 'desk');
    await desk.work('reply', async (task) => {
      await task.addUsage({ model: 'large', input: 90_000, cached: 85_000, output: 1000, ms: 8400 });
      await task.addUsage({ model: 'small', input: 3700, output: 300, reasoning: 120, ms: 900 });
    });
    for (const [tenant, tokens] of Object.entries({ acme: 5_000_000, bolt: 100_000, core: 95_000 })) {
      const budget = { name: `${tenant}/2027-01`, tokens };
      await (await desk.task({ capability: 'reply' }, '', { tenant, budget })).result();
    }
    const tab = await open(`http://127.0.0.1:${node.address.port}/#usage`);
    await untilCount(tab.rows('Usage', 'large'), 3);
    assert.match(
      await tab.rows('Usage', 'acme').first().innerText(),
      /large\s+1\s+90,000\s+85,000\s+1,000\s/,
    );
    await tab.sees('4,905,000', tab.rows('Named budgets', 'acme'));
    await tab.sees('spent', tab.rows('Named budgets', 'core'));
    await tab.picture('usage');
    await tab.page.setViewportSize(PHONE.viewport);
    await tab.picture('usage-phone');
    await tab.page.getByLabel('Rows').selectOption('by model');
    await tab.sees('270,000', tab.rows('Usage', 'large'));
  });
});
