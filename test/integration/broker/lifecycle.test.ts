import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { get, type IncomingMessage, request } from 'node:http';
import { availableParallelism } from 'node:os';
import type { Message } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { needsLinux } from '../../support/linux.js';
import { closeSockets } from '../../support/sockets.js';
import { until } from '../../support/until.js';
import {
  assertGone,
  closeAgents,
  fetchPage,
  type HttpAnswer,
  join,
  leftoversOf,
  metric,
  nameOn,
  startBroker,
} from './node.js';
import { joinNoting } from './noting.js';
import { TcpProxy } from './proxy.js';

const KIB = 1024;

const range = (from: number, to: number) => Array.from({ length: to - from }, (_, i) => from + i);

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

describe('a running node', () => {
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

  describe('a connection that breaks', () => {
    let node: RunningNode;
    let proxy: TcpProxy;
    afterEach(() => proxy.close());
    const prepare = async (config?: Parameters<typeof startBroker>[0]) => {
      node = config === undefined ? usual : await start(config);
      proxy = await TcpProxy.open(node.address.port);
    };

    it('is resumed, and messages published meanwhile arrive in order without a gap', async () => {
      await prepare();
      const resumes = await metric(node, 'flowbus_resumes_total');
      const publisher = await join(node.url, nameOn(0, 'publisher'));
      const subscriber = await joinNoting(proxy.url, nameOn(1, 'subscriber'), 'resume.*');
      for (let round = 0; round < 3; round++) {
        const base = round * 1000;
        for (const number of range(base, base + 100)) publisher.publish('resume.x', number);
        await until('the first', () => subscriber.numbers.length === base + 100);
        proxy.cut();
        await until('the cut', () => subscriber.disconnects.length === round + 1);
        assert.equal(subscriber.disconnects[round].reconnecting, true);
        // Also use a new topic and a new publisher.
        const stranger = await join(node.url, nameOn(0, `stranger-${round}`));
        for (const number of range(base + 100, base + 900)) publisher.publish('resume.x', number);
        await until('these', async () => {
          const [{ state }] = await publisher.agents({ id: subscriber.agent.agentId });
          return state === 'suspect' && publisher.counts.waitingBytes === 0;
        });
        for (const number of range(base + 900, base + 1000)) stranger.publish(`resume.new-${round}`, number);
        proxy.release();
        await until('all', () => subscriber.numbers.length === base + 1000);
        assert.equal(subscriber.reconnects.length, round + 1);
        assert.equal(subscriber.reconnects[round].resumed, true);
      }
      assert.deepEqual(subscriber.numbers, range(0, 3000));
      assert.deepEqual(subscriber.gaps, []);
      assert.equal(subscriber.agent.counts.badFrames, 0);
      assert.equal((await metric(node, 'flowbus_resumes_total')) - resumes, 3);
    });

    it('reports how many messages were lost with it', async () => {
      await prepare();
      const publisher = await join(node.url, nameOn(0, 'publisher'));
      const subscriber = await joinNoting(proxy.url, nameOn(1, 'subscriber'), 'resume.*');
      const delivered = () => metric(node, 'flowbus_deliveries_total');
      for (const number of range(0, 100)) publisher.publish('resume.x', number);
      await until('the first', () => subscriber.numbers.length === 100);
      proxy.swallow();
      const before = await delivered();
      for (const number of range(100, 137)) publisher.publish('resume.x', number);
      await until('the broker to have sent them', async () => (await delivered()) - before === 37);
      proxy.cut();
      // Wait for both ends, because messages that the broker writes to the old connection would be lost too.
      await until('the cut', async () => {
        const [{ state }] = await publisher.agents({ id: subscriber.agent.agentId });
        return subscriber.disconnects.length === 1 && state === 'suspect';
      });
      for (const number of range(137, 200)) publisher.publish('resume.x', number);
      proxy.release();
      await until('the rest', () => subscriber.numbers.at(-1) === 199);
      assert.deepEqual(subscriber.numbers, [...range(0, 100), ...range(137, 200)]);
      assert.deepEqual(subscriber.gaps, [{ missed: 37, reason: 'resume' }]);
    });

    it('keeps at most the backlog, and reports how many messages were dropped', async () => {
      await prepare({ backlog: 128 * KIB });
      const publisher = await join(node.url, nameOn(0, 'publisher'));
      const other = await joinNoting(node.url, nameOn(0, 'other'), 'resume.*');
      const subscriber = await joinNoting(proxy.url, nameOn(1, 'subscriber'), 'resume.*');
      proxy.cut();
      await until('the cut', async () => {
        const [{ state }] = await publisher.agents({ id: subscriber.agent.agentId });
        return subscriber.disconnects.length === 1 && state === 'suspect';
      });
      const total = 10_000;
      for (const number of range(0, total)) {
        if (!publisher.publish('resume.x', number)) await publisher.drained();
      }
      await until('the other to have all', () => other.numbers.length === total);
      await until('the other shard to have all', async () => {
        return (await metric(node, 'flowbus_link_frames_total', 'direction="in"', 'worker="1"')) === total;
      });
      proxy.release();
      const missed = () => subscriber.gaps.reduce((sum, gap) => sum + (gap.missed ?? Number.NaN), 0);
      await until('the rest', () => subscriber.numbers.length + missed() >= total);
      assert.equal(subscriber.numbers.length + missed(), total);
      assert.ok(missed() > 0);
      assert.equal(await metric(node, 'flowbus_dropped_total', 'root="resume"', 'reason="shed"'), missed());
      publisher.publish('resume.x', total);
      await until('one more', () => subscriber.numbers.at(-1) === total);
    });

    it('loses its session after the resume window, resubscribes, and reports a gap of unknown size', async () => {
      await prepare({ resumeWindow: 100 });
      const publisher = await join(node.url, nameOn(0, 'publisher'));
      const subscriber = await joinNoting(proxy.url, nameOn(1, 'subscriber'), 'resume.*');
      proxy.cut();
      await until('the end of the session', async () => {
        const [{ state }] = await publisher.agents({ id: subscriber.agent.agentId });
        return state === 'offline';
      });
      proxy.release();
      await until('the reconnect', () => subscriber.reconnects.length === 1);
      assert.equal(subscriber.reconnects[0].resumed, false);
      publisher.publish('resume.x', 1);
      await until('the message', () => subscriber.numbers.length === 1);
      assert.deepEqual(subscriber.gaps, [{ missed: undefined, reason: 'session-lost' }]);
    });

    it('loses no publish or subscribe that its agent makes meanwhile', async () => {
      await prepare();
      const subscriber = await joinNoting(node.url, nameOn(0, 'subscriber'), 'out.*');
      const publisher = await joinNoting(proxy.url, nameOn(1, 'publisher'), 'in.*');
      for (let round = 0; round < 3; round++) {
        const base = round * 500;
        for (const number of range(base, base + 100)) publisher.agent.publish('out.x', number);
        await until('the first', () => subscriber.numbers.length === base + 100);
        proxy.cut();
        await until('the cut', () => publisher.disconnects.length === round + 1);
        const late: number[] = [];
        const subscribing = publisher.agent.subscribe(`late.${round}`, (message) =>
          late.push(message.json()),
        );
        for (const number of range(base + 100, base + 500)) publisher.agent.publish('out.x', number);
        proxy.release();
        await until('all', () => subscriber.numbers.length === base + 500);
        await subscribing;
        subscriber.agent.publish(`late.${round}`, round);
        await until('the late one', () => late.length === 1);
      }
      assert.deepEqual(subscriber.numbers, range(0, 1500));
      assert.deepEqual(subscriber.gaps, []);
    });
  });

  describe('the links of a node', () => {
    it('carry messages, requests, floods and the directory across its shards', async () => {
      const node = await start({ backlog: 1024 * KIB });
      const agents = [await join(node.url, nameOn(0, 'agent')), await join(node.url, nameOn(1, 'agent'))];
      for (const agent of agents) agent.on('message', (message) => `${agent.agentId}: ${message.text()}`);
      for (const [index, agent] of agents.entries()) {
        const other = agents[1 - index];
        const reply = await agent.request(other.agentId, 'ping');
        assert.equal(reply.text(), `${other.agentId}: ping`);
        assert.equal((await agent.agents({ id: other.agentId }))[0].shard, 1 - index);
        const total = 30_000;
        let count = 0;
        const wrong: number[] = [];
        const subscription = await other.subscribe('flood.**', ({ sequence }) => {
          if (sequence !== ++count) wrong.push(sequence);
        });
        for (let i = 0; i < total; i++) {
          if (!agent.publish('flood.x', 'y'.repeat(100))) await agent.drained();
        }
        await until('all', () => count === total);
        assert.deepEqual(wrong, []);
        await subscription.unsubscribe();
        await assert.rejects(agent.request('nobody', ''), { code: 'UNKNOWN_AGENT' });
      }
      await until('the counters', async () => {
        return (await metric(node, 'flowbus_link_frames_total', 'direction="out"')) >= 60_000;
      });
    });
  });

  describe('pinShards', () => {
    const coresOfProcess = (pid: number | 'self') =>
      /^Cpus_allowed_list:\s*(.*)$/m.exec(readFileSync(`/proc/${pid}/status`, 'latin1'))?.[1];

    const coresOfShards = (node: RunningNode) => node.processes().map(({ pid }) => coresOfProcess(pid!));

    it('keeps each shard on one core, round the cores that the node may use', async function () {
      needsLinux(this, 'pinning');
      const cores = coresOfShards(await start({ shards: 3, pinShards: true }));
      for (const core of cores) assert.match(core!, /^\d+$/);
      assert.equal(new Set(cores).size, Math.min(3, availableParallelism()));
    });

    it('is off by default', function () {
      needsLinux(this, 'pinning');
      const all = coresOfProcess('self');
      assert.deepEqual(coresOfShards(usual), [all, all]);
    });
  });

  describe('HTTP', () => {
    function post(node: RunningNode, path: string, body: string, headers = {}): Promise<HttpAnswer> {
      return new Promise((resolve, reject) => {
        const { host, port } = node.address;
        const call = request({ host, port, path, method: 'POST', headers, agent: false }, (response) => {
          let text = '';
          response.setEncoding('utf8').on('data', (chunk: string) => {
            text += chunk;
          });
          response.once('end', () => resolve({ status: response.statusCode ?? 0, body: text }));
        });
        call.once('error', reject);
        call.end(body);
      });
    }

    it('reports liveness, readiness and metrics', async () => {
      const workers = ['worker="0"', 'worker="1"'];
      const connects = () =>
        Promise.all(workers.map((worker) => metric(usual, 'flowbus_connects_total', worker)));
      assert.deepEqual(await fetchPage(usual, '/healthz'), { status: 200, body: '{"status":"ok"}\n' });
      assert.deepEqual(await fetchPage(usual, '/readyz'), {
        status: 200,
        body: '{"ready":true,"reasons":[]}\n',
      });
      const before = await connects();
      await Promise.all([0, 1].map((slot) => join(usual.url, nameOn(slot, 'counted'))));
      // A shard counts a connection after it has sent the welcome, and another shard may serve the page in between.
      await until('the counters', async () =>
        (await connects()).every((count, slot) => count > before[slot]),
      );
      assert.deepEqual(
        await connects(),
        before.map((count) => count + 1),
      );
      for (const worker of workers)
        await until('the gauge', async () => (await metric(usual, 'flowbus_agents', worker)) === 1);
      const { body } = await fetchPage(usual, '/metrics');
      assert.match(body, /^# TYPE flowbus_publishes_total counter$/m);
      assert.match(body, /^# TYPE flowbus_door_to_socket_seconds histogram$/m);
    });

    it('publishes by POST and delivers by event stream, to and from both shards', async () => {
      const node = usual;
      const { host, port } = node.address;
      const got: Message[][] = [[], []];
      for (const slot of [0, 1]) {
        const agent = await join(node.url, nameOn(slot, 'agent'));
        await agent.subscribe('http.*', (message) => got[slot].push(message));
      }
      const streams = await Promise.all(
        [0, 1].map(async () => {
          const call = get({ host, port, path: '/v1/subscribe?pattern=http.*&pattern=x', agent: false });
          const [response] = (await once(call, 'response')) as [IncomingMessage];
          const noted = { call, text: '' };
          response.setEncoding('utf8').on('data', (chunk: string) => {
            noted.text += chunk;
          });
          return noted;
        }),
      );
      const json = { 'content-type': 'application/json', 'flowbus-priority': 'high' };
      const answer = await post(node, '/v1/publish/http.json', '{"n":1}', json);
      assert.deepEqual(answer, { status: 202, body: '{"accepted":true}\n' });
      await until('the agents', () => got.every((messages) => messages.length === 1));
      for (const [message] of got) {
        assert.equal(message.from, 'http');
        assert.equal(message.priority, 'high');
        assert.deepEqual(message.json(), { n: 1 });
      }
      const publisher = await join(node.url, nameOn(1, 'publisher'));
      publisher.publish('http.sdk', 'by SDK');
      await until('the streams', () =>
        streams.every(({ text }) => (text.match(/^event: message$/gm)?.length ?? 0) === 2),
      );
      for (const { call, text } of streams) {
        const events = [...text.matchAll(/^data: (.*)$/gm)].map(([, data]) => JSON.parse(data));
        assert.deepEqual(
          events.map(({ topic, from, data }) => [topic, from, data]),
          [
            ['http.json', 'http', { n: 1 }],
            ['http.sdk', publisher.agentId, 'by SDK'],
          ],
        );
        call.destroy();
      }
      const refused = await post(node, '/v1/publish/_agent.nobody', 'x');
      assert.equal((JSON.parse(refused.body) as { code: string }).code, 'UNKNOWN_AGENT');
      // A closed stream loses its subscriptions.
      await until('the end of the streams', async () => {
        return (await metric(node, 'flowbus_subscriptions')) === 2;
      });
    });
  });
});
