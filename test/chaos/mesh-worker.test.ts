/** A node is not affected when its mesh worker is alone, paused or killed. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import type { RunningNode } from '../../shards/processes/primary.js';
import {
  assertGone,
  closeAgents,
  fetchPage,
  join,
  leftoversOf,
  metric,
  nameOn,
  startBroker,
} from '../integration/broker/node.js';
import { until } from '../support/until.js';

const MESH = fileURLToPath(new URL('../integration/quiet-mesh.js', import.meta.url));

describe('a broker with a mesh worker', function () {
  this.timeout(60_000);
  let node: RunningNode;

  before(async () => {
    node = await startBroker({}, { mesh: MESH, timing: { pingInterval: 100, stuckTimeout: 25_000 } });
  });
  afterEach(closeAgents);
  after(async () => {
    const leftovers = leftoversOf(node);
    await node.stop();
    assert.equal(await node.closed, 0);
    assertGone(leftovers);
  });

  const mesh = () => node.meshProcess()?.pid ?? assert.fail('no mesh worker');

  async function assertServes(round: string): Promise<void> {
    const one = await join(node.url, nameOn(0, `one-${round}`));
    const two = await join(node.url, nameOn(1, `two-${round}`));
    const got: string[] = [];
    await two.subscribe('round.*', (message) => {
      got.push(message.text());
    });
    one.publish('round.x', round);
    await until('the message', () => got.length === 1);
    two.on('message', (message) => message.text().toUpperCase());
    assert.equal((await one.request(two.agentId, 'ping')).text(), 'PING');
    assert.equal((await fetchPage(node, '/readyz')).status, 200);
  }

  it('has its metrics beside those of the shards', async () => {
    const memory = (worker: string) => metric(node, 'flowbus_resident_memory_bytes', `worker="${worker}"`);
    for (const worker of ['0', '1', 'mesh']) await until(worker, async () => (await memory(worker)) > 0);
    assert.equal(await memory('2'), 0);
  });

  it('serves while the worker is killed, and restarts it', async () => {
    await assertServes('before');
    const first = mesh();
    process.kill(first, 'SIGKILL');
    await assertServes('killed');
    await until('the restart', () => node.meshProcess()?.live === true && mesh() !== first);
    await assertServes('restarted');
    assert.ok(node.processes().every(({ incarnation }) => incarnation === 1));
  });

  it('serves and restarts shards while the worker is paused', async () => {
    const stopped = mesh();
    process.kill(stopped, 'SIGSTOP');
    await assertServes('stopped');
    const shard = node.processes()[1].pid!;
    process.kill(shard, 'SIGKILL');
    await until('the shard', () => node.liveShards === 2 && node.processes()[1].pid !== shard);
    await assertServes('without');
    assert.equal(mesh(), stopped);
    process.kill(stopped, 'SIGCONT');
    await assertServes('after');
  });

  it('restarts a worker that is paused for too long', async () => {
    const other = await startBroker({}, { mesh: MESH, timing: { pingInterval: 50, stuckTimeout: 2000 } });
    try {
      const stopped = other.meshProcess()!.pid!;
      process.kill(stopped, 'SIGSTOP');
      await until('the next', () => {
        const next = other.meshProcess();
        return next?.live === true && next.pid !== stopped;
      });
    } finally {
      await other.stop();
    }
  });
});
