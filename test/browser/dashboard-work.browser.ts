import assert from 'node:assert/strict';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { PHONE, untilCount, useBrowser } from './dashboard.js';

describe("the dashboard's first page", () => {
  const open = useBrowser();
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ dataDir: tempDir('work'), breakerCoolDown: 60_000 }, { routes: OPS_ROUTES });
  });
  afterEach(closeAgents);
  after(() => node.kill());

  it('does not take a silent shard for an empty bus', async () => {
    const tab = await open(`http://127.0.0.1:${node.address.port}/`);
    await tab.sees('No recent tasks');
    await tab.picture('work-empty');
    const totals = { waiting: 0, working: 0, asking: 0, done: 0, failed: 0 };
    await tab.page.route('**/v1/work', (route) =>
      route.fulfill({ json: { rows: [], omitted: 0, totals, missing: ['1'] } }),
    );
    await tab.sees('No answer from shard 1');
    await tab.sees('0 + ?');
  });

  it('names an outage of the model, and retries the tasks of one error in one action', async () => {
    const [planner, worker] = await Promise.all([join(node.url, 'planner'), join(node.url, 'searcher')]);
    worker.on('error', () => {});
    await worker.work('summarize', (task) => task.addUsage({ model: 'm', input: 1800, output: 420 }));
    await worker.work('search', (task) => {
      const input = task.json();
      throw new Error(
        input === 0 ? 'Unexpected <b>markup</b>' : `The model answered 500 (request req_${input}f3a).`,
      );
    });
    for (let i = 0; i < 30; i++) {
      await planner.task({ capability: 'search' }, i, { retry: i >= 4 });
      await planner.task({ capability: 'summarize' }, i);
    }
    await planner.task({ capability: 'translate' }, '', { waitForWorker: true });
    const tab = await open(`http://127.0.0.1:${node.address.port}/`);
    await tab.sees('The circuit breaker of searcher is open');
    await tab.sees(/Last error: .*The model answered 500/);
    await tab.sees('No worker is connected');
    await tab.sees('<b>markup</b>');
    await tab.picture('work');
    await tab.page.setViewportSize({ ...PHONE.viewport, height: 1100 });
    await tab.picture('work-phone');
    const group = tab.rows('Most frequent errors', 'answered 500');
    assert.match(await group.innerText(), /search\s+3$/);
    await group.getByRole('link').click();
    await untilCount(tab.rows('Tasks'), 3);
    await tab.button('Retry all failed').click();
    await tab.button('Retry 3 tasks').click();
    await until('the retries', async () => (await planner.tasks({ state: 'failed' })).tasks.length === 1);
    await tab.go('Agents');
    await tab.sees('breaker open', tab.rows('Agents', 'searcher'));
  });
});
