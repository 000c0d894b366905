/** Several programs publish last values on the same topics, each in its own way, and through another shard. */
import assert from 'node:assert/strict';
import type { Priority } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, metric, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
import { RawAgent } from '../integration/broker/raw-agent.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const SLOTS = [0, 1, 2, 3];
const TOPICS = ['door.front', 'door.back', 'door.cellar'];
const PRIORITIES: readonly Priority[] = ['critical', 'high', 'normal', 'low', 'background'];

type Publish = (topic: string, value: string, priority: Priority) => Promise<void>;

describe('last values that several programs publish', () => {
  let node: RunningNode;
  /** By shard, the messages that an agent there has heard, as "topic value". */
  let heard: string[][];
  before(async () => {
    node = await startBroker({ shards: SHARDS });
    for (const topic of TOPICS) await byHttp(topic, 'first', 'normal');
  });
  after(() => node.stop());
  beforeEach(async () => {
    heard = await Promise.all(
      SLOTS.map(async (slot) => {
        const list: string[] = [];
        const agent = await join(node.url, nameOn(slot, 'reader', SHARDS));
        agent.on('gap', ({ missed, reason }) => list.push(`gap of ${missed}: ${reason}`));
        await agent.subscribe('door.*', (message) => list.push(`${message.topic} ${message.text()}`));
        await until('the values from before the test', () => list.length >= TOPICS.length);
        list.length = 0;
        return list;
      }),
    );
  });
  afterEach(async () => {
    await closeSockets();
    await closeAgents();
  });

  /** The values that a new subscriber gets. */
  async function kept(): Promise<string[]> {
    const values: string[] = [];
    const agent = await join(node.url);
    await agent.subscribe('door.*', (message) => values.push(`${message.topic} ${message.text()}`));
    await until('all values', () => values.length === TOPICS.length);
    return values.sort();
  }

  /** A connection for each message, as scripts do. Each may reach another shard. */
  const byHttp: Publish = async (topic, value, priority) => {
    const { host, port } = node.address;
    const url = `http://${host}:${port}/v1/publish/${topic}?retain=true&priority=${priority}`;
    const headers = { connection: 'close', 'content-type': 'text/plain' };
    const { status } = await fetch(url, { method: 'POST', body: value, headers });
    assert.equal(status, 202);
  };

  async function byJson(slot: number): Promise<Publish> {
    const agent = await JsonClient.join(node.url, { agentId: nameOn(slot, 'json', SHARDS) });
    let ref = 0;
    return async (topic, data, priority) => {
      await agent.ask({ op: 'publish', topic, data, priority, retain: true, ref: ++ref }, 'ack');
    };
  }

  /** A live message has no ack. It was published when its own publisher hears it. */
  async function bySdk(slot: number): Promise<Publish> {
    const agent = await join(node.url, nameOn(slot, 'sdk', SHARDS));
    let own = '';
    await agent.subscribe('door.*', (message) => {
      if (message.from === agent.agentId) own = message.text();
    });
    return async (topic, value, priority) => {
      agent.publish(topic, value, { retain: true, priority });
      await until('its echo', () => own === value);
    };
  }

  it('reach agents on all shards in the order in which they were published, and none is missed', async () => {
    const ways = [byHttp, await byJson(0), await bySdk(1), byHttp, await byJson(2), await bySdk(3)];
    const sent: string[] = [];
    for (let i = 0; i < 1200; i++) {
      // Neighbours differ in the way, the topic and the priority, and all combinations come.
      const topic = TOPICS[Math.floor(i / 7) % TOPICS.length];
      const priority = PRIORITIES[(i * 3) % PRIORITIES.length];
      sent.push(`${topic} ${i}`);
      await ways[(i * 5 + Math.floor(i / 6)) % ways.length](topic, String(i), priority);
    }
    await until('all of them', () => heard.every((list) => list.length >= sent.length));
    const last = TOPICS.map((topic) => sent.findLast((one) => one.startsWith(topic))!).sort();
    assert.deepEqual(await kept(), last);
    for (const list of heard)
      for (const topic of TOPICS) {
        const isOfTopic = (one: string): boolean => !one.startsWith('door') || one.startsWith(topic);
        assert.deepEqual(list.filter(isOfTopic), sent.filter(isOfTopic));
      }
  });

  it('reach all agents in one order when they are published at the same time', async () => {
    const each = 500;
    const givers = await Promise.all(SLOTS.map((slot) => join(node.url, nameOn(slot, 'giver', SHARDS))));
    await Promise.all(
      givers.map(async (agent, giver) => {
        for (let i = 0; i < each; i++) {
          const priority = PRIORITIES[(i + giver) % PRIORITIES.length];
          if (!agent.publish(TOPICS[i % 3], `${giver}-${i}`, { retain: true, priority }))
            await agent.drained();
          if (i % 10 === 0) await new Promise(setImmediate);
        }
      }),
    );
    const all = each * givers.length;
    await until(
      () => heard.map((list) => list.length).join(),
      () => heard.every((list) => list.length >= all),
    );
    const ofTopic = (list: string[], topic: string): string[] =>
      list.filter((one) => !one.startsWith('door') || one.startsWith(topic));
    for (const list of heard) {
      assert.equal(list.length, all);
      for (const topic of TOPICS) assert.deepEqual(ofTopic(list, topic), ofTopic(heard[0], topic));
    }
    const last = TOPICS.map((topic) => ofTopic(heard[0], topic).at(-1)!).sort();
    assert.deepEqual(await kept(), last);
    assert.equal(await metric(node, 'flowbus_dropped_total', 'root="door"'), 0);
  });

  it('stay ahead of an urgent value from a JSON client while a slow subscriber holds their topic', async () => {
    const stuck = await RawAgent.join(node.url, {
      agentId: nameOn(2, 'stuck', SHARDS),
      subscriptions: ['door.*'],
    });
    stuck.socket.pause();
    const client = await JsonClient.join(node.url, { agentId: nameOn(1, 'json', SHARDS) });
    const isHeld = async (): Promise<boolean> => {
      await client.ask({ op: 'ping', ref: 1_000_000 + sent }, 'pong');
      return client.all('ack').length < sent;
    };
    let sent = 0;
    const publish = (priority: Priority): void =>
      client.send({
        op: 'publish',
        topic: 'door.front',
        data: `${++sent}`.padEnd(50_000),
        retain: true,
        priority,
        ref: sent,
      });
    while (!(await isHeld())) for (let i = 0; i < 20; i++) publish('normal');
    publish('critical');
    await until('all of them', () => heard.every((list) => list.length >= sent));
    for (const list of heard)
      assert.deepEqual(
        list.map((one) => Number(one.slice('door.front'.length))),
        Array.from({ length: sent }, (_, i) => i + 1),
      );
  });

  it('follow the answer to the subscribe of a JSON client, however many they are', async () => {
    const agent = await join(node.url);
    for (let i = 0; i < 1000; i++) agent.publish(`lamp.${i}`, 'on', { retain: true });
    await agent.drain();
    const client = await JsonClient.joinAs(node.url, 'script');
    await client.ask({ op: 'subscribe', patterns: ['lamp.*'] });
    await until('all values', () => client.messages.length === 1000);
    client.end();
    assert.equal(client.received[1].op, 'ack');
  });
});

