/** A node begins with one shard, adds more under load, and hands its agents over while they talk. */
import assert from 'node:assert/strict';
import { Agent as HttpAgent, request } from 'node:http';
import type { Agent, Message } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import type { RunningNode, StartOptions } from '../../shards/primary/processes/primary.js';
import { MAILBOXES_PER_SHARD } from '../../shards/stored/mailboxes/home-choice.js';
import {
  closeAgents,
  fetchPage,
  isLive,
  join,
  metric,
  nameOn,
  pidOf,
  startBroker,
} from '../integration/broker/node.js';
import { ChangingFile } from '../integration/security/secured.js';
import { Reader, workOnce } from '../integration/tasks/readers.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const SLOTS = [0, 1, 2, 3];

describe('shards by need (alone)', () => {
  let node: RunningNode;
  /** Events that no agent should see. */
  let troubles: string[];
  let stopLoad: () => Promise<void>;

  async function start(config: Partial<BrokerConfig> = {}, options: StartOptions = {}): Promise<void> {
    node = await startBroker({ shards: SHARDS, minShards: 1, ...config }, { cores: SHARDS, ...options });
  }

  beforeEach(() => {
    troubles = [];
    stopLoad = async () => {};
  });
  afterEach(async () => {
    await stopLoad();
    const seen = [...troubles];
    await closeAgents();
    await node.stop();
    assert.deepEqual(seen, []);
  });

  /** An agent that belongs on `slot` once all shards are active. */
  async function joinFor(slot: number, name: string, options = {}): Promise<Agent> {
    const agent = await join(node.url, { agentId: nameOn(slot, name, SHARDS), ...options });
    for (const event of ['error', 'gap', 'disconnect'] as const)
      agent.on(event, (what: object) => troubles.push(`${agent.agentId}: ${event} ${JSON.stringify(what)}`));
    return agent;
  }

  /** Keeps the shards busy with JSON publishes, which cost the broker far more than their sender. */
  async function beginLoad(): Promise<void> {
    const clients = await Promise.all(
      SLOTS.map((slot) => JsonClient.joinAs(node.url, nameOn(slot, 'load', SHARDS))),
    );
    const publish = JSON.stringify({ op: 'publish', topic: 'load', data: Array(2000).fill({ a: 1 }) });
    let isOn = true;
    const loops = clients.map(async (client) => {
      while (isOn) {
        for (let i = 0; i < 50; i++) client.send(publish);
        await client.settle();
      }
      await client.leave();
    });
    stopLoad = async () => {
      isOn = false;
      await Promise.all(loops);
    };
  }

  async function shardsOf(agentIds: readonly string[]): Promise<number[]> {
    const { records } = JSON.parse((await fetchPage(node, '/v1/agents')).body);
    return agentIds.map((id) => records.find(({ agentId }: { agentId: string }) => agentId === id).shard);
  }

  function untilOn(slots: readonly number[], agentIds: readonly string[]): Promise<void> {
    return until(`agents on shards ${slots}`, async () => `${await shardsOf(agentIds)}` === `${slots}`);
  }

  const idsOf = (agents: readonly Agent[]): string[] => agents.map(({ agentId }) => agentId);
  const running = (): number[] => node.processes().map(({ slot }) => slot);

  /** Each agent sends numbers to all others, by topic and by address, until `stop` returns their count. */
  async function talk(agents: readonly Agent[]): Promise<{ stop(): Promise<number> }> {
    const next = new Map<string, number>();
    for (const agent of agents) {
      const hear = (way: string, from: string, number: number): void => {
        const key = `${way} from ${from} to ${agent.agentId}`;
        if (number !== (next.get(key) ?? 0)) troubles.push(`${key}: ${number} after ${next.get(key)}`);
        next.set(key, number + 1);
      };
      await agent.subscribe('room.*', (message) => hear('topic', message.from, message.json()));
      agent.on('message', (message) => {
        if (!message.topic.startsWith('room.')) hear('address', message.from, message.json());
      });
    }
    let sent = 0;
    const timer = setInterval(() => {
      for (const agent of agents) {
        agent.publish(`room.${agent.agentId}`, sent);
        for (const other of agents) agent.send(other.agentId, sent);
      }
      sent++;
    }, 1).unref();
    return {
      async stop() {
        clearInterval(timer);
        const isHeard = (): boolean => [...next.values()].every((count) => count === sent);
        await until('all messages', () => next.size === 2 * agents.length ** 2 && isHeard());
        return sent;
      },
    };
  }

  it('runs one shard for all agents while the node is idle, and is ready', async () => {
    await start();
    const agents = await Promise.all(SLOTS.map((slot) => joinFor(slot, 'idle')));
    assert.deepEqual(await shardsOf(idsOf(agents)), [0, 0, 0, 0]);
    assert.deepEqual(running(), [0]);
    assert.equal((await fetchPage(node, '/readyz')).status, 200);
  });

  it('starts one spare shard for many idle agents, and leaves them on the first', async () => {
    await start();
    const agents: Agent[] = [];
    for (let i = 0; i < 20; i++) agents.push(await joinFor(i % SHARDS, `many-${i}`));
    await until('the spare shard', () => node.processes().some(({ slot, live }) => slot === 1 && live));
    assert.deepEqual(new Set(await shardsOf(idsOf(agents))), new Set([0]));
    assert.deepEqual([running(), node.activeShards], [[0, 1], 1]);
  });

  it('runs minShards from the start, and never more than shards', async () => {
    await start({ shards: 3, minShards: 2 });
    assert.deepEqual([running(), node.activeShards], [[0, 1], 2]);
    await node.stop();
    await start({ shards: 2, minShards: 3 });
    assert.deepEqual([running(), node.activeShards], [[0, 1], 2]);
  });

  it('spreads agents under load and gathers them afterwards, and no message is lost or overtaken', async () => {
    await start({}, { timing: { checkInterval: 100, calmTime: 1500 } });
    const agents = await Promise.all(SLOTS.map((slot) => joinFor(slot, 'talker')));
    const presence: string[] = [];
    await agents[1].subscribe(`system.agent.${agents[2].agentId}.*`, ({ topic }) => presence.push(topic));
    const first = await talk(agents);
    await beginLoad();
    await untilOn(SLOTS, idsOf(agents));
    await until('the gauges', async () => (await metric(node, 'flowbus_shard_active')) === SHARDS);
    await stopLoad();
    const sent = await first.stop();
    await untilOn([0, 0, 0, 0], idsOf(agents));
    assert.ok((await metric(node, 'flowbus_handovers_total')) >= 6);

    // The agents still know topic ids of the shards that they have left.
    const heard: number[] = [];
    await agents[3].subscribe(`room.${agents[2].agentId}`, (message) => heard.push(message.json()));
    agents[2].publish(`room.${agents[2].agentId}`, sent);
    await until('the last message', () => heard.length === 1);
    assert.deepEqual(presence, []);
  });

  it('leaves the agents of a busy mailbox on its shard, and moves a follower of another', async () => {
    await start({ dataDir: tempDir('by-need') });
    const busy = [await joinFor(1, 'asker'), await joinFor(2, 'worker')];
    const quiet = await joinFor(3, 'quiet');
    const slow = await workOnce(quiet, 'slow');
    const reader = new Reader(await quiet.task({ capability: 'slow' }, ''));
    await (await slow.task).write('before ');
    await reader.untilText('before ');
    await busy[1].work('quick', () => {}, { concurrency: 64 });
    let isOn = true;
    let done = 0;
    const loops = Array.from({ length: 64 }, async () => {
      for (; isOn; done++) await (await busy[0].task({ capability: 'quick' }, '')).result();
    });
    await until('a busy mailbox', () => done >= 500);
    await beginLoad();
    await untilOn([3], idsOf([quiet]));
    const shards = await shardsOf(idsOf(busy));
    isOn = false;
    await Promise.all(loops);
    assert.deepEqual(shards, [0, 0]);
    await (await slow.task).write('after');
    slow.end();
    assert.deepEqual([await reader.end, reader.kinds], ['before after', ['begin', 'text', 'text', 'done']]);
  });

  it('lets requests and jobs that began on the old shard end on the new one', async () => {
    await start({ dataDir: tempDir('by-need') });
    const [asker, worker] = [await joinFor(1, 'asker'), await joinFor(2, 'worker')];
    const script = await JsonClient.joinAs(node.url, nameOn(3, 'script', SHARDS));
    let finish = (): void => {};
    const finished = new Promise<void>((resolve) => {
      finish = resolve;
    });
    const begun: string[] = [];
    const work = async (message: { from: string }): Promise<string> => {
      begun.push(message.from);
      await finished;
      return 'done';
    };
    await worker.subscribe('jobs.*', work, { group: 'workers' });
    worker.on('message', (message) => (message.topic.startsWith('jobs.') ? undefined : work(message)));
    await asker.publish('jobs.long', 1, { assured: true });
    const reply = asker.request(worker.agentId, 1, { timeout: 50_000 });
    const jsonReply = script.ask({ op: 'request', to: worker.agentId, data: 1, timeout: 50_000 });
    await until('the work to begin', () => begun.length === 3);

    await beginLoad();
    await untilOn([1, 2, 3], [asker.agentId, worker.agentId, nameOn(3, 'script', SHARDS)]);
    await stopLoad();
    finish();
    assert.equal((await reply).text(), 'done');
    assert.equal((await jsonReply).data, 'done');
    await until('the ack', async () => (await metric(node, 'flowbus_mailbox_acks_total')) === 1);
    await asker.publish('jobs.next', 2, { assured: true });
    await until('the next task', () => begun.length === 4);
    assert.equal(await metric(node, 'flowbus_mailbox_redeliveries_total'), 0);
    await script.leave();
  });

  it('keeps the rights of an agent on the new shard, and lets it answer a request from before', async () => {
    const agents = { 'asker-*': { send: { agents: ['worker-*'] } }, 'worker-*': {} };
    await start({ rightsFile: new ChangingFile({ agents }).path });
    const [asker, worker] = [await joinFor(1, 'asker'), await joinFor(2, 'worker')];
    const request = new Promise<Message>((resolve) => worker.on('message', (message) => resolve(message)));
    const reply = asker.request(worker.agentId, 1, { timeout: 50_000 });
    await request;
    await beginLoad();
    await untilOn([1, 2], idsOf([asker, worker]));
    await stopLoad();
    (await request).reply('done');
    assert.equal((await reply).text(), 'done');
    await assert.rejects(worker.request(asker.agentId, 1), { code: 'FORBIDDEN_TOPIC' });
  });

  it('hands a client over in the middle of a WebSocket message', async () => {
    await start();
    const agentId = nameOn(1, 'halfway', SHARDS);
    const client = await JsonClient.joinAs(node.url, agentId);
    client.socket.send('{"op":"ping",', { fin: false });
    const socket = (client.socket as unknown as { _socket: NodeJS.WritableStream })._socket;
    // The last fragment, with a mask of zeros, lacks its last bytes.
    socket.write(Buffer.concat([Buffer.of(0x80, 0x80 | 9, 0, 0, 0, 0), Buffer.from('"ref')]));
    await beginLoad();
    await untilOn([1], [agentId]);
    socket.write('":77}');
    await client.next('pong', 77);
    await client.leave();
  });

  it('keeps the agents that have moved when their first shard dies', async () => {
    await start();
    const [asker, answerer] = [await joinFor(1, 'asker'), await joinFor(2, 'answerer')];
    answerer.on('message', () => 'here');
    await beginLoad();
    await untilOn([1, 2], idsOf([asker, answerer]));
    await stopLoad();
    const pid = pidOf(node, 0);
    process.kill(pid, 'SIGKILL');
    await until('the new shard 0', () => isLive(node, 0) && pidOf(node, 0) !== pid);
    const newcomer = await joinFor(0, 'newcomer');
    newcomer.on('message', () => 'new');
    assert.equal((await asker.request(answerer.agentId, 1)).text(), 'here');
    assert.equal((await asker.request(newcomer.agentId, 1)).text(), 'new');
  });

  it('closes a kept HTTP connection after its next answer, so that the next one may use another shard', async () => {
    await start();
    const agent = new HttpAgent({ keepAlive: true });
    const ask = (): Promise<string | undefined> =>
      new Promise((resolve, reject) => {
        request({ ...node.address, path: '/healthz', agent }, (response) =>
          response.resume().once('end', () => resolve(response.headers.connection)),
        )
          .once('error', reject)
          .end();
      });
    assert.equal(await ask(), 'keep-alive');
    await beginLoad();
    await until('the close', async () => (await ask()) === 'close');
    agent.destroy();
  });

  it('starts a second shard only for many mailboxes, and at a restart only shards with mailboxes', async () => {
    const dataDir = tempDir('by-need');
    await start({ dataDir });
    for (let i = 0; i < MAILBOXES_PER_SHARD; i++) await joinFor(i % SHARDS, `early-${i}`, { mailbox: true });
    assert.deepEqual(running(), [0]);
    const owner = await joinFor(1, 'owner', { mailbox: true });
    assert.deepEqual([running(), await shardsOf([owner.agentId])], [[0, 1], [0]]);
    await owner.close();
    await (await joinFor(1, 'sender')).send(owner.agentId, 'kept', { assured: true });
    const { missing } = JSON.parse((await fetchPage(node, '/v1/mailboxes')).body);
    assert.deepEqual(missing, []);
    await closeAgents();
    await node.stop();

    await start({ dataDir });
    assert.deepEqual([running(), node.recovered], [[0, 1], 1]);
  });

  it('spreads many mailboxes of a quiet node over all shards, each with one home', async () => {
    await start({ dataDir: tempDir('by-need'), minShards: 2 });
    const agents = [await joinFor(0, 'first'), await joinFor(1, 'second')];
    assert.deepEqual(await shardsOf(idsOf(agents)), [0, 1]);
    const topics = Array.from({ length: 100 }, (_, i) => `job.${i}`);
    const done: string[] = [];
    const work = ({ topic }: Message): void => void done.push(topic);
    // Both shards ask for each mailbox while the other shards start.
    await Promise.all(
      topics.flatMap((topic) => agents.map((agent) => agent.subscribe(topic, work, { group: 'crew' }))),
    );
    await Promise.all(topics.map((topic) => agents[0].publish(topic, 1, { assured: true })));
    await until('all jobs', () => done.length >= topics.length);
    assert.deepEqual(done.sort(), topics.sort());
    await until('the gauges', async () => (await metric(node, 'flowbus_mailboxes')) === topics.length);
    for (const slot of SLOTS) assert.ok((await metric(node, 'flowbus_mailboxes', `worker="${slot}"`)) > 0);
  });
});
