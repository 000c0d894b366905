import { OPS_ROUTES } from '../../ops/routes.js';
import { closeAgents } from '../integration/broker/node.js';
import { ADMIN, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { useBrowser } from './dashboard.js';

describe("the dashboard's page of a sticky task", () => {
  const open = useBrowser();

  it('names its host, and says that the task waits for a worker there', async () => {
    const node = await startSecured({ shards: 1, dataDir: tempDir('sticky') }, { routes: OPS_ROUTES });
    try {
      const asker = await joinWith(node, 'desk');
      const worker = await joinWith(node, 'coder', undefined, { host: 'box-7' });
      await worker.work('code', (task) => task.ask('Go?'), { durable: true, sticky: true, suspendAfter: 0 });
      const task = await asker.task({ capability: 'code' }, '');
      await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
      const page = `#tasks?task=${encodeURIComponent(task.address)}`;
      const tab = await open(`http://127.0.0.1:${node.address.port}/${page}`);
      await tab.signIn(await tokenFor('operator', ADMIN));
      await tab.sees('box-7');
      await worker.close();
      await task.answer('yes');
      await tab.sees('its host box-7 has no worker, and the task stops in');
    } finally {
      await closeAgents();
      await node.kill();
    }
  });
});
