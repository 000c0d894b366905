/** `/v1/stats` and its history, on real nodes. */

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { statSync, writeFileSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { WebSocket } from 'ws';
import type { Agent } from '../../lib/client/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import type { Figures, Stats, StatsHistory } from '../../lib/telemetry/figures.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, publishNumbers, untilComplete } from '../integration/member.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { type DelayProxy, delayProxy } from './delay-proxy.js';

/** The delay of a proxy in each direction (ms). A slow machine only adds to it, so tests check lower bounds. */
const DELAY = 100;

function call({ url }: { url: string }, path: string, init?: RequestInit): Promise<Response> {
  return fetch(url.replace('ws', 'http') + path, { ...init, headers: { connection: 'close' } });
}

async function get<T>(node: { url: string }, path: string): Promise<T> {
  const response = await call(node, path);
  const text = await response.text();
  assert.equal(response.status, 200, text);
  return JSON.parse(text);
}

/** Waits until the figures of the window meet the condition. `meanwhile` runs before each look. */
async function statsWhen(
  node: { url: string },
  window: string,
  condition: (stats: Stats) => boolean,
  meanwhile: () => unknown = () => {},
): Promise<Stats> {
  let stats!: Stats;
  await until(
    () => `the figures, last ${JSON.stringify(stats.cluster)}`,
    async () => {
      await meanwhile();
      stats = await get<Stats>(node, `/v1/stats?window=${window}`);
      return condition(stats);
    },
  );
  return stats;
}

/** The messages that were published in the window. Rates have four digits, so this is exact for small counts. */
function published({ throughput }: Figures, covered: number): number {
  return Math.round((throughput.messagesPerSecond * covered) / 1000);
}

function total(column: readonly (number | null)[]): number {
  return column.reduce<number>((sum, value) => sum + (value ?? 0), 0);
}

async function subscribed(agent: Agent, pattern: string): Promise<void> {
  await (await agent.subscribe(pattern, () => {})).everywhere();
}

