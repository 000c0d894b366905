/** Shared state while brokers die. The simulator's scenario `state` has the deaths of workers. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const LEAD = { capability: 'lead' };
const reconnect = { minDelay: 10, maxDelay: 100 };
const quiet = (agent: Agent): Agent => agent.on('error', () => {}).on('disconnect', () => {});

/** Ten updaters and a watcher go on through `outage`, which erases the tenant `gone` on its way. */
async function checkAcross(agent: Agent, outage: (erase: (url: string) => Promise<void>) => Promise<void>) {
  const board = agent.state<number>(LEAD, 'board');
  const erased = agent.state(LEAD, 'board', { tenant: 'gone' });
  await Promise.all([board.set('kept', 1), board.set('deleted', 1), erased.set('private', 1)]);
  const seen = new Map<string, number | undefined>();
  const end = new AbortController();
  const watching = (async () => {
    for await (const { key, value } of board.watch('', { signal: end.signal })) seen.set(key, value);
  })();
  await board.delete('deleted');
  const results: number[] = [];
  let isOver = false;
  const updating = Array.from({ length: 10 }, async () => {
    while (!isOver) results.push(await board.update('count', (old = 0) => old + 1));
  });
  await until('the first updates', () => results.length > 100, PATIENT);
  await outage(async (url) => {
    const erase = async (): Promise<boolean> => {
      const response = await fetch(`${url.replace('ws', 'http')}/v1/tasks?tenant=gone`, { method: 'DELETE' });
      return response.ok && ((await response.json()) as { missing: string[] }).missing.length === 0;
    };
    await until('the erasure', erase, PATIENT);
  });
  isOver = true;
  await Promise.all(updating);
  const count = results.length;
  assert.equal(new Set(results).size, count);
  assert.deepEqual(Object.fromEntries(await board.entries()), { count, kept: 1 });
  assert.equal((await erased.entries()).size, 0);
  await until('the watcher', () => seen.get('count') === count, PATIENT);
  assert.deepEqual([seen.get('kept'), seen.get('deleted')], [1, undefined]);
  end.abort();
  await watching;
}

describe('Shared state', function () {
  this.timeout(180_000);
  afterEach(closeAgents);

  it('loses and doubles no update through a crash, and is in a backup', async () => {
    const dir = tempDir('state');
    const broker = await Broker.start({ dataDir: `${dir}/live`, shards: 1 });
    try {
      const agent = quiet(await join(broker.url, { reconnect }));
      await agent.work('lead', () => {});
      await checkAcross(agent, async (erase) => {
        await erase(broker.url);
        await broker.kill();
        await broker.begin();
      });
      const before = await agent.state(LEAD, 'board').entries();
      const backup = new Run(['backup', `${dir}/backup`, `--data-dir=${dir}/live`]);
      assert.equal(await backup.exit(), 0, backup.err);
      await broker.kill();
      await broker.begin({ dataDir: `${dir}/backup` });
      assert.deepEqual(await agent.state(LEAD, 'board').entries(), before);
      await agent.close();
    } finally {
      await broker.stop();
    }
  });

  it('loses and doubles no update through a takeover, and stays erased when its old home returns', async () => {
    const cluster = new ProxiedCluster(['a', 'b', 'c']);
    await cluster.start(['--replicas=2', '--shards=1']);
    try {
      const maker = await join(cluster.members[0].url, 'maker');
      await maker.work('lead', () => {});
      await maker.close();
      await cluster.untilWhole(1);
      const home = cluster.member((await cluster.byHomes())[0]);
      const { url } = cluster.members.find((one) => one !== home)!;
      const agent = quiet(await join(url, { reconnect }));
      await checkAcross(agent, async (erase) => {
        await home.kill();
        await agent.state(LEAD, 'other').set('the takeover', 'is over');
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
