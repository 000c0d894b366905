import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type IncomingMessage, request } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Agent } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import type { RunningNode, StartOptions } from '../../shards/primary/processes/primary.js';
import { closeAgents, isLive, nameOn, pidOf } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { Arrivals, counted, range } from '../integration/security/arrivals.js';
import {
  ADMIN,
  ChangingFile,
  call,
  joinWith,
  jsonWith,
  outcomeOf,
  startSecured,
  tokenFor,
  wakeAll,
} from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const ALL = { publish: ['**'], subscribe: ['**'] };
const LIMITS = {
  agents: { 'rate-*': { messages: '200/s' }, 'slow-*': { messages: '10/s' } },
  types: { pair: { connections: 2 }, crawler: { bytes: '100B/s' } },
};

/** Resolves when the broker has read the agent's publishes. A query passes those that wait for the rate. */
async function handedIn(agent: Agent): Promise<void> {
  await until('an empty send buffer', () => agent.counts.waitingBytes === 0);
  await agent.agents({ id: agent.agentId });
}

describe('limits under faults', () => {
  let node: RunningNode;

  const start = async (config: Partial<BrokerConfig> = {}, options?: StartOptions): Promise<void> => {
    node = await startSecured({ rightsFile: new ChangingFile({ limits: LIMITS }).path, ...config }, options);
  };
  const watch = async (name = 'watcher'): Promise<Arrivals> =>
    Arrivals.of(await joinWith(node, nameOn(3, name, 4)), 'news');

  afterEach(async () => {
    await closeAgents();
    await node.stop();
  });

  it('frees the places of a killed shard, and keeps its buckets empty', async () => {
    await start();
    const join = async (slot: number, type: string, name = type): Promise<Agent> => {
      const agent = await joinWith(node, nameOn(slot, name, 4), { ...ALL, type }, { reconnect: false });
      agent.on('disconnect', () => {});
      return agent;
    };
    const arrivals = await watch();
    await join(0, 'pair');
    await join(1, 'pair');
    assert.equal(await outcomeOf(join(2, 'pair')), 'LIMIT_REACHED');
    (await join(1, 'crawler')).publish('news', { n: 0, padding: 'x'.repeat(60_000) });
    await arrivals.reach(1);

    const killed = pidOf(node, 1);
    process.kill(killed, 'SIGKILL');
    await until('the new shard', () => isLive(node, 1) && pidOf(node, 1) !== killed);
    await join(1, 'pair', 'another');
    assert.equal(await outcomeOf(join(2, 'pair')), 'LIMIT_REACHED');
    (await join(1, 'crawler')).publish('news', { n: 1 });
    await until('the wait', async () => (await counted(node, 'publishes_delayed_total')) === 1);
    assert.deepEqual(arrivals.numbers, [0]);
  });

  it('keeps the rate, the order and the counts of agents that are handed over', async () => {
    await start({ minShards: 1 }, { cores: 4 });
    const arrivals = await watch();
    const pair = (slot: number): Promise<Agent> =>
      joinWith(node, nameOn(slot, 'rate', 4), { ...ALL, type: 'pair' });
    const [agent] = [await pair(1), await pair(2)];
    for (const n of range(600)) agent.publish('news', { n });
    await wakeAll(node);
    await until('the handover', async () =>
      (await agent.agents()).some(({ agentId, shard }) => agentId === agent.agentId && shard === 1),
    );
    assert.equal(await outcomeOf(pair(3)), 'LIMIT_REACHED');
    await arrivals.reach(600);
    const afterwards = await watch('second');
    for (let n = 600; n < 1000; n++) agent.publish('news', { n });
    await agent.drain();
    await agent.close();
    await afterwards.keepRate(400, 200);
    await arrivals.reach(1000);
    assert.deepEqual(arrivals.numbers, range(1000));
    await until('a free place', async () => (await outcomeOf(pair(3))) === 'ok');
  });

  it('delivers waiting messages once across a resume, and reports none as lost', async () => {
    await start();
    const proxy = await TcpProxy.open(node.address.port);
    const arrivals = await watch();
    const agent = await joinWith(proxy, 'rate-resumed');
    const events: unknown[] = [];
    agent.on('error', ({ code }) => events.push(code));
    agent.on('reconnect', ({ resumed }) => events.push(resumed));
    for (const n of range(5)) agent.publish('news', { n });
    await arrivals.reach(5);
    for (let n = 5; n < 600; n++) agent.publish('news', { n });
    await arrivals.reach(220);
    proxy.cut();
    proxy.release();
    await until('the resume', () => events.length > 0);
    for (let n = 600; n < 650; n++) agent.publish('news', { n });
    await arrivals.keepRate(650, 200);
    assert.deepEqual(arrivals.numbers, range(650));
    assert.deepEqual(events, [true]);
    await agent.close();
    await proxy.close();
  });

  it('delivers all waiting messages when the node stops', async () => {
    await start();
    const arrivals = await watch();
    const agent = await joinWith(node, nameOn(0, 'slow', 4));
    const client = await jsonWith(node, nameOn(1, 'slow', 4));
    for (const n of range(500)) {
      agent.publish('news', { n });
      client.send({ op: 'publish', topic: 'news', data: { n: 500 + n } });
    }
    await handedIn(agent);
    await client.settle();
    assert.ok(arrivals.numbers.length < 500);
    await node.stop();
    await arrivals.reach(1000);
    assert.deepEqual(
      arrivals.numbers.toSorted((a, b) => a - b),
      range(1000),
    );
  });

  it('keeps the connection and the jobs of agents that publish far beyond their rate (alone)', async () => {
    await start({ dataDir: tempDir('limits'), heartbeatInterval: 250 });
    const arrivals = await watch();
    const client = await jsonWith(node, 'slow-json');
    await client.ask({ op: 'subscribe', group: 'workers', pattern: 'task', lease: 1000 }, 'consuming');
    await (await joinWith(node, 'boss')).publish('task', 'work', { assured: true });
    await client.next('message');
    const agent = await joinWith(node, 'slow-sdk');
    const events: string[] = [];
    agent.on('disconnect', ({ code }) => events.push(code));
    agent.on('error', () => {});
    for (const n of range(20_000)) {
      agent.publish('news', { n });
      client.send({ op: 'publish', topic: 'news', data: { n } });
    }
    // That takes three leases, and four times the silence that ends a connection.
    await arrivals.keepRate(82, 20);
    assert.deepEqual([events, client.closed, client.messages.length], [[], null, 1]);
    assert.equal(await counted(node, 'mailbox_redeliveries_total'), 0);
    assert.ok((await counted(node, 'publishes_delayed_total')) < 10_000);
    client.end();
  });
});

