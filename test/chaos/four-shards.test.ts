/** Agents on all four shards hear each other, in any order of joining and after restarts. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, isLive, join, metric, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const SLOTS = [0, 1, 2, 3];

describe('on four shards', () => {
  let node: RunningNode;
  const errors: string[] = [];

  before(async () => {
    node = await startBroker({ shards: SHARDS });
  });
  after(() => node.stop());
  afterEach(async () => {
    closeSockets();
    await closeAgents();
    assert.deepEqual(errors.splice(0), []);
  });

  async function joinOn(slot: number, name: string): Promise<Agent> {
    const agent = await join(node.url, nameOn(slot, name, SHARDS));
    agent.on('error', (error) => errors.push(`${agent.agentId}: ${error.code}`));
    return agent;
  }

  /** Each agent publishes several times, so that the topic gets an id. */
  function publishRounds(agents: readonly Agent[], topic: string): string[] {
    const published: string[] = [];
    for (let round = 0; round < 5; round++) {
      for (const { agentId } of agents) published.push(`${agentId} ${round}`);
      for (const agent of agents) agent.publish(topic, `${agent.agentId} ${round}`);
    }
    return published.sort();
  }

  async function hears(agent: Agent, pattern: string): Promise<string[]> {
    const heard: string[] = [];
    await agent.subscribe(pattern, (message) => {
      assert.ok(message.text().startsWith(`${message.from} `), `${message.from} sent "${message.text()}"`);
      heard.push(message.text());
    });
    return heard;
  }

  for (const [where, slot] of [
    ['the same shard', 1],
    ['another shard', 2],
  ] as const)
    it(`a JSON client loses nothing if it closes, and at once says hello on ${where}`, async () => {
      const COUNT = 2000;
      const heard: unknown[] = [];
      await (await joinOn(1, 'reader')).subscribe('report', (message) => heard.push(message.json()));
      const agentId = nameOn(1, `script${slot}`, SHARDS);
      const first = await JsonClient.joinAs(node.url, agentId);
      const second = await JsonClient.open(node.url, nameOn(slot, 'any', SHARDS));
      // The shard finds the whole burst in its socket.
      process.kill(pidOf(node, 1), 'SIGSTOP');
      for (let data = 0; data < COUNT; data++) first.send({ op: 'publish', topic: 'report', data });
      first.socket.close();
      const welcome = second.ask({ op: 'hello', agentId }, 'welcome');
      process.kill(pidOf(node, 1), 'SIGCONT');
      assert.equal((await welcome).shard, slot);
      second.send({ op: 'publish', topic: 'report', data: COUNT });
      await until('the last message', () => heard.includes(COUNT));
      assert.deepEqual(heard, [...Array(COUNT + 1).keys()]);
    });

  it('a burst of broadcasts reaches 100 subscribers whole and in order', async () => {
    const agents = await Promise.all(
      Array.from({ length: 100 }, (_, i) => joinOn(i % SHARDS, `listener${i}`)),
    );
    const texts = Array.from({ length: 30 }, (_, i) => `${i};`.repeat(i % 3 === 0 ? 1 : 20_000));
    const counts = agents.map(() => 0);
    for (const [i, agent] of agents.entries())
      await agent.subscribe('all', (message) => {
        if (message.text() !== texts[counts[i]++]) errors.push(`${agent.agentId}: message ${counts[i]}`);
      });
    const publisher = await joinOn(0, 'speaker');
    for (const [i, text] of texts.entries())
      if (!publisher.publish('all', text, i % 5 === 0 ? { ttl: 60_000 } : {})) await publisher.drained();
    await until('all messages', () => counts.every((count) => count === texts.length));
  });

  it('a late subscriber hears all publishers', async () => {
    const agents: Agent[] = [];
    const heard: string[][] = [];
    for (const slot of SLOTS) {
      agents.push(await joinOn(slot, 'member'));
      heard.push(await hears(agents[slot], 'chat.room'));
      for (const list of heard) list.length = 0;
      const published = publishRounds(agents, 'chat.room');
      await until('all published messages', () => heard.every((list) => list.length >= published.length));
      for (const list of heard) assert.deepEqual([...list].sort(), published);
    }
  });

  it('agents hear each other after shards restart, and their topic ids stay valid', async () => {
    const stay = [await joinOn(0, 'stays'), await joinOn(1, 'stays')];
    const heard = [await hears(stay[0], 'news.**'), await hears(stay[1], 'news.**')];
    for (let restart = 0; restart < 3; restart++) {
      const slot = restart === 1 ? 3 : 2;
      const newcomer = await joinOn(slot, `newcomer-${restart}`);
      const newcomerHeard = await hears(newcomer, 'news.*');
      for (const list of heard) list.length = 0;
      const published = publishRounds([...stay, newcomer], 'news.today');
      const lists = [...heard, newcomerHeard];
      await until('all published messages', () => lists.every((list) => list.length >= published.length));
      for (const list of lists) assert.deepEqual([...list].sort(), published);
      await newcomer.close();
      const pid = pidOf(node, slot);
      process.kill(pid, 'SIGKILL');
      await until('the next process', () => isLive(node, slot) && pidOf(node, slot) !== pid);
    }
    assert.equal(await metric(node, 'flowbus_dropped_total', 'root="news"', 'reason="invalid"'), 0);
  });
});

describe('a shard that has no ids left for topics', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ shards: SHARDS, maxTopics: 1024, history: ['kept.*'] });
  });
  afterEach(closeAgents);
  after(() => node.stop());

  it('gives agents history and live messages, each message once', async () => {
    const filler = await join(node.url, nameOn(3, 'filler', SHARDS));
    const topics = () => metric(node, 'flowbus_topics');
    for (let number = 0; (await topics()) < 512; number++)
      for (let i = 0; i < 200; i++)
        if (!filler.publish(`filler.${50 * number + (i % 50)}`, '')) await filler.drained();

    const publisher = await join(node.url, nameOn(0, 'publisher', SHARDS));
    let published = 0;
    const timer = setInterval(() => {
      for (let i = 0; i < 5; i++) publisher.publish('kept.x', ++published);
    }, 1);
    const heard: number[][] = [];
    try {
      await until('a past', () => published > 500);
      for (let i = 0; i < 5; i++) {
        const agent = await join(node.url, nameOn(3, `late-${i}`, SHARDS));
        const numbers: number[] = [];
        heard.push(numbers);
        await agent.subscribe('kept.x', (message) => numbers.push(message.json() as number), {
          replay: 100_000,
        });
        const before = published;
        await until('live messages', () => published > before + 200);
      }
    } finally {
      clearInterval(timer);
    }
    await until('the last message', () => heard.every((numbers) => numbers.at(-1) === published));
    const all = Array.from({ length: published }, (_, i) => i + 1);
    for (const numbers of heard) assert.deepEqual(numbers, all);
  });
});
