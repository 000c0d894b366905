/** Askers and tenants take turns, on four shards and on three nodes, while brokers die. */
import assert from 'node:assert/strict';
import type { Agent, TaskOptions } from '../../lib/client/index.js';
import { closeAgents, join, nameOn } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const submit = (agent: Agent, capability: string, id: string, options?: TaskOptions) =>
  agent.task({ capability }, 'x', { id, waitForWorker: true, ...options });

/** The ids of the next tasks to begin. */
async function nextOf(url: string, capability: string, count: number): Promise<string[]> {
  const ids: string[] = [];
  const worker = await join(url);
  await worker.work(capability, ({ id }) => void ids.push(id));
  await until('the tasks', () => ids.length >= count, PATIENT);
  await worker.close();
  return ids.slice(0, count);
}

/** Resolves with the order in which the tasks must begin. */
async function submitMixed(url: string): Promise<string[]> {
  const [ann, bob] = [await join(url, nameOn(0, 'ann', 4)), await join(url, nameOn(1, 'bob', 4))];
  for (const id of ['x1', 'x2', 'x3', 'x4', 'y1'])
    await submit(ann, 'mixed', id, { tenant: id[0], key: id === 'x3' ? 'red' : undefined });
  await submit(bob, 'mixed', 'b1');
  await submit(bob, 'mixed', 'b2', { key: 'red' });
  await closeAgents();
  return ['x1', 'b1', 'y1', 'x2', 'x3', 'b2', 'x4'];
}

async function flowbus(url: string, line: string): Promise<string> {
  const command = new Command(line.split(' '), url);
  assert.equal(await command.exit(), 0, command.err);
  return command.out.replace(/ +/g, ' ');
}

describe('Fair turns', () => {
  let broker: Broker;
  before(async () => {
    broker = await Broker.start({ dataDir: tempDir('fair'), shards: 4, minShards: 4 });
  });
  afterEach(closeAgents);
  after(() => broker.stop());

  it('count subtasks for the asker and tenant of their root, and show the largest backlogs', async () => {
    const [ann, worker] = [await join(broker.url, 'ann'), await join(broker.url, 'worker')];
    await worker.work('root', async (task) => {
      return (await (await task.subtask({ capability: 'branch' }, 'x')).result()).text();
    });
    await worker.work('branch', async (task) => {
      for (const [i, tenant] of ['own', 'own', undefined, undefined, undefined].entries())
        await task.subtask({ capability: 'leaf' }, 'x', { id: `leaf-${i}`, tenant, waitForWorker: true });
      return task.tenant;
    });
    for (let i = 0; i < 12; i++) await submit(ann, 'leaf', `small-${i}`, { tenant: `t${i}` });
    const root = await submit(ann, 'root', 'tree', { tenant: 'acme' });
    assert.equal((await root.result()).text(), 'acme');
    assert.match(
      await flowbus(broker.url, 'mailbox show capability:leaf'),
      /ASKER TENANT WAITING\nann acme 3\nann own 2\n(ann t\d+ 1\n){8}\(all others\) - 4\n$/,
    );
    assert.doesNotMatch(await flowbus(broker.url, 'mailbox show capability:leaf --json'), /ASKER/);
    assert.match(await flowbus(broker.url, 'task show tree'), /tenant:? acme/);
  });

  it("leave one order in an agent's own mailbox", async () => {
    const ann = await join(broker.url, 'ann');
    const ids = ['x1', 'x2', 'x3', 'y1'];
    for (const id of ids) await ann.task('solo', 'x', { id, tenant: id[0], waitForWorker: true });
    const begun: string[] = [];
    await (await join(broker.url, 'solo')).work(({ id }) => void begun.push(id));
    await until('the tasks', () => begun.length === ids.length);
    assert.deepEqual(begun, ids);
  });

  it('hold after a restart, as does the order of a key', async () => {
    const order = await submitMixed(broker.url);
    await broker.kill();
    await broker.begin();
    assert.deepEqual(await nextOf(broker.url, 'mixed', order.length), order);
  });

  it('begin a new and a retried task among the next three, behind 10,000 of another tenant', async () => {
    const ann = await join(broker.url, 'ann');
    for (let i = 0; i < 10_000; i += 200)
      await Promise.all(
        Array.from({ length: 200 }, (_, j) => submit(ann, 'batch', `big-${i + j}`, { tenant: 'big' })),
      );
    await submit(ann, 'batch', 'new', { tenant: 'small' });
    const retried = await submit(ann, 'batch', 'retried', { tenant: 'other' });
    await retried.cancel();
    await retried.retry();
    assert.deepEqual(await nextOf(broker.url, 'batch', 3), ['big-0', 'new', 'retried']);
  });
});

describe('Fair turns on three nodes', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  before(() => cluster.start(['--replicas=2', '--shards=1', '--min-shards=1']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('hold after a takeover', async () => {
    const order = await submitMixed(cluster.members[0].url);
    await cluster.untilWhole(1);
    const home = cluster.member((await cluster.byHomes())[0]);
    const { url } = cluster.members.find((one) => one !== home)!;
    assert.match(await flowbus(url, 'mailbox show capability:mixed'), /ann-\d+ x 4\nbob-\d+ - 2\n/);
    await home.kill();
    assert.deepEqual(await nextOf(url, 'mixed', order.length), order);
  });
});
