/** A node with TLS and tokens uses as few shards as a plain one, and its connections move with their keys. */
import assert from 'node:assert/strict';
import { createSecureContext } from 'node:tls';
import type { Agent } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import { issueToken } from '../../lib/security/token.js';
import type { RunningNode, StartOptions } from '../../shards/primary/processes/primary.js';
import { closeAgents, isLive, join, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
import { ask, connectionsOf, handshake } from '../integration/broker/secure-node.js';
import { Authority } from '../support/certificates.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const SLOTS = [0, 1, 2, 3];
const authSecret = 'a secret that is long enough for a test';
const RIGHTS = {
  grant: {
    admin: true,
    groups: ['*'],
    publish: ['**'],
    subscribe: ['**'],
    send: { agents: ['*'], capabilities: ['*'] },
    capabilities: ['*'],
  },
};

describe('shards by need, with TLS and tokens (alone)', () => {
  let authority: Authority;
  let node: RunningNode;
  /** Events that no agent should see. */
  let troubles: string[];
  /** Each of these ends a load. */
  let stops: (() => Promise<void>)[];

  before(() => {
    authority = new Authority();
  });
  beforeEach(() => {
    troubles = [];
    stops = [];
  });
  afterEach(async () => {
    await Promise.allSettled(stops.map((stop) => stop()));
    await Promise.all([closeAgents(), closeSockets()]);
    await node.stop();
  });

  async function start(config: Partial<BrokerConfig> = {}, options: StartOptions = {}): Promise<void> {
    const secured = { authSecret, dataDir: tempDir('tls-moves'), ...authority.issue().files };
    node = await startBroker(
      { shards: SHARDS, minShards: 1, ...secured, ...config },
      { cores: SHARDS, ...options },
    );
  }

  /** An agent that belongs on `slot` once all shards are active. */
  async function joinFor(slot: number, name: string): Promise<Agent> {
    const agentId = nameOn(slot, name, SHARDS);
    const token = await issueToken(authSecret, agentId, RIGHTS);
    const agent = await join(node.url, { agentId, token, ca: authority.ca });
    for (const event of ['error', 'gap', 'disconnect'] as const)
      agent.on(event, (what: object) => troubles.push(`${agentId}: ${event} ${JSON.stringify(what)}`));
    return agent;
  }

  /** Repeats `step` until the returned function is called. */
  function repeat(step: (count: number) => Promise<unknown>): () => Promise<void> {
    let isOn = true;
    const loop = (async () => {
      for (let count = 0; isOn; count++) await step(count);
    })().catch((error) => void troubles.push(`${error}`));
    stops.push(() => {
      isOn = false;
      return loop;
    });
    return stops.at(-1)!;
  }

  /** Keeps the shards busy with JSON publishes. Half of these clients speak TLS 1.2. */
  async function beginLoad(): Promise<() => Promise<unknown>> {
    const publish = JSON.stringify({ op: 'publish', topic: 'load', data: Array(2000).fill({ a: 1 }) });
    const loads = await Promise.all(
      SLOTS.map(async (slot) => {
        const agentId = nameOn(slot, 'load', SHARDS);
        const hello = { agentId, token: await issueToken(authSecret, agentId, RIGHTS) };
        const tls = { ca: authority.ca, maxVersion: slot % 2 === 0 ? 'TLSv1.3' : 'TLSv1.2' } as const;
        const client = await JsonClient.join(node.url, hello, { tls });
        return repeat(() => {
          for (let i = 0; i < 50; i++) client.send(publish);
          return client.settle();
        });
      }),
    );
    return () => Promise.all(loads.map((stop) => stop()));
  }

  async function untilOn(slots: readonly number[], agents: readonly Agent[]): Promise<void> {
    const headers = { authorization: `Bearer ${await issueToken(authSecret, 'operator', RIGHTS)}` };
    await until(`agents on shards ${slots}`, async () => {
      const { records } = JSON.parse(
        (await ask(node, { ca: authority.ca, path: '/v1/agents', headers })).body,
      );
      const shardOf = ({ agentId }: Agent): number =>
        records.find((record: Agent) => record.agentId === agentId)?.shard;
      return `${agents.map(shardOf)}` === `${slots}`;
    });
  }

  /** Each agent sends numbers to the next one in four ways. The result stops that, and waits for all numbers. */
  async function talk(agents: readonly Agent[]): Promise<() => Promise<void>> {
    const [sent, heard] = [new Map<string, number>(), new Map<string, number>()];
    const hear = (way: string, number: number): number => {
      if (number !== (heard.get(way) ?? 0)) troubles.push(`${way}: ${number} in place of ${heard.get(way)}`);
      heard.set(way, number + 1);
      return number;
    };
    const next = (way: string): number => sent.set(way, (sent.get(way) ?? 0) + 1).get(way)! - 1;
    for (const [to, agent] of agents.entries()) {
      await agent.subscribe(`live.${to}`, (message) => void hear(message.topic, message.json()));
      await agent.subscribe(`job.${to}`, (message) => void hear(message.topic, message.json()), {
        group: 'crew',
      });
      await agent.work(`task-${to}`, (task) => hear(`task.${to}`, task.json()));
      agent.on('message', (message) =>
        message.topic.includes(agent.agentId) ? hear(`ask.${to}`, message.json()) : undefined,
      );
    }
    const loops = agents.map((agent, from) => {
      const to = (from + 1) % agents.length;
      return repeat(async (count) => {
        // So many live messages keep an agent from being tied to the shard of its tasks.
        for (let i = 0; i < 50; i++) agent.publish(`live.${to}`, next(`live.${to}`));
        const [, reply, result] = await Promise.all([
          agent.publish(`job.${to}`, next(`job.${to}`), { assured: true, key: 'order' }),
          agent.request(agents[to].agentId, next(`ask.${to}`), { timeout: 50_000 }),
          agent.task({ capability: `task-${to}` }, next(`task.${to}`)).then((task) => task.result()),
        ]);
        assert.deepEqual([reply.json(), result.json()], [count, count]);
      });
    });
    return async () => {
      await Promise.all(loops.map((stop) => stop()));
      await until('all numbers', () => [...sent].every(([way, count]) => heard.get(way) === count));
    };
  }

  it('runs one of 16 shards at light load', async () => {
    await start({ shards: 16 });
    assert.equal(node.processes().length, 1);
    const agents = await Promise.all(SLOTS.map((slot) => joinFor(slot, 'idle')));
    await untilOn([0, 0, 0, 0], agents);
    assert.equal(node.activeShards, 1);
  });

  it('spreads agents and their sockets under load, gathers them afterwards, and no agent notices', async () => {
    await start({}, { timing: { checkInterval: 100, calmTime: 1500 } });
    const agents = await Promise.all(SLOTS.map((slot) => joinFor(slot, 'talker')));
    const stopTalking = await talk(agents);
    const stopLoad = await beginLoad();
    await untilOn(SLOTS, agents);
    await until('a socket on each shard', async () => !(await connectionsOf(node, 8)).includes(0));
    await Promise.all([stopLoad(), stopTalking()]);
    await untilOn([0, 0, 0, 0], agents);
    await until('all sockets on one shard', async () => `${await connectionsOf(node, 8)}` === '8,0,0,0');
    assert.equal((await agents[1].agents({ online: true })).length, 8);
    assert.deepEqual(troubles, []);
  });

  it('moves a busy asker and its worker to the shard of their mailbox', async () => {
    await start({ shards: 2, minShards: 2 });
    const agents = [await joinFor(0, 'asker'), await joinFor(1, 'worker')];
    await agents[1].work('quick', () => {}, { concurrency: 16 });
    assert.deepEqual(await connectionsOf(node, 2), [1, 1]);
    for (let i = 0; i < 16; i++)
      repeat(async () => (await agents[0].task({ capability: 'quick' }, '')).result());
    await until('both sockets on one shard', async () => (await connectionsOf(node, 2)).includes(2));
    await Promise.all(stops.map((stop) => stop()));
    assert.deepEqual(troubles, []);
  });

  it('starts further shards for a burst of handshakes, and refuses none', async () => {
    await start({ upgradeTimeout: 60_000 });
    const secureContext = createSecureContext({ ca: authority.ca });
    const sockets = await Promise.all(Array.from({ length: 1500 }, () => handshake(node, { secureContext })));
    const counts = await connectionsOf(node, sockets.length);
    for (const socket of sockets) socket.destroy();
    assert.ok(counts.filter((count) => count > 0).length > 1, `${counts}`);
  });

  it('keeps the agents that have moved when their first shard dies, and loses one shard with its agents only', async () => {
    await start();
    const agents = await Promise.all([1, 2, 3].map((slot) => joinFor(slot, 'mover')));
    for (const agent of agents) agent.on('message', () => 'here');
    const stopLoad = await beginLoad();
    await untilOn([1, 2, 3], agents);
    await stopLoad();
    const back = new Promise((resolve) => agents[2].on('reconnect', resolve));
    for (const slot of [0, 3]) {
      const pid = pidOf(node, slot);
      process.kill(pid, 'SIGKILL');
      await until(`the new shard ${slot}`, () => isLive(node, slot) && pidOf(node, slot) !== pid);
    }
    await back;
    for (const { agentId } of agents) assert.equal((await agents[0].request(agentId, 1)).text(), 'here');
    assert.deepEqual(
      troubles.filter((trouble) => !trouble.startsWith(agents[2].agentId)),
      [],
    );
  });

  for (const [victim, slot] of [
    ['old', 0],
    ['new', 1],
  ] as const)
    it(`loses no confirmed job when the ${victim} shard dies while sockets move`, async () => {
      await start({ shards: 2 });
      const agents: Agent[] = [];
      for (let i = 0; i < 100; i++) agents.push(await joinFor(1, `crowd-${i}`));
      const open = new Set<string>();
      const done = new Set<string>();
      await agents[0].subscribe('job', (job) => void done.add(job.text()), { group: 'crew' });
      const send = async (agent: Agent, id: string): Promise<unknown> =>
        agent.publish('job', id, { assured: true }).then(
          () => open.add(id),
          () => {},
        );
      const senders = agents
        .slice(1, 5)
        .map((agent) => repeat((count) => send(agent, `${agent.agentId} ${count}`)));
      const stopLoad = await beginLoad();
      // The agents move in batches, and the primary counts a socket as soon as it has passed it on.
      await new Promise<void>((resolve) => {
        const look = (): unknown => (node.processes()[1]?.connections > 0 ? resolve() : setImmediate(look));
        look();
      });
      process.kill(pidOf(node, slot), 'SIGKILL');
      await stopLoad();
      // Every agent works again, on its old connection or on a new one.
      for (const agent of agents)
        await until(agent.agentId, async () => (await send(agent, agent.agentId)) !== undefined);
      await Promise.all(senders.map((stop) => stop()));
      await until('all confirmed jobs', () => open.isSubsetOf(done));
      assert.ok(troubles.some((trouble) => trouble.includes('disconnect')));
    });
});
