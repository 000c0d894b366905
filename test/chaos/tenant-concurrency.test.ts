/** A tenant's limit holds while brokers die. */
import assert from 'node:assert/strict';
import { closeAgents, join } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const TO = { capability: 'report' };

/**
 * Two tasks run while `crash` happens, and four wait. The first was submitted with a higher limit than the others. Two
 * more wait inside a step for a promise, which comes only when the others have ended.
 */
async function checkLimitThrough(urls: string[], crash: () => Promise<void>): Promise<void> {
  const [asker, worker] = [await join(urls, 'asker'), await join(urls, 'worker')];
  for (const agent of [asker, worker]) agent.on('error', () => {});
  const gate = Promise.withResolvers<void>();
  const begun: string[] = [];
  let [running, most] = [0, 0];
  await worker.work(
    TO.capability,
    async (task) => {
      const { id, tenant } = task;
      if (id.startsWith('waits')) await task.step('wait', () => task.promise('go'));
      if (tenant !== 'acme' || id.startsWith('waits')) return;
      begun.push(id);
      most = Math.max(most, ++running);
      await gate.promise;
      running--;
    },
    { concurrency: 10, durable: true },
  );
  const waiting = await Promise.all(
    ['waits-1', 'waits-2'].map((id) => asker.task(TO, '', { id, tenant: 'acme', tenantConcurrency: 2 })),
  );
  const tasks = [];
  for (const id of 'abcdef')
    tasks.push(await asker.task(TO, '', { id, tenant: 'acme', tenantConcurrency: id === 'a' ? 9 : 2 }));
  await until('two tasks', () => running === 2, PATIENT);
  await crash();
  // These take turns with the tenant's tasks, so one of those would begin before the last ends.
  for (let i = 0; i < 3; i++) await (await asker.task(TO, '', { tenant: 'globex' })).result();
  assert.deepEqual(begun.toSorted(), ['a', 'b']);
  gate.resolve();
  await Promise.all(tasks.map((task) => task.result()));
  assert.deepEqual([begun.toSorted().join(''), most], ['abcdef', 2]);
  await asker.resolve(TO, 'go', '', { allTenants: true });
  await Promise.all(waiting.map((task) => task.result()));
}

describe('tenantConcurrency', function () {
  this.timeout(180_000);
  afterEach(closeAgents);

  it('holds through a restart', async () => {
    const broker = await Broker.start({ dataDir: tempDir('tenant-concurrency'), shards: 1 });
    try {
      await checkLimitThrough([broker.url], async () => {
        await broker.kill();
        await broker.begin();
      });
    } finally {
      await closeAgents();
      await broker.stop();
    }
  });

  it('holds through a takeover', async () => {
    const cluster = new ProxiedCluster(['a', 'b', 'c']);
    await cluster.start(['--replicas=2', '--shards=1', '--min-shards=1']);
    try {
      await checkLimitThrough(
        cluster.members.map(({ url }) => url),
        async () => {
          await cluster.untilWhole(1);
          await cluster.member((await cluster.byHomes())[0]).kill();
        },
      );
    } finally {
      await closeAgents();
      await cluster.stop();
    }
  });
});
