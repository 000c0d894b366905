/** A fork is whole or absent after a crash, and outlasts the loss of its node. */
import assert from 'node:assert/strict';
import { globSync, readFileSync, statSync, truncateSync } from 'node:fs';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { ProxiedCluster } from './proxied-cluster.js';

const DURABLE = { durable: true, suspendAfter: 0, concurrency: 50 } as const;

describe('Forks through faults', function () {
  this.timeout(180_000);
  let ran: string[];
  let stop: () => Promise<void>;

  /** The input names the capability of its subtask. */
  async function lead(task: RunningTask): Promise<string> {
    const note = (name: string): string => `${name}${ran.push(name)}`;
    if (task.text() === 'leaf') return note('leaf');
    const large = await task.step('a', () => note('a').padEnd(200_000));
    const leaf = await (await task.subtask({ capability: task.text() }, 'leaf')).result();
    await task.step('between', () => task.sleep('pause', 50));
    return [large.trim(), leaf.text(), await task.step('last', () => note('last'))].join();
  }
  const connect = async (url: string, agentId: string): Promise<Agent> =>
    (await join(url, { agentId })).on('error', () => {}).on('disconnect', () => {});
  const textOf = async (task: Task): Promise<string> => (await task.result()).text();

  beforeEach(() => {
    ran = [];
  });
  afterEach(async () => {
    await closeAgents();
    await stop();
  });

  it('leave no task and no message if a crash comes before the job', async () => {
    const dataDir = tempDir('forks');
    const broker = await Broker.start({ dataDir, shards: 1 });
    stop = () => broker.stop();
    const to = { capability: 'lead' };
    const work = async (): Promise<Agent> => {
      const worker = await connect(broker.url, 'worker');
      await worker.work('lead', lead, DURABLE);
      return worker;
    };
    const kept = async (): Promise<number> => {
      const answer = await fetch(`${broker.url.replace('ws', 'http')}/v1/mailboxes`);
      const { mailboxes } = (await answer.json()) as { mailboxes: { bytes: number }[] };
      return mailboxes.reduce((sum, { bytes }) => sum + bytes, 0);
    };
    const worker = await work();
    const first = await (await connect(broker.url, 'web')).task(to, 'lead', { id: 'first' });
    assert.equal(await textOf(first), 'a1,leaf2,last3');
    await worker.close();
    const options = { before: first.steps - 1, id: 'cut-short' };
    await first.fork(options);
    await closeAgents();
    await broker.kill();
    // Only the job has the id, so the journal now ends behind the copies.
    const files = globSync(`${dataDir}/**`).filter((path) => statSync(path).isFile());
    const journal = files.find((path) => readFileSync(path).includes(options.id))!;
    truncateSync(journal, readFileSync(journal).indexOf(options.id));

    await broker.begin();
    await work();
    const asker = await connect(broker.url, 'web');
    const { tasks } = await asker.tasks({ history: true });
    assert.deepEqual(
      tasks.map(({ id }) => id),
      ['first'],
    );
    await until('an empty mailbox', async () => (await kept()) === 0);
    assert.equal(await textOf(await tasks[0].fork(options)), 'a1,leaf2,last4');
  });

  it('go on after a failover, with subtasks of other nodes (long)', async () => {
    const cluster = new ProxiedCluster(['a', 'b', 'c']);
    stop = () => cluster.stop();
    await cluster.start(['--shards=1']);
    const capabilities = cluster.capabilities();
    const { url } = cluster.member('a');
    const work = async (): Promise<Agent> => {
      const worker = await connect(url, 'worker');
      for (const capability of capabilities) await worker.work(capability, lead, DURABLE);
      return worker;
    };
    const [worker, asker] = [await work(), await connect(url, 'web')];
    const firsts = await Promise.all(
      capabilities.map((capability, i) => asker.task({ capability }, capabilities.at(i - 1)!)),
    );
    const results = await Promise.all(firsts.map(textOf));
    await worker.close();
    await cluster.untilWhole(capabilities.length);
    const forks = await Promise.all(firsts.map((first) => first.fork({ before: first.steps - 1 })));
    await cluster.member('b').kill();
    ran = [];
    await work();
    const kept = (result: string): string => result.replace(/last\d+/, '');
    assert.deepEqual((await Promise.all(forks.map(textOf))).map(kept), results.map(kept));
    assert.deepEqual(ran, Array(forks.length).fill('last'));
  });
});
