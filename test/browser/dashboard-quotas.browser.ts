import assert from 'node:assert/strict';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { PHONE, untilCount, useBrowser } from './dashboard.js';

describe("the dashboard's quotas", () => {
  const open = useBrowser();
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ dataDir: tempDir('quotas') }, { routes: OPS_ROUTES });
  });
  afterEach(closeAgents);
  after(() => node.kill());

  it('show use, pauses and waiters, with a link to the task', async () => {
    const tab = await open(`http://127.0.0.1:${node.address.port}/#quotas`);
    await tab.sees('No quota is in use');
    const planner = await join(node.url, 'planner');
    const { address } = await planner.task({ capability: 'research' }, '', {
      id: 'report-7',
      waitForWorker: true,
    });
    await planner.withQuota({ name: 'search', requests: 60 }, (ticket) => ticket.pause(120_000));
    const worker = await JsonClient.joinAs(node.url, 'researcher');
    const quota = { name: 'openai', requests: 500, tokens: 200_000, concurrency: 2 };
    const take = (ticket: string) =>
      worker.send({ op: 'quota', action: 'take', quota, ticket, tokens: 4000, task: address });
    worker.onMessage = ({ granted }) => granted || take('c');
    for (const ticket of 'abc') take(ticket);
    await untilCount(tab.rows('Next in line', 'researcher'), 1);
    assert.match(
      await tab.rows('Quotas', 'openai').innerText(),
      /2 of 500\s+8,000 of 200,000\s+2 of 2\s+1\s/,
    );
    await tab.sees(/paused for/, tab.rows('Quotas', 'search'));
    await tab.picture('quotas');
    await tab.page.setViewportSize(PHONE.viewport);
    await tab.picture('quotas-phone');
    await tab.rows('Next in line').getByRole('link').click();
    await tab.sees('report-7');
    await worker.leave();
  });
});