describe('messages that wait for a rate', () => {
  const SLOW = { ...ALL, rate: 2 };
  let node: RunningNode;
  let file: ChangingFile;

  const publishMany = async (name: string, topic: string): Promise<void> => {
    const agent = await joinWith(node, name, SLOW);
    for (const n of range(200)) agent.publish(topic, { n });
    await handedIn(agent);
    await agent.close();
  };

  before(async () => {
    file = new ChangingFile({});
    node = await startSecured({ rightsFile: file.path, dataDir: tempDir('limits') });
  });
  afterEach(closeAgents);
  after(() => node.stop());

  it('follow the rate of a renewed token', async () => {
    const arrivals = await Arrivals.of(await joinWith(node, 'watcher'), 'renewed');
    const client = await jsonWith(node, 'renewer', SLOW);
    const publish = (from: number, count: number): void => {
      for (const n of range(count)) client.send({ op: 'publish', topic: 'renewed', data: { n: from + n } });
    };
    publish(0, 200);
    await client.ask({ op: 'renew', token: await tokenFor('renewer', ALL) }, 'ack');
    await arrivals.reach(200);
    await client.ask({ op: 'renew', token: await tokenFor('renewer', { ...ALL, rate: 50 }) }, 'ack');
    const delayed = await counted(node, 'publishes_delayed_total');
    publish(200, 100);
    await arrivals.reach(300);
    assert.deepEqual(arrivals.numbers, range(300));
    assert.ok((await counted(node, 'publishes_delayed_total')) > delayed);
    await client.leave();
  });

  it('time out as assured messages only if the publisher has set a timeout', async () => {
    await (await joinWith(node, 'keeper')).subscribe('kept', () => {}, { group: 'keepers' });
    const agent = await joinWith(node, 'patient', { ...ALL, rate: 10 });
    // The last ones wait for more than the default timeout of 5 s.
    const outcomes = range(70).map((n) => outcomeOf(agent.publish('kept', { n }, { assured: true })));
    assert.equal(await outcomeOf(agent.publish('kept', {}, { assured: true, timeout: 100 })), 'TIMEOUT');
    assert.deepEqual(new Set(await Promise.all(outcomes)), new Set(['ok']));
  });

  it('reach their askers as replies, if the agent drains before it closes', async () => {
    const server = await joinWith(node, 'server', { ...ALL, rate: 10 });
    let asked = 0;
    server.on('message', () => String(++asked));
    const asker = await joinWith(node, 'asker');
    const outcomes = range(55).map(() => outcomeOf(asker.request('server', 'hello', { timeout: 60_000 })));
    await until('all requests', () => asked === 55);
    await assert.rejects(server.drain({ timeout: 1000 }), { message: /beyond the agent's rate/ });
    await server.drain();
    await server.close();
    assert.deepEqual(new Set(await Promise.all(outcomes)), new Set(['ok']));
  });

  it('keep drain() waiting after a resume too', async () => {
    const proxy = await TcpProxy.open(node.address.port);
    const agent = await joinWith(proxy, 'interrupted', { ...ALL, rate: 10 });
    for (const n of range(600)) agent.publish('news', { n });
    await handedIn(agent);
    const resumed = new Promise((resolve) => agent.once('reconnect', resolve));
    proxy.cut();
    proxy.release();
    await resumed;
    await assert.rejects(agent.drain({ timeout: 1000 }), { message: /beyond the agent's rate/ });
    await agent.close();
    await proxy.close();
  });

  it('are dropped when the token of their closed connection is revoked', async () => {
    const arrivals = await Arrivals.of(await joinWith(node, 'watcher'), 'revoked');
    await publishMany('leaked', 'revoked');
    assert.equal(
      (await call(node, await tokenFor('admin', ADMIN), 'POST /v1/revocations/leaked')).status,
      200,
    );
    await until(
      'the drop',
      async () =>
        (await counted(node, 'dropped_total', 'reason="forbidden"')) + arrivals.numbers.length === 200,
    );
    assert.ok(arrivals.numbers.length < 100);
  });

  it('are refused when the file takes the right from their closed connection', async () => {
    const watcher = await joinWith(node, 'watcher');
    const [denied, allowed] = [await Arrivals.of(watcher, 'denied'), await Arrivals.of(watcher, 'allowed')];
    const agent = await joinWith(node, 'demoted', { ...ALL, rate: 10 });
    for (const n of range(60)) agent.publish('denied', { n });
    agent.publish('allowed', { n: 0 });
    await handedIn(agent);
    await agent.close();
    file.write({ agents: { demoted: { publish: ['allowed'] } } });
    await allowed.reach(1);
    assert.ok(denied.numbers.length < 60);
  });

  it('keep their agent from connecting once eight of its connections have left some', async () => {
    for (const _ of range(8)) await publishMany('restless', 'news');
    await assert.rejects(joinWith(node, 'restless', SLOW), {
      code: 'RATE_LIMITED',
      message: /8 earlier connections of restless/,
    });
  });
});

describe('HTTP requests beyond a rate', () => {
  let node: RunningNode;

  before(async () => {
    node = await startSecured({ minShards: 4 });
  });
  after(() => node.stop());

  it('are accepted after the time in Retry-After, whichever shard they reach', async () => {
    const headers = { Authorization: `Bearer ${await tokenFor('poster', { ...ALL, rate: 1 })}` };
    const url = `${node.url.replace('ws', 'http')}/v1/publish/news`;
    const post = async (): Promise<IncomingMessage> => {
      // Like curl, each request has a connection of its own.
      const [answer] = await once(
        request(url, { method: 'POST', headers, agent: false }).end('hi'),
        'response',
      );
      return answer.resume();
    };
    for (const _ of range(2)) {
      let answer = await post();
      while (answer.statusCode === 202) answer = await post();
      assert.equal(answer.statusCode, 429);
      await sleep(1000 * Number(answer.headers['retry-after']));
      assert.equal((await post()).statusCode, 202);
    }
  });
});

describe('the limit of new connections by address', () => {
  let node: RunningNode;

  before(async () => {
    node = await startSecured({ connectRate: 5 });
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it('answers 429, counts each refusal, and leaves standing connections alone', async () => {
    const agent = await joinWith(node, 'early');
    const arrivals = await Arrivals.of(agent, 'news');
    const url = `${node.url.replace('ws', 'http')}/healthz`;
    const answers = await Promise.all(range(40).map(() => fetch(url)));
    const refused = answers.filter(({ status }) => status === 429);
    assert.ok(refused.length > 0 && refused.length < 40);
    assert.equal(refused[0].headers.get('retry-after'), '1');
    assert.deepEqual(await refused[0].json(), {
      code: 'RATE_LIMITED',
      message: '127.0.0.1 opens more than 5 connections a second (connectRate)',
    });
    agent.publish('news', { n: 0 });
    await arrivals.reach(1);
    const refusals = (): Promise<number> => counted(node, 'limit_refusals_total{limit="address"');
    // The requests for the metrics may be refused too.
    await until('the count', async () => (await refusals()) >= refused.length);
  });

  it('gives the reason to the SDK', async () => {
    const attempts = await Promise.allSettled(range(40).map((n) => joinWith(node, `hasty-${n}`)));
    const { code, message } = attempts.find((attempt) => attempt.status === 'rejected')!.reason;
    assert.equal(code, 'RATE_LIMITED');
    assert.match(message, /127.0.0.1 opens more than 5 connections a second/);
  });

  it('lets an agent with waitForBroker in once its address has room', async () => {
    await Promise.all(range(10).map((n) => joinWith(node, `patient-${n}`, ALL, { waitForBroker: 20_000 })));
  });
});
