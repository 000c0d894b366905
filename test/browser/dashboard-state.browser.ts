import { OPS_ROUTES } from '../../ops/routes.js';
import { closeAgents } from '../integration/broker/node.js';
import { ADMIN, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { useBrowser } from './dashboard.js';

describe("the dashboard's page of a task", () => {
  const open = useBrowser();

  it('shows the entries of its shared state, and their changes', async () => {
    const node = await startSecured({ shards: 1, dataDir: tempDir('state') }, { routes: OPS_ROUTES });
    try {
      const to = { capability: 'lead' };
      const agent = await joinWith(node, 'desk');
      await agent.work(to.capability, (task) => task.state('board').set('plan', '<b>rivers</b> first'));
      const task = await agent.task(to, '');
      await task.result();
      const page = `#tasks?task=${encodeURIComponent(task.address)}`;
      const tab = await open(`http://127.0.0.1:${node.address.port}/${page}`);
      await tab.signIn(await tokenFor('operator', ADMIN));
      await tab.sees('<b>rivers</b> first');
      await agent.state(to, 'board').set('plan', 'lakes instead');
      await tab.sees('lakes instead');
    } finally {
      await closeAgents();
      await node.kill();
    }
  });
});
