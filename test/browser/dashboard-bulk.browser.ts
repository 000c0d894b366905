import assert from 'node:assert/strict';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import { stop } from '../integration/tasks/stopped-trip.js';
import { tempDir } from '../support/temp-dir.js';
import { useBrowser } from './dashboard.js';

describe("the dashboard's bulk changes", function () {
  this.timeout(120_000);
  const open = useBrowser();
  let node: RunningNode;

  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('bulk') }, { routes: OPS_ROUTES });
  });
  afterEach(closeAgents);
  after(() => node.stop());

  async function countOf(action: string, tenant: string): Promise<string> {
    const command = new Command(['task', action, '--tenant', tenant, '--dry-run'], node.url);
    assert.equal(await command.exit(), 0, command.err);
    return command.out.trim();
  }

  const visit = (tenant: string) => open(`http://127.0.0.1:${node.address.port}/#tasks?tenant=${tenant}`);

  it('cancel what the command line counts, stopped tasks too, and so free their keys', async () => {
    const agent = (await join(node.url)).on('error', () => {});
    await agent.work('mail', (task) => (task.text() === 'stop' ? stop(task) : 'sent'));
    const submit = (input: string, options: object) => agent.task({ capability: 'mail' }, input, options);
    for (const key of ['a', 'b'])
      await assert.rejects((await submit('stop', { tenant: 'acme', key })).result());
    await submit('go', { tenant: 'acme', key: 'a' });
    const behind = await submit('go', { tenant: 'beta', key: 'b' });
    const count = await countOf('cancel', 'acme');
    assert.match(count, /^3 tasks match/);
    const tab = await visit('acme');
    await tab.button('Cancel all that match').click();
    await tab.sees(count, tab.dialog);
    await tab.picture('bulk-stopped');
    await tab.button('Cancel 3 tasks').click();
    await tab.button('cancelled 3').waitFor();
    assert.equal((await behind.result()).text(), 'sent');
  });

  it('retry what the command line counts, although the list hides subtasks', async () => {
    const agent = (await join(node.url)).on('error', () => {});
    await agent.work('pay', (task) => task.fail(new Error('declined')));
    await agent.work('order', async (task) => {
      await (await task.subtask({ capability: 'pay' }, '')).result().catch(() => {});
    });
    await (await agent.task({ capability: 'order' }, '', { tenant: 'shop' })).result();
    const count = await countOf('retry', 'shop');
    assert.match(count, /^1 task matches/);
    const tab = await visit('shop');
    await tab.button('Retry all failed').click();
    await tab.sees(count, tab.dialog);
  });
});