describe('last values that wait behind a backlog of their shard', () => {
  const BACKLOG = 8000;
  const WAITING = Array.from({ length: 50 }, (_, i) => String(i));
  const writerId = nameOn(0, 'writer', SHARDS);
  let node: RunningNode;
  /** The writer's values, as an agent on another shard has heard them. */
  let heard: string[];

  beforeEach(async () => {
    node = await startBroker({ shards: SHARDS });
    const writer = await join(node.url, { agentId: writerId, reconnect: false });
    writer.on('disconnect', () => {}).on('error', () => {});
    const [near, busy, far] = await Promise.all(
      [0, 1, 2].map((slot) => join(node.url, nameOn(slot, 'other', SHARDS))),
    );
    heard = [];
    await near.subscribe('gate', () => {});
    await far.subscribe('gate', (message) => heard.push(message.text()));
    let bells = 0;
    await far.subscribe('bell', () => bells++);
    process.kill(pidOf(node, 0), 'SIGSTOP');
    try {
      for (let i = 0; i < BACKLOG; i++) busy.publish('gate', 'old', { retain: true });
      await until('the backlog', () => heard.length === BACKLOG);
      heard = [];
      // This message shares a batch with the values, and shows when the shard has read them.
      writer.publish('bell', '');
      for (const value of WAITING) writer.publish('gate', value, { retain: true });
      await far.agents({ limit: 1 });
    } finally {
      process.kill(pidOf(node, 0), 'SIGCONT');
    }
    await until('the batch', () => bells === 1);
  });
  afterEach(async () => {
    await closeAgents();
    await node.stop();
  });

  it('leave before a new connection replaces their publisher', async () => {
    (await join(node.url, writerId)).publish('gate', 'new', { retain: true });
    await until('the new value', () => heard.includes('new'));
    assert.deepEqual(heard, [...WAITING, 'new']);
  });

  it('leave before the node stops', async () => {
    await node.stop();
    await until('all values', () => heard.length === WAITING.length);
    assert.deepEqual(heard, WAITING);
  });
});
