/** The mesh engine shares the process of shard 0. That saves a process, and must make no failure worse. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdirSync, renameSync, rmdirSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { join as joinPath } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { FIRST_SHARD } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, metric, nameOn, startBroker } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { needsLinux } from '../support/linux.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { descendantsOf, firstShardOf } from './process-tree.js';
import { PATIENT } from './proxied-cluster.js';

const TO = { capability: 'review' };

describe('Three nodes with copies', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  let dir: string;
  let home: Member;
  let other: Member;
  let members: Member[];

  async function start(...flags: string[]): Promise<void> {
    dir = tempDir('first-shard');
    const ports = [await freePort(), await freePort(), await freePort()];
    const seeds = `--join=${ports.map((port) => `127.0.0.1:${port}`)}`;
    members = ['a', 'b', 'c'].map((name, i) => {
      const own = [`--data-dir=${name}`, `--mesh-port=${ports[i]}`, `--mesh-secret=${'s'.repeat(32)}`];
      return new Member(dir, runs, name, ...own, seeds, '--replicas=2', '--log-level=info', ...flags);
    });
    await Promise.all(members.map((member) => member.start()));
    await untilComplete(members);
    await (await join(members[0].url)).work(TO.capability, () => 'done');
    await closeAgents();
    await until('a home and its copy', async () => {
      const nodes = await members[0].nodes();
      home = members.find(({ name }) => nodes.some(({ node, mailboxes }) => node === name && mailboxes))!;
      return (
        home !== undefined && nodes.some(({ copies }) => copies) && !nodes.some(({ uncopied }) => uncopied)
      );
    });
    other = members.find((member) => member !== home)!;
    await (await join(other.url)).work(TO.capability, () => 'done');
  }

  async function runTask(): Promise<void> {
    const asker = await join(other.url);
    assert.equal((await (await asker.task(TO, 'x')).result()).text(), 'done');
  }

  const isSuspected = () => members.some(({ run }) => run!.err.includes(`${home.name} is suspect`));
  const hasMoved = async () =>
    (await other.nodes()).some(({ node, mailboxes }) => node !== home.name && mailboxes);

  beforeEach(function () {
    needsLinux(this, 'the list of processes');
  });
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
  });

  it('run one worker process each at light load', async () => {
    await start('--shards=16');
    await runTask();
    assert.deepEqual(
      members.map(({ pid }) => descendantsOf(pid).length),
      [1, 1, 1],
    );
  });

  it('keep the home while its shard 0 stalls for twice `failoverAfter` (alone)', async () => {
    await start('--shards=1');
    const pid = firstShardOf(home.pid);
    process.kill(pid, 'SIGSTOP');
    await sleep(5000);
    process.kill(pid, 'SIGCONT');
    await runTask();
    assert.deepEqual([isSuspected(), await hasMoved()], [false, false]);
  });

  it('go on after a kill of shard 0, and send agents away from a node whose shard 0 does not return', async () => {
    await start('--shards=2', '--min-shards=2');
    process.kill(firstShardOf(home.pid), 'SIGKILL');
    await runTask();
    await untilComplete(members);

    const journal = joinPath(dir, home.name, 'slot-0', '0000000001.journal');
    renameSync(journal, `${journal}.away`);
    mkdirSync(journal);
    process.kill(firstShardOf(home.pid), 'SIGKILL');
    const readiness = () =>
      fetch(`${home.url.replace('ws', 'http')}/readyz`).then((page) => page.text(), String);
    await until('the reason', async () => /the mesh worker does not start/.test(await readiness()));
    await runTask();
    rmdirSync(journal);
    renameSync(`${journal}.away`, journal);
    await until('the return', async () => (await home.nodes().catch(() => [])).length === 3, PATIENT);
  });
});

describe('A mesh engine in the process of shard 0', function () {
  this.timeout(120_000);
  const nodes: RunningNode[] = [];

  afterEach(async () => {
    await closeAgents();
    for (const node of nodes.splice(0)) {
      await node.stop();
      assert.equal(await node.closed, 0);
    }
  });

  async function start(config: object, options = {}): Promise<RunningNode> {
    const node = await startBroker(
      { node: `n${nodes.length}`, ...config },
      { mesh: FIRST_SHARD, ...options },
    );
    nodes.push(node);
    return node;
  }

  it('lets that shard serve while its port is in use, and listens once it is free', async () => {
    const squatter = createServer().listen(0, '127.0.0.1');
    await once(squatter, 'listening');
    const node = await start({ shards: 1, meshPort: (squatter.address() as AddressInfo).port });
    const agent = await join(node.url);
    agent.on('message', () => 'here');
    assert.equal((await agent.request(agent.agentId, 'x')).text(), 'here');
    assert.deepEqual(node.meshAddresses, []);
    squatter.close();
    await until('the mesh', () => node.meshAddresses.length > 0);
    assert.equal(node.processes()[0].incarnation, 1);
  });

  it('counts the memory and the restarts of that process once', async () => {
    const node = await start({ shards: 1, meshPort: await freePort() });
    const of = (name: string, worker: string) => metric(node, `flowbus_${name}`, `worker="${worker}"`);
    await until('the memory', async () => (await of('resident_memory_bytes', '0')) > 0);
    assert.equal(await of('resident_memory_bytes', 'mesh'), 0);
    process.kill(node.processes()[0].pid!, 'SIGKILL');
    await until('the restart', () =>
      node.processes().some(({ incarnation, live }) => incarnation > 1 && live),
    );
    assert.deepEqual([await of('restarts_total', '0'), await of('restarts_total', 'mesh')], [1, 0]);
  });

  it('gets the core of that shard under load, and loses no message (alone)', async () => {
    const options = { cores: 3, timing: { calmTime: 3000, checkInterval: 200 } };
    const near = await start({ shards: 3, minShards: 1, meshPort: await freePort() }, options);
    const far = await start({ shards: 1, meshPort: await freePort(), join: near.meshAddresses });
    const [publisher, subscriber] = await Promise.all([join(near.url, nameOn(0, 'p', 3)), join(far.url)]);
    // A shard with fewer than three agents gets help only while it is saturated, which this one process cannot cause.
    await Promise.all([join(near.url), join(near.url)]);
    let [sent, received, isOn] = [0, 0, true];
    const subscription = await subscriber.subscribe('flood', ({ payload }) => {
      if (Buffer.from(payload).readUInt32LE() === received) received++;
    });
    await subscription.everywhere();
    const flood = (async () => {
      const payload = Buffer.alloc(32 * 1024);
      while (isOn) {
        payload.writeUInt32LE(sent++);
        if (!publisher.publish('flood', payload)) await publisher.drained();
      }
    })();
    const isOnFirst = async () => {
      const { records } = JSON.parse((await fetchPage(near, `/v1/agents?id=${publisher.agentId}`)).body);
      return records[0].shard === 0;
    };
    await until('the move', async () => !(await isOnFirst())).finally(() => {
      isOn = false;
    });
    await flood;
    await until('all messages in order', () => received === sent);
    await until('the return', isOnFirst);
  });
});
