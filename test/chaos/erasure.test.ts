/** What remains of a deleted task in the files of a node, and in its backups. */
import assert from 'node:assert/strict';
import { join as joinPath } from 'node:path';
import type { Agent } from '../../lib/client/index.js';
import { backUp } from '../../ops/backup/backup.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { filesWith } from '../support/files-with.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('A deleted task', () => {
  let node: RunningNode;
  let dataDir: string;
  const start = async () => (node = await startBroker({ shards: 4, dataDir }));
  const backup = async () => {
    const target = joinPath(tempDir('backup'), 'new');
    return { target, ...(await backUp(dataDir, target, { done: 0, total: 0 })) };
  };

  beforeEach(async () => {
    dataDir = tempDir('erasure');
    await start();
    const agent = await join(node.url, { agentId: 'shop' });
    await agent.task({ capability: 'unserved' }, 'open-input', { id: 'open', waitForWorker: true });
    for (const capability of ['a', 'b', 'c']) {
      await agent.work(capability, () => 'private-result');
      await (await agent.task({ capability }, 'private-input', { labels: { user: 'u' } })).result();
    }
    await until('the archive', () =>
      filesWith('private', dataDir).some((name) => name.startsWith('archive')),
    );
    const removal = await fetch(`${node.url.replace('ws', 'http')}/v1/tasks?label=user=u`, {
      method: 'DELETE',
    });
    assert.equal((await removal.json()).deleted, 3);
  });
  afterEach(async () => {
    await closeAgents();
    await node.stop();
  });

  it('is in no backup that begins at once, and then in no file of the node', async () => {
    const { target, hasDeletedTasks } = await backup();
    assert.deepEqual(
      [filesWith('private', target), filesWith('private', dataDir), hasDeletedTasks],
      [[], [], undefined],
    );
    assert.equal(filesWith('open-input', target).length, 1);
  });

  it('is erased after a restart that comes first, and open work stays', async () => {
    await node.stop();
    assert.equal((await backup()).hasDeletedTasks, true);
    await start();
    await until('the erasure', () => filesWith('private', dataDir).length === 0);
    await node.stop();
    const agent = await join((await start()).url, { agentId: 'shop' });
    await agent.work('unserved', (task) => task.text());
    assert.equal(
      (await (await agent.task({ capability: 'unserved' }, 'open-input', { id: 'open' })).result()).text(),
      'open-input',
    );
  });
});

describe('A deleted tenant without a finished task', () => {
  const to = { capability: 'a' };
  const leaves: Record<string, (agent: Agent) => Promise<unknown>> = {
    'value of a promise': (agent) =>
      agent.resolve(to, 'paid', 'private', { tenant: 'acme', waitForWorker: true }),
    'entry of a state': async (agent) => {
      await agent.work('a', () => {});
      await agent.state(to, 'board', { tenant: 'acme' }).set('key', 'private');
    },
    // A limit is stored even if it leaves no tokens for its own task.
    budget: (agent) => {
      const options = { tenant: 'acme', budget: { name: 'private', tokens: 0 }, waitForWorker: true };
      return assert.rejects(agent.task(to, '', options), { code: 'BUDGET_SPENT' });
    },
  };

  for (const [what, leave] of Object.entries(leaves))
    it(`leaves no ${what} in the files of the node`, async () => {
      const dataDir = tempDir('erasure');
      const node = await startBroker({ shards: 1, dataDir });
      try {
        await leave(await join(node.url, { agentId: 'shop' }));
        assert.notDeepEqual(filesWith('private', dataDir), []);
        const removal = await fetch(`${node.url.replace('ws', 'http')}/v1/tasks?tenant=acme`, {
          method: 'DELETE',
        });
        assert.equal(removal.status, 200);
        await until('the erasure', () => filesWith('private', dataDir).length === 0);
      } finally {
        await closeAgents();
        await node.stop();
      }
    });
});

describe('The tasks of a removed mailbox', () => {
  it('are erased on a node without an archive too', async () => {
    const dataDir = tempDir('erasure');
    const node = await startBroker({ shards: 1, dataDir, archiveSize: 0 });
    try {
      await (await join(node.url)).task({ capability: 'a' }, 'private-input', { waitForWorker: true });
      await fetch(`${node.url.replace('ws', 'http')}/v1/mailboxes/capability:a?force=true`, {
        method: 'DELETE',
      });
      await until('the erasure', () => filesWith('private', dataDir).length === 0);
    } finally {
      await closeAgents();
      await node.stop();
    }
  });
});
