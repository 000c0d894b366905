import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { closeAgents, join } from '../integration/broker/node.js';
import { until } from '../support/until.js';
import { ProxiedCluster } from './proxied-cluster.js';

const TASKS = 320;
const SIZE = 32 * 1024;

describe('A large mailbox on three nodes of four shards', function () {
  this.timeout(120_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);

  before(() => cluster.start(['--shards=4', '--stop-delay=0s']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('gets its next copy from the standby, and all its tasks end with the right input', async () => {
    await (await join(cluster.members[0].url)).work('echo', () => '');
    await cluster.untilWhole(1);
    await closeAgents();
    const rows = await cluster.members[0].nodes();
    const home = cluster.member(rows.find((one) => one.mailboxes === 1)!.node);
    const witness = cluster.member(rows.find((one) => one.mailboxes === 0 && one.copies === 0)!.node);
    const asker = await join(witness.url);
    const inputs = Array.from({ length: TASKS }, () => randomBytes(SIZE / 2).toString('hex'));
    const tasks = await Promise.all(inputs.map((input) => asker.task({ capability: 'echo' }, input)));
    const stored = () => witness.metric('flowbus_journal_bytes');
    await until('the standby', async () => (await stored()) > TASKS * SIZE, { limit: 60_000 });
    home.run!.child.kill('SIGTERM');
    await home.run!.exit();
    await asker.task({ capability: 'echo' }, 'after');
    assert.equal(await witness.metric('flowbus_standbys_claimed_total'), 1);
    await (await join(witness.url)).work('echo', (task) => task.text().slice(-32));
    const results = await Promise.all(tasks.map(async (task) => (await task.result()).text()));
    assert.deepEqual(
      results,
      inputs.map((input) => input.slice(-32)),
    );
  });
});
