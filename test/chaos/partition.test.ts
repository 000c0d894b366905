/** One of three real nodes loses the network, and returns after the others have ended its tasks. */
import assert from 'node:assert/strict';
import { closeAgents, join } from '../integration/broker/node.js';
import { until } from '../support/until.js';
import { ProxiedCluster } from './proxied-cluster.js';

describe('a node that was cut off', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  const { lines } = cluster;
  const capabilities = cluster.capabilities();

  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('undoes no result and no cancel when it returns', async () => {
    await cluster.start(['--shards=1']);
    const [a, b, c] = cluster.members;

    const [worker, asker] = await Promise.all([join(a.url, 'worker'), join(b.url, 'asker')]);
    let begun = 0;
    let finish = (): void => {};
    const mayFinish = new Promise<void>((resolve) => {
      finish = resolve;
    });
    const work = async (): Promise<string> => {
      const run = ++begun;
      await mayFinish;
      return `result of run ${run}`;
    };
    for (const capability of capabilities) await worker.work(capability, work, { concurrency: 2 });
    const submit = () => Promise.all(capabilities.map((capability) => asker.task({ capability }, '')));
    const [finished, cancelled] = [await submit(), await submit()];
    await until('all handlers', () => begun === 12);
    await cluster.untilWhole(6);

    for (const other of 'ab') lines.cut('c', other);
    await until('c to say that it cannot serve', async () => (await c.nodes())[0]?.trouble !== undefined);
    await until('the takeover', async () => {
      const nodes = await a.nodes();
      return nodes[0].mailboxes! + nodes[1].mailboxes! === 6;
    });
    await Promise.all(cancelled.map((task) => task.cancel()));
    finish();
    const results = await Promise.all(finished.map(async (task) => (await task.result()).text()));
    const begunBefore = begun;

    lines.heal('c', 'b');
    await until('c to hear a through b', async () => (await c.stateOf('a')) === 'alive', { limit: 60_000 });
    lines.heal('c', 'a');
    await cluster.untilWhole(6);
    const endOf = async ({ address }: { address: string }): Promise<string | undefined> => {
      const response = await fetch(`${c.url.replace('ws', 'http')}/v1/tasks/${encodeURIComponent(address)}`);
      const { task, result } = (await response.json()) as {
        task?: { state: string };
        result?: { data: string };
      };
      return task?.state === 'done' ? result?.data : task?.state;
    };
    assert.deepEqual(await Promise.all(finished.map(endOf)), results);
    assert.deepEqual(await Promise.all(cancelled.map(endOf)), Array(6).fill('cancelled'));
    assert.equal(begun, begunBefore);
  });
});