describe('the figures of a node', () => {
  const proxies: DelayProxy[] = [];
  let node: RunningNode;
  let dataDir: string;

  before(async () => {
    dataDir = tempDir('stats');
    node = await startBroker(
      { shards: 4, dataDir, maxAttempts: 2, retryBase: 1 },
      { timing: { stuckTimeout: 120_000 } },
    );
  });
  afterEach(async () => {
    await Promise.all([closeAgents(), closeSockets()]);
    for (const proxy of proxies.splice(0)) proxy.close();
  });
  after(() => node.stop());

  it('count messages, bytes and connections on the shard that has them', async () => {
    await subscribed(await join(node.url, nameOn(2, 'reader', 4)), 'count');
    const writer = await join(node.url, nameOn(1, 'writer', 4));
    for (let i = 0; i < 300; i++) writer.publish('count', 'x'.repeat(1000));
    const { cluster, nodes, missing } = await statsWhen(
      node,
      '1h',
      ({ cluster, nodes: [{ covered, shards }] }) =>
        Math.round((shards[2].throughput.deliveriesPerSecond * covered) / 1000) === 300 &&
        published(cluster, covered) === 300 &&
        cluster.resource.connectionCount === 2 &&
        shards.every(({ resource, state }) => resource.memoryUsage > 0 && state === 'active'),
    );
    const [{ shards, covered, throughput, resource }] = nodes;
    assert.deepEqual(missing, []);
    assert.deepEqual(cluster.throughput, throughput);
    assert.deepEqual(
      shards.map((shard) => [published(shard, covered), shard.resource.connectionCount]),
      [
        [0, 0],
        [300, 1],
        [0, 1],
        [0, 0],
      ],
    );
    const size = throughput.bytesPerSecond / throughput.messagesPerSecond;
    assert.ok(size > 1030 && size < 1100, `${size} bytes a message`);
    assert.ok(throughput.peakThroughput > throughput.messagesPerSecond && throughput.peakThroughput <= 300);
    assert.ok(throughput.peakBytesPerSecond > 1000 * throughput.peakThroughput);
    assert.ok(resource.networkUtilization > 1.9 * throughput.bytesPerSecond);
    assert.ok(resource.cpuUtilization > shards[1].resource.cpuUtilization);
    assert.ok(resource.memoryUsage > total(shards.map((shard) => shard.resource.memoryUsage)));
    assert.deepEqual(
      shards.map(({ latency }) => latency.samples > 0),
      [false, false, true, false],
    );
    assert.equal(cluster.reliability.successRate, 1);
  });

  it('forget traffic that has left a small window', async () => {
    const { cluster } = await statsWhen(
      node,
      '1s',
      ({ cluster }) => cluster.throughput.peakThroughput === 0 && cluster.latency.samples === 0,
    );
    assert.equal(cluster.latency.p50, null);
    assert.ok((await get<Stats>(node, '/v1/stats?window=1h')).cluster.throughput.peakThroughput > 0);
  });

  it('weigh one dead letter against the good messages, live or assured', async () => {
    const worker = await join(node.url, 'worker');
    worker.on('error', () => {});
    await worker.subscribe('job', (message) => assert.notEqual(message.json(), 0), { group: 'crew' });
    for (let i = 0; i < 50; i++) worker.publish('job', i);
    await Promise.all(Array.from({ length: 50 }, (_, i) => worker.publish('job', 50 + i, { assured: true })));
    // The window also has the 300 messages of the first test. One of 101 deliveries is a retry.
    const expected = {
      successRate: 399 / 400,
      errorRate: 1 / 400,
      retryRate: 0.009901,
      errors: 1,
      deadLetters: 1,
      restarts: 0,
    };
    await statsWhen(node, '1h', ({ cluster }) => isDeepStrictEqual(cluster.reliability, expected));
  });

  it('count each refused message once, whichever way it came', async () => {
    const agent = await join(node.url, 'asker');
    const json = await JsonClient.open(node.url);
    await json.ask({ op: 'hello', agentId: 'json' }, 'welcome');
    const refused = { method: 'POST', body: 'x' };
    assert.equal((await call(node, '/v1/publish/a?priority=never', refused)).status, 400);
    await json.ask({ op: 'publish', topic: 'a..b', data: 1 }, 'error');
    await assert.rejects(agent.request('nobody', 1), { code: 'UNKNOWN_AGENT' });
    // A wrong path is no refused message.
    assert.equal((await call(node, '/v1/nothing', refused)).status, 404);
    await statsWhen(node, '1h', ({ cluster }) => cluster.reliability.errors >= 4);
    await statsWhen(node, '1s', ({ cluster }) => cluster.reliability.errors === 0);
    assert.equal((await get<Stats>(node, '/v1/stats?window=1h')).cluster.reliability.errors, 4);
  });

  it('add the ways from the publisher and to the subscriber to the latency', async () => {
    const proxy = await delayProxy(node.address.port, DELAY);
    proxies.push(proxy);
    await subscribed(await join(`ws://${proxy.address}`, nameOn(3, 'far-reader', 4)), 'far');
    const writer = await join(`ws://${proxy.address}`, nameOn(0, 'far-writer', 4));
    const isFar = ({ cluster }: Stats): boolean => (cluster.latency.p50 ?? 0) > 1.8 * DELAY;
    const { nodes } = await statsWhen(node, '1s', isFar, () => writer.publish('far', 1));
    assert.deepEqual(nodes[0].shards[3].latency, nodes[0].latency);
  });

  it('count the wait in a mailbox as latency, but not as live latency', async () => {
    const worker = await join(node.url, 'slow-worker');
    await worker.subscribe('chore', () => setTimeout(DELAY), { group: 'slow', prefetch: 1 });
    await Promise.all(Array.from({ length: 6 }, (_, i) => worker.publish('chore', i, { assured: true })));
    await statsWhen(node, '20s', ({ nodes: [{ shards }] }) =>
      shards.some(({ latency }) => (latency.p99 ?? 0) > 4 * DELAY),
    );
    const chore = () => worker.publish('chore', 0, { assured: true });
    const hasOnlyWaits = ({ cluster }: Stats): boolean =>
      cluster.latency.samples > 0 && cluster.liveLatency.samples === 0;
    assert.equal((await statsWhen(node, '1s', hasOnlyWaits, chore)).cluster.liveLatency.p99, null);
  });

  it('count a delayed message as backlog only once it is due', async () => {
    const agent = await join(node.url, 'absent');
    await (await agent.subscribe('letter', () => {}, { group: 'post' })).everywhere();
    await agent.close();
    const writer = await join(node.url, 'writer');
    const { backlog } = (await statsWhen(node, '1s', ({ cluster }) => cluster.latency.samples === 0)).cluster
      .stored!;
    for (const delay of [3_600_000, 1500]) await writer.publish('letter', '', { assured: true, delay });
    await statsWhen(node, '1s', ({ cluster }) => cluster.stored?.backlog === backlog + 1);
  });

  it('do not count the time for which a busy agent leaves a ping unanswered', async () => {
    const busyFor = 2000;
    const socket = new WebSocket(node.url, { autoPong: false });
    const send = (operation: object): void => socket.send(JSON.stringify(operation));
    const publish = (): void => send({ op: 'publish', topic: 'result', data: 1 });
    try {
      await once(socket, 'open');
      send({ op: 'hello', agentId: 'busy' });
      send({ op: 'subscribe', pattern: 'result' });
      const pinged = once(socket, 'ping');
      publish();
      const [stamp] = await pinged;
      await setTimeout(busyFor);
      socket.pong(stamp);
      await statsWhen(node, '1s', ({ cluster }) => cluster.latency.samples === 0);
      await statsWhen(node, '1s', ({ cluster }) => (cluster.latency.p50 ?? busyFor) < busyFor / 2, publish);
    } finally {
      socket.terminate();
    }
  });

  it('refuse a window that is no duration or out of range', async () => {
    for (const query of [
      '?window=soon',
      '?window=0',
      '?window=2h',
      '?span=1m',
      '/history?window=25h',
      '/history?window=5s',
    ]) {
      const response = await call(node, `/v1/stats${query}`);
      assert.deepEqual(
        [response.status, ((await response.json()) as { code: string }).code],
        [400, 'BAD_OPTION'],
      );
    }
  });

  it('show a stuck shard, and its restart', async () => {
    const pid = pidOf(node, 3);
    // The primary hands new connections to any shard, so some requests wait for the stuck one.
    const stateOf = (): Promise<string | null> =>
      call(node, '/v1/stats', { signal: AbortSignal.timeout(1000) })
        .then(async (response) => ((await response.json()) as Stats).nodes[0].shards[3].state)
        .catch(() => null);
    process.kill(pid, 'SIGSTOP');
    try {
      await until('an unresponsive shard', async () => (await stateOf()) === 'unresponsive');
    } finally {
      process.kill(pid, 'SIGKILL');
    }
    await until('a new shard', async () => (await stateOf()) === 'active');
    const { nodes } = await statsWhen(node, '1h', ({ cluster }) => cluster.reliability.restarts > 0);
    assert.deepEqual(
      nodes[0].shards.map(({ reliability }) => reliability.restarts),
      [0, 0, 0, 1],
    );
  });

  it('keep their history over a restart', async () => {
    await node.stop();
    node = await startBroker({ shards: 4, minShards: 1, dataDir });
    const { at, series, missing } = await get<StatsHistory>(node, '/v1/stats/history');
    assert.equal(at.length, 1440);
    for (const column of Object.values(series)) assert.equal(column.length, 1440);
    assert.deepEqual([series.nodes[0], missing], [null, []]);
    assert.deepEqual([series.deadLetters, series.restarts].map(total), [1, 1]);
    assert.ok(total(series.errors) >= 4);
    assert.ok(total(series.unresponsive) > 0 && total(series.messagesPerSecond) > 0);
    for (const column of [series.p99, series.liveP99]) assert.ok(total(column) > 0);
    assert.ok(statSync(joinPath(dataDir, 'figures')).size <= 1440 * 1024);
  });
});

