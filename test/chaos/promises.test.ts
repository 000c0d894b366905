/** The values of promises and the waits for them, while brokers die. */
import assert from 'node:assert/strict';
import type { Agent, TaskHandler } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const ORDER = { capability: 'order' };
const DURABLE = { durable: true, suspendAfter: 0 };
const reconnect = { minDelay: 10, maxDelay: 100 };
const quiet = (agent: Agent): Agent => agent.on('error', () => {}).on('disconnect', () => {});
const handler: TaskHandler = (task) =>
  task
    .promise<string>(task.text(), { timeout: task.tenant === 'gone' ? 0 : 600_000 })
    .catch(({ code }) => code);

/** Stores two values and a wait. `outage` may erase the tenant `gone` at any time. */
async function checkAcross(agent: Agent, outage: (erase: (url: string) => Promise<void>) => Promise<void>) {
  await agent.resolve(ORDER, 'early', 'first');
  await agent.resolve(ORDER, 'erased', 'private', { tenant: 'gone' });
  const waiting = await agent.task(ORDER, 'late');
  await until('the suspension', async () => (await waiting.refresh()).suspended !== undefined, PATIENT);
  await outage(async (url) => {
    const erase = async (): Promise<boolean> => {
      const response = await fetch(`${url.replace('ws', 'http')}/v1/tasks?tenant=gone`, { method: 'DELETE' });
      return response.ok && ((await response.json()) as { missing: string[] }).missing.length === 0;
    };
    await until('the deletion', erase, PATIENT);
  });
  assert.equal((await agent.resolve(ORDER, 'early', 'first')).duplicate, true);
  await agent.resolve(ORDER, 'late', 'in time');
  const tasks = [
    waiting,
    await agent.task(ORDER, 'early'),
    await agent.task(ORDER, 'erased', { tenant: 'gone' }),
  ];
  const results = await Promise.all(tasks.map(async (task) => (await task.result()).text()));
  assert.deepEqual(results, ['in time', 'first', 'TIMEOUT']);
}

describe('A promise', function () {
  this.timeout(180_000);
  afterEach(closeAgents);

  it('survives a crash and a backup', async () => {
    const dir = tempDir('promises');
    const broker = await Broker.start({ dataDir: `${dir}/live`, shards: 1 });
    try {
      const agent = quiet(await join(broker.url, { reconnect }));
      await agent.work('order', handler, DURABLE);
      await checkAcross(agent, async (erase) => {
        await erase(broker.url);
        await broker.kill();
        await broker.begin();
        const backup = new Run(['backup', `${dir}/backup`, `--data-dir=${dir}/live`]);
        assert.equal(await backup.exit(), 0, backup.err);
        await broker.kill();
        await broker.begin({ dataDir: `${dir}/backup` });
      });
      await agent.close();
    } finally {
      await broker.stop();
    }
  });

  it('survives a takeover, and stays erased when its old home returns', async () => {
    const cluster = new ProxiedCluster(['a', 'b', 'c']);
    await cluster.start(['--replicas=2', '--shards=1']);
    try {
      const maker = await join(cluster.members[0].url, 'maker');
      await maker.work('order', () => {});
      await maker.close();
      await cluster.untilWhole(1);
      const home = cluster.member((await cluster.byHomes())[0]);
      const { url } = cluster.members.find((one) => one !== home)!;
      const agent = quiet(await join(url, { reconnect }));
      await agent.work('order', handler, DURABLE);
      await checkAcross(agent, async (erase) => {
        await home.kill();
        await agent.resolve(ORDER, 'the takeover', 'is over');
        await erase(url);
        await home.start();
        await cluster.untilWhole(1);
      });
      await agent.close();
    } finally {
      await cluster.stop();
    }
  });
});
