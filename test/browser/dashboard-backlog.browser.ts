import assert from 'node:assert/strict';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { untilCount, useBrowser } from './dashboard.js';

describe("the dashboard's backlog", () => {
  const open = useBrowser();
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ dataDir: tempDir('backlog') }, { routes: OPS_ROUTES });
  });
  afterEach(closeAgents);
  after(() => node.kill());
  it('says who has how much waiting, and a task shows its tenant', async () => {
    const ann = await join(node.url, 'ann');
    for (const [i, tenant] of ['small', 'acme', 'acme'].entries())
      await ann.task({ capability: 'review' }, '', { id: `review-${i}`, tenant, waitForWorker: true });
    const tab = await open(`http://127.0.0.1:${node.address.port}/#mailboxes?name=capability:review`);
    const rows = tab.rows('Waiting by asker and tenant');
    await untilCount(rows, 2);
    assert.match((await rows.allInnerTexts()).join(' '), /ann\s+acme\s+2\s+ann\s+small\s+1/);
    await tab.picture('backlog');
    await tab.page.getByRole('link', { name: 'review-0' }).click();
    await untilCount(rows, 0);
    await tab.sees('small');
  });
});