describe('the figures of a node with sleeping shards', () => {
  let node: RunningNode;

  before(async () => {
    const dataDir = tempDir('stats');
    writeFileSync(joinPath(dataDir, 'figures'), Buffer.alloc(2_000_001, 'damaged'));
    node = await startBroker({ shards: 4, minShards: 2, dataDir }, { cores: 2 });
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it('cover messages between shards, and list the shards that sleep', async () => {
    await subscribed(await join(node.url, nameOn(0, 'reader')), 'count');
    await publishNumbers(await join(node.url, nameOn(1, 'writer')), 'count', 50);
    const { nodes } = await statsWhen(
      node,
      '1h',
      ({ nodes: [one] }) => published(one, one.covered) === 50 && one.latency.samples > 0,
    );
    const { state, resource } = nodes[0].shards[3];
    assert.deepEqual([state, resource.memoryUsage], ['sleeping', 0]);
  });

  it('begin a new history if its file is damaged', async () => {
    const { series } = await get<StatsHistory>(node, '/v1/stats/history');
    assert.equal(total(series.nodes.slice(0, -10)), 0);
    assert.ok(total(series.messagesPerSecond) > 0);
  });
});

describe('the figures of a cluster', () => {
  const runs: Run[] = [];
  let proxies: DelayProxy[];
  let a: Member;
  let b: Member;

  before(async () => {
    const dir = tempDir('stats');
    const ports = [await freePort(), await freePort()];
    proxies = await Promise.all(ports.map((port) => delayProxy(port, DELAY)));
    const flags = (i: number) => [
      '--shards=1',
      '--replicas=2',
      '--max-attempts=1',
      `--data-dir=${i}`,
      `--mesh-port=${ports[i]}`,
      `--mesh-announce=${proxies[i].address}`,
    ];
    a = new Member(dir, runs, 'node-a', ...flags(0));
    b = new Member(dir, runs, 'node-b', ...flags(1), '--join', proxies[0].address);
    await Promise.all([a.start(), b.start()]);
    await untilComplete([a, b]);
  });
  afterEach(closeAgents);
  after(async () => {
    await endAll(runs);
    for (const proxy of proxies) proxy.close();
  });

  it('add the link to the latency, and merge the percentiles of the nodes', async () => {
    await subscribed(await join(a.url, 'near-reader'), 'near');
    await subscribed(await join(b.url, 'far-reader'), 'far');
    const writer = await join(a.url, 'writer');
    const { cluster, nodes, missing } = await statsWhen(
      b,
      '1h',
      ({ nodes }) => nodes.length === 2 && nodes.every(({ latency }) => latency.samples > 10),
      () => {
        for (let i = 0; i < 3; i++) writer.publish('near', i);
        writer.publish('far', 0);
      },
    );
    assert.deepEqual([nodes.map(({ node }) => node), missing], [['node-b', 'node-a'], []]);
    assert.ok(nodes[0].latency.p50! > 0.9 * DELAY, JSON.stringify(nodes[0].latency));
    // An average of the two nodes' percentiles would be about half of this.
    assert.ok(cluster.latency.p99! > 0.9 * DELAY);
    assert.deepEqual(cluster.liveLatency, cluster.latency);
    assert.equal(cluster.latency.samples, nodes[0].latency.samples + nodes[1].latency.samples);
    assert.equal(cluster.throughput.messagesPerSecond, nodes[1].throughput.messagesPerSecond);
  });

  it('count a job once, although two nodes store it', async () => {
    const worker = await join(a.url, 'worker');
    worker.on('error', () => {});
    await worker.subscribe('job', (message) => assert.notEqual(message.json(), 0), { group: 'crew' });
    await Promise.all(Array.from({ length: 100 }, (_, i) => worker.publish('job', i, { assured: true })));
    await statsWhen(a, '1h', ({ cluster, nodes: [own] }) => {
      const { deadLetters, errors, errorRate } = cluster.reliability;
      // The errors may include messages that an earlier test's readers left behind.
      return deadLetters === 1 && Math.round(errors / errorRate) === published(own, own.covered);
    });
  });

  it('count the backlog and the dead letters once, although two nodes store each job', async () => {
    const writer = await join(a.url, 'writer');
    for (let i = 0; i < 7; i++) await writer.publish('job', i, { assured: true });
    await statsWhen(b, '1s', ({ cluster }) =>
      isDeepStrictEqual(cluster.stored, { backlog: 7, deadLetters: 1 }),
    );
  });

  it('have a history of the cluster, and one of each node', async () => {
    const [all, own, other] = await Promise.all(
      ['', 'node-b', 'node-a'].map((name) =>
        get<StatsHistory>(b, `/v1/stats/history?window=90m&node=${name}`),
      ),
    );
    assert.deepEqual([all.nodes, own.nodes, other.nodes], [['node-b', 'node-a'], ['node-b'], ['node-a']]);
    assert.ok(all.series.nodes.includes(2));
    assert.equal(total(own.series.messagesPerSecond), 0);
    for (const { series } of [all, other]) assert.ok(total(series.messagesPerSecond) > 0);
    assert.ok(all.series.liveP99.some((p99) => p99 !== null && p99 > 0.9 * DELAY));
  });

  it('name a node that is down as missing', async () => {
    await a.kill();
    await until('a lost node', async () => (await b.stateOf('node-a')) !== 'alive');
    for (const path of ['/v1/stats', '/v1/stats/history']) {
      const { nodes, missing } = await get<Stats | StatsHistory>(b, path);
      assert.deepEqual([nodes.length, missing], [1, ['node-a']]);
    }
  });

  it('name a dead node as missing in every other route, and count none of its agents', async () => {
    await until('a dead node', async () => (await b.stateOf('node-a')) === 'dead');
    for (const path of ['activity', 'agents?slow=true', 'route/news', 'mailboxes', 'dead-letters'])
      assert.deepEqual((await get<Stats>(b, `/v1/${path}`)).missing, ['node-a'], path);
    const command = new Command(['cluster'], b.url);
    assert.equal(await command.exit(), 0);
    assert.match(command.out, /^node-a +dead +\S+ \S+ +(-|[\d.]+ m?s) +- /m);
    // With the loss declared and a third node, this node has the mailbox, be it the original or the copy.
    const third = ['--shards=1', '--replicas=2', '--data-dir=c', '--mesh-port=0', `--join=${b.address}`];
    await new Member(tempDir('third'), runs, 'node-c', ...third).start();
    assert.equal(await new Command(['cluster', 'declare-lost', 'node-a', '--yes'], b.url).exit(), 0);
    await statsWhen(b, '1s', ({ cluster }) => cluster.stored?.backlog === 7);
  });
});

describe('the figures after a node has stopped', function () {
  this.timeout(120_000);
  const runs: Run[] = [];

  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('name it as missing only if its disk has mailboxes or dead letters', async () => {
    const dir = tempDir('stopped');
    const flags = ['--shards=1', '--mesh-port=0', '--replicas=1'];
    const stays = new Member(dir, runs, 'stays', ...flags, '--data-dir=stays');
    await stays.start();
    flags.push(`--join=${stays.address}`);
    const full = new Member(dir, runs, 'full', ...flags, '--data-dir=full');
    await full.start();
    await untilComplete([stays, full]);
    const worker = await join(stays.url, 'worker');
    const hasMailbox = async (): Promise<boolean> =>
      (await get<MailboxPage>(stays, '/v1/mailboxes')).mailboxes.some(({ node }) => node === 'full');
    for (let i = 0; !(await hasMailbox()); i++)
      await worker.subscribe('job', () => {}, { group: `crew-${i}` });
    await worker.close();
    const empty = new Member(dir, runs, 'empty', ...flags, '--data-dir=empty');
    const diskless = new Member(dir, runs, 'diskless', ...flags);
    await Promise.all([empty.start(), diskless.start()]);
    await untilComplete([stays, full, empty, diskless]);

    for (const [name, member] of Object.entries({ empty, diskless, full })) {
      member.run!.child.kill('SIGTERM');
      await until(`the farewell of ${name}`, async () => (await stays.stateOf(name)) === 'left');
    }
    await statsWhen(stays, '1s', ({ missing }) => missing.join() === 'full');
  });
});
