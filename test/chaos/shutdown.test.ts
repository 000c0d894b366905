import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { get, Agent as HttpAgent, type IncomingMessage } from 'node:http';
import { createServer } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import type { Disconnect } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import {
  assertGone,
  closeAgents,
  fetchPage,
  isAlive,
  join,
  leftoversOf,
  metric,
  nameOn,
  pidOf,
  startBroker,
} from '../integration/broker/node.js';
import { joinNoting } from '../integration/broker/noting.js';
import { RawAgent } from '../integration/broker/raw-agent.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { until } from '../support/until.js';

const PROGRAM = fileURLToPath(new URL('./node-program.js', import.meta.url));
const KIB = 1024;

const nodes: RunningNode[] = [];

async function start(...options: Parameters<typeof startBroker>): Promise<RunningNode> {
  const node = await startBroker(...options);
  nodes.push(node);
  return node;
}

async function stop(node: RunningNode): Promise<void> {
  const leftovers = leftoversOf(node);
  await node.stop();
  assertGone(leftovers);
}

describe('a node that stops', () => {
  /** A node with default settings, shared by the tests that need no others. */
  let usual: RunningNode;
  before(async () => {
    usual = await startBroker();
  });
  after(() => stop(usual));
  afterEach(async () => {
    await closeSockets();
    await closeAgents();
    for (const node of nodes.splice(0)) await stop(node);
  });

  it('delivers a burst that was sent before the signal', async () => {
    const COUNT = 1000;
    const node = await startBroker({ shards: 4, drainTimeout: 60_000 });
    const reader = await JsonClient.joinAs(node.url, nameOn(0, 'reader', 4));
    await reader.ask({ op: 'subscribe', pattern: 'report' });
    const writer = await JsonClient.joinAs(node.url, nameOn(1, 'writer', 4));
    // The shard finds the whole burst in its socket.
    const pid = pidOf(node, 1);
    process.kill(pid, 'SIGSTOP');
    for (let data = 0; data < COUNT; data++) writer.send({ op: 'publish', topic: 'report', data });
    process.kill(pid, 'SIGCONT');
    await stop(node);
    await reader.ended();
    assert.equal(reader.messages.length, COUNT);
  });

  it('delivers to a shard that stalls meanwhile', async () => {
    const COUNT = 100;
    const node = await startBroker({ shards: 4, drainTimeout: 60_000 });
    const reader = await JsonClient.joinAs(node.url, nameOn(0, 'reader', 4));
    await reader.ask({ op: 'subscribe', pattern: 'report' });
    const writer = await JsonClient.joinAs(node.url, nameOn(1, 'writer', 4));
    const readers = pidOf(node, 0);
    const publish = { op: 'publish', topic: 'report', data: 'x'.repeat(20_000) } as const;
    process.kill(readers, 'SIGSTOP');
    for (let i = 1; i < COUNT; i++) writer.send(publish);
    await writer.ask(publish);
    const stopped = stop(node);
    await delay(300);
    process.kill(readers, 'SIGCONT');
    await stopped;
    await reader.ended();
    assert.equal(reader.messages.length, COUNT);
  });

  describe('several nodes', () => {
    it('are tried in turn at the first connection', async () => {
      const closed = createServer().listen(0, '127.0.0.1');
      await once(closed, 'listening');
      const { port } = closed.address() as { port: number };
      closed.close();
      const agent = await join([`ws://127.0.0.1:${port}`, usual.url], 'seeker');
      assert.equal(agent.connected, true);
    });

    it('take over the agents of a node that shuts down or is killed', async () => {
      const [first, second, third] = [...(await Promise.all([start(), start()])), usual];
      const { agent, reconnects, disconnects, gaps, numbers } = await joinNoting(
        [first.url, second.url, third.url],
        'mover',
        'moved.*',
      );
      for (const [index, [from, to]] of [
        [first, second],
        [second, third],
      ].entries()) {
        if (index === 0) await from.stop();
        else await from.kill();
        await until('the move', () => reconnects.length === index + 1);
        assert.equal(disconnects[index].code, index === 0 ? 'SHUTTING_DOWN' : 'DISCONNECTED');
        assert.equal(disconnects[index].reconnecting, true);
        assert.equal(new URL(reconnects[index].url).host, new URL(to.url).host);
        assert.deepEqual(gaps[index], { missed: undefined, reason: 'session-lost' });
        const publisher = await join(to.url, 'publisher');
        publisher.publish('moved.x', index);
        await until('the message', () => numbers.length === index + 1);
        const reply = publisher.request('mover', 'x');
        agent.once('message', () => 'here');
        assert.equal((await reply).text(), 'here');
      }
    });
  });

  describe('SIGTERM', () => {
    const programs: ChildProcess[] = [];
    afterEach(() => {
      for (const child of programs.splice(0)) if (child.exitCode === null) child.kill('SIGKILL');
    });

    it('delivers pending messages, says goodbye to every kind of agent, and exits with 0', async () => {
      const child = spawn(process.execPath, [PROGRAM], { stdio: ['ignore', 'pipe', 'inherit'] });
      programs.push(child);
      const exited = once(child, 'exit');
      const [line] = (await once(child.stdout, 'data')) as [Buffer];
      const { url, pids } = JSON.parse(line.toString()) as { url: string; pids: number[] };
      const total = 10_000;
      const publisher = await join(url, { agentId: nameOn(0, 'publisher'), reconnect: false });
      const slow = await join(url, { agentId: nameOn(1, 'slow'), reconnect: false, maxInFlight: 1 });
      const ends: Disconnect[] = [];
      for (const agent of [publisher, slow]) agent.on('disconnect', (end) => ends.push(end));
      let open = () => {};
      const gate = new Promise<void>((resolve) => {
        open = resolve;
      });
      let count = 0;
      await slow.subscribe('last.*', () => (count++ === 0 ? gate : undefined));
      const json = await JsonClient.join(url, { agentId: 'json' });
      const address = { host: '127.0.0.1', port: Number(new URL(url).port) };
      const stream = get({ ...address, path: '/v1/subscribe?pattern=last.*', agent: false });
      const [response] = (await once(stream, 'response')) as [IncomingMessage];
      let events = '';
      response.setEncoding('utf8').on('data', (text: string) => {
        events += text;
      });

      const payload = new Uint8Array(200);
      for (let i = 0; i < total; i++) {
        if (!publisher.publish('last.x', payload)) await publisher.drained();
      }
      await until(
        'all to be taken',
        async () => (await metric({ address }, 'flowbus_publishes_total')) === total,
      );
      assert.ok(count < total, 'nothing was under way');
      child.kill('SIGTERM');
      await until('the end of accepting', () =>
        fetchPage({ address }, '/healthz').then(
          () => false,
          () => true,
        ),
      );
      open();
      await until('the goodbyes', () => ends.length === 2);
      await until('all to be handled', () => count === total);
      assert.deepEqual(
        ends.map(({ code, reconnecting }) => ({ code, reconnecting })),
        Array(2).fill({ code: 'SHUTTING_DOWN', reconnecting: false }),
      );
      const goaway = await json.next('goaway');
      assert.deepEqual([goaway.code, goaway.reconnect], ['SHUTTING_DOWN', true]);
      await until('the end of the stream', () => response.complete);
      assert.match(events, /event: goaway\ndata: .*SHUTTING_DOWN/);
      assert.equal(events.match(/^event: message$/gm)?.length, total);
      assert.deepEqual(await exited, [0, null]);
      assert.deepEqual(pids.filter(isAlive), []);
    });

    it('waits at most drainTimeout for a stuck agent, is not ready meanwhile, and says goodbye to the others first', async function () {
      this.timeout(60_000);
      const node = await startBroker({ drainTimeout: 5000, stallLimit: 60_000, backlog: 64 * KIB * KIB });
      const stuckId = nameOn(1, 'stuck');
      const stuck = await RawAgent.join(
        `${node.url}?agentId=${stuckId}`,
        { agentId: stuckId, subscriptions: ['last.*'] },
        { keep: false },
      );
      stuck.socket.pause();
      const ends: Disconnect[] = [];
      const agents = [nameOn(0, 'publisher'), nameOn(1, 'other')].map((agentId) =>
        join(node.url, { agentId, reconnect: false }),
      );
      const [publisher] = await Promise.all(agents);
      for (const agent of await Promise.all(agents)) agent.on('disconnect', (end) => ends.push(end));
      // This overflows the socket buffers, but stays below the backlog at which messages are shed.
      const total = 24 * KIB;
      for (let i = 0; i < total; i++) {
        if (!publisher.publish('last.x', new Uint8Array(KIB))) await publisher.drained();
      }
      await until('all to be taken', async () => (await metric(node, 'flowbus_publishes_total')) === total);
      // A draining node accepts no connections, so the readiness probe connects now. It uses the shard of the
      // stuck agent, because the other shard may exit at once.
      const kept = new HttpAgent({ keepAlive: true, maxSockets: 1 });
      const path = `/readyz?agentId=${stuckId}`;
      const readiness = (): Promise<number | undefined> =>
        new Promise((resolve, reject) => {
          get({ ...node.address, path, agent: kept }, (answer) => {
            answer.resume().once('end', () => resolve(answer.statusCode));
          }).once('error', reject);
        });
      assert.equal(await readiness(), 200);
      const stopped = node.stop();
      await until('the end of being ready', async () => (await readiness()) === 503);
      await until('the goodbyes', () => ends.length === 2);
      assert.equal(await readiness(), 503, 'the shard still waits for the stuck agent');
      kept.destroy();
      await stopped;
      // The exit code would be 1 if the primary had to kill a shard.
      assert.equal(await node.closed, 0);
      assert.deepEqual(
        ends.map(({ code }) => code),
        ['SHUTTING_DOWN', 'SHUTTING_DOWN'],
      );
    });
  });

  describe('a paused primary', () => {
    it('does not affect connected agents, because no message passes through it', async function () {
      this.timeout(60_000);
      const child = spawn(process.execPath, [PROGRAM], { stdio: ['ignore', 'pipe', 'inherit'] });
      try {
        const [line] = (await once(child.stdout, 'data')) as [Buffer];
        const { url } = JSON.parse(line.toString()) as { url: string };
        const [near, far] = [await join(url, nameOn(0, 'near')), await join(url, nameOn(1, 'far'))];
        far.on('message', (message) => `${message.text()} back`);
        child.kill('SIGSTOP');
        let count = 0;
        const subscription = await far.subscribe('still.*', () => count++);
        for (let i = 0; i < 1000; i++) {
          for (const priority of ['critical', 'normal'] as const) near.publish('still.x', i, { priority });
        }
        await until('all', () => count === 2000);
        assert.equal((await near.request(far.agentId, 'there and')).text(), 'there and back');
        assert.equal((await near.agents({ id: far.agentId }))[0].shard, 1);
        await subscription.unsubscribe();
        assert.deepEqual([near.connected, far.connected], [true, true]);
        child.kill('SIGCONT');
        const exited = once(child, 'exit');
        await closeAgents();
        child.kill('SIGTERM');
        assert.deepEqual(await exited, [0, null]);
      } finally {
        // SIGKILL also ends a paused primary, and its shards end with it.
        if (child.exitCode === null) child.kill('SIGKILL');
      }
    });
  });
});
