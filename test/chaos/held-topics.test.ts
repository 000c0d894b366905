/** A slow subscriber holds the topics on which it is behind, and nothing else that their publishers do. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, Gap } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, metric, nameOn, startBroker } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const KIB = 1024;
const PAYLOAD = 'x'.repeat(16 * KIB);

const on = (slot: number, name: string) => nameOn(slot, name, SHARDS);

describe('a slow subscriber', () => {
  let dataDir: string;
  let node: RunningNode;
  const gaps: Gap[] = [];
  before(async () => {
    dataDir = tempDir('held');
    // The subscriber shares this process with up to 250 publishers. On a busy machine they block it for seconds.
    node = await startBroker({ shards: SHARDS, backlog: 512 * KIB, dataDir, stallLimit: 60_000 });
  });
  after(() => node.stop());
  afterEach(async () => {
    await closeAgents();
    await until('the end of all holds', async () => (await holds()) === 0);
    assert.deepEqual(gaps.splice(0), []);
  });

  const holds = () => metric(node, 'flowbus_holds');

  async function joinOn(slot: number, name: string, maxInFlight = 1024): Promise<Agent> {
    const agent = await join(node.url, { agentId: on(slot, name), maxInFlight });
    agent.on('gap', (gap) => gaps.push(gap));
    return agent;
  }

  /**
   * Subscribes to `topic` on shard 3, and takes 400 ms per message until `free` is called. A hold then lasts
   * for seconds.
   */
  async function slowOn(topic: string): Promise<{ texts: string[]; free: () => void }> {
    const agent = await joinOn(3, 'slow', 1);
    const texts: string[] = [];
    let isSlow = true;
    await agent.subscribe(topic, async (message) => {
      texts.push(message.payload.length < 100 ? message.text() : '');
      if (isSlow) await pause(400);
    });
    return {
      texts,
      free: () => {
        isSlow = false;
      },
    };
  }

  /** Publishes until the broker holds the topic. Returns the number of messages. */
  async function fill(publisher: Agent, topic: string): Promise<number> {
    for (let count = 1; ; count++) {
      if (publisher.publish(topic, PAYLOAD)) continue;
      if ((await holds()) > 0) return count;
      await Promise.race([publisher.drained(topic), until('the hold', async () => (await holds()) > 0)]);
    }
  }

  for (const whenSlow of ['skip', 'latest'] as const)
    it(`keeps its own subscription with ${whenSlow} current, while another one is far behind`, async () => {
      const board = await join(node.url, { agentId: on(3, 'board'), maxInFlight: 1 });
      const robot = await joinOn(0, 'robot');
      let logs = 0;
      let isSlow = true;
      const states: number[] = [];
      await board.subscribe('logs.robot', async () => {
        logs++;
        if (isSlow) await pause(2000);
      });
      await board.subscribe('state', (message) => states.push(message.json<number>()), { whenSlow });
      const count = await fill(robot, 'logs.robot');
      for (let state = 0; state < 9;) {
        for (const end = state + 3; state < end;) assert.equal(robot.publish('state', ++state), true);
        await until('the newest state', () => states.at(-1) === state);
      }
      assert.ok(logs < count / 2, `${logs} of ${count} logs came first`);
      assert.deepEqual(states, [...new Set(states)].sort());
      isSlow = false;
      await until('all logs', () => logs === count);
    });

  it('lets the topics of a subscription with latest take turns in passing the backlog', async () => {
    const board = await join(node.url, { agentId: on(3, 'board'), maxInFlight: 1 });
    const robot = await joinOn(0, 'robot');
    const topics = Array.from({ length: 40 }, (_, i) => `state.${i}`);
    const seen = new Set<string>();
    await board.subscribe('logs.robot', () => pause(2000));
    await board.subscribe('state.*', ({ topic }) => seen.add(topic), { whenSlow: 'latest' });
    await fill(robot, 'logs.robot');
    await until('every topic', () => {
      for (const topic of topics) robot.publish(topic, 'here');
      return seen.size === topics.length;
    });
  });

  it('holds its topic, while other topics, requests and critical messages of the publisher go on', async () => {
    const { texts, free } = await slowOn('logs.robot');
    const robot = await joinOn(0, 'robot');
    const healthy = await joinOn(1, 'healthy');
    const heard: string[] = [];
    await healthy.subscribe('position.*', (message) => heard.push(message.text()));
    healthy.on('message', (message) => `${message.text()}!`);
    const count = await fill(robot, 'logs.robot');

    for (let number = 0; number < 100; number++) {
      assert.equal(robot.publish('position.x', String(number)), true);
      assert.equal((await robot.request(healthy.agentId, `${number}`)).text(), `${number}!`);
    }
    await until('all positions', () => heard.length === 100);
    robot.publish('logs.robot', 'fire', { priority: 'critical' });
    await until('the critical message', () => texts.includes('fire'));
    assert.ok(texts.length < count, 'the critical message came last');
    // On a busy machine the first hold may have ended by now.
    const more = await fill(robot, 'logs.robot');
    robot.publish('logs.robot', 'last');

    free();
    await robot.drained('logs.robot');
    await until('all messages', () => texts.length === count + more + 2);
    assert.equal(texts.at(-1), 'last');
  });

  it('causes 503 over HTTP on its own topic only', async () => {
    const { texts, free } = await slowOn('images.new');
    const post = async (topic: string, body: string) => {
      const response = await fetch(`${node.url.replace('ws', 'http')}/v1/publish/${topic}`, {
        method: 'POST',
        body,
      });
      return {
        status: response.status,
        text: await response.text(),
        wait: response.headers.get('retry-after'),
      };
    };
    let taken = 0;
    let answer = await post('images.new', PAYLOAD);
    for (; answer.status === 202; answer = await post('images.new', PAYLOAD)) taken++;
    assert.equal(answer.status, 503);
    assert.match(answer.text, /OVERLOADED.*images\.new/);
    assert.ok(Number(answer.wait) > 0);
    for (let number = 0; number < 20; number++) assert.equal((await post('alarm.fire', 'help')).status, 202);
    free();
    await until('all images', () => texts.length === taken);
    await until('room again', async () => (await post('images.new', 'again')).status === 202);
  });

  it('does not block acks, pings and requests of a JSON client whose publishes wait', async () => {
    const { texts, free } = await slowOn('results.json');
    const worker = await JsonClient.joinAs(node.url, on(0, 'worker'));
    const healthy = await joinOn(1, 'healthy');
    healthy.on('message', () => 'pong');
    let count = 0;
    for (; (await holds()) === 0; count++)
      worker.send({ op: 'publish', topic: 'results.json', data: PAYLOAD });
    for (let number = 0; number < 700; number++, count++)
      worker.send({ op: 'publish', topic: 'results.json', data: PAYLOAD });
    worker.send({ op: 'publish', topic: 'results.other', data: 1 });
    assert.equal((await worker.ask({ op: 'ping' })).op, 'pong');
    assert.equal((await worker.ask({ op: 'request', to: healthy.agentId, data: 'ping' })).data, 'pong');
    worker.socket.ping();
    await once(worker.socket, 'pong');
    assert.ok(texts.length < 100);
    await worker.leave();
    free();
    await until('all results', () => texts.length === count);
  });

  it('costs no lease of a JSON worker whose publishes are held', async () => {
    const { texts, free } = await slowOn('results.large');
    const worker = await JsonClient.joinAs(node.url, on(0, 'writer'));
    await worker.ask({ op: 'subscribe', pattern: 'job.*', group: 'writers', lease: 3000 });
    await (await joinOn(1, 'boss')).publish('job.new', '', { assured: true });
    await until('the job', () => worker.messages.length === 1);
    const [{ mailbox, offset }] = worker.messages;
    const results = 1400;
    for (let i = 0; i < results; i++) worker.send({ op: 'publish', topic: 'results.large', data: PAYLOAD });
    worker.send({ op: 'ack', mailbox, offset });
    // The subscriber needs longer than the lease for these.
    await until('ten results', () => texts.length > 10);
    free();
    await until('all results', () => texts.length === results);
    worker.end();
    assert.equal(worker.messages.length, 1);
  });

  it('keeps no work with a JSON worker that dies while its publishes wait', async () => {
    const { texts, free } = await slowOn('results.last');
    const id = on(0, 'doomed');
    const worker = await JsonClient.joinAs(node.url, id, ['sum']);
    await worker.ask({ op: 'subscribe', pattern: 'sum.*', group: 'summers' });
    const heir = await joinOn(1, 'heir');
    await heir.publish('sum.new', '', { assured: true });
    await until('the job', () => worker.messages.length === 1);
    const results = 700;
    for (let i = 0; i < results; i++) worker.send({ op: 'publish', topic: 'results.last', data: PAYLOAD });
    await worker.settle();
    worker.end();
    let jobs = 0;
    await heir.subscribe('sum.*', () => void jobs++, { group: 'summers' });
    await until('the job at the heir', () => jobs === 1);
    await until('its record', async () => (await heir.agents({ id }))[0].state === 'suspect');
    assert.ok(texts.length < 100);
    free();
    await until('all results', () => texts.length === results);
    await until('its end', async () => (await heir.agents({ id }))[0].state === 'offline');
  });

  it('loses nothing from 250 concurrent publishers that respect backpressure', async () => {
    const { texts, free } = await slowOn('reports.all');
    const publishers = await Promise.all(
      Array.from({ length: 250 }, (_, number) => joinOn(number % SHARDS, `publisher-${number}-`)),
    );
    const done = publishers.map(async (publisher) => {
      for (let number = 0; number < 20; number++)
        if (!publisher.publish('reports.all', PAYLOAD)) await publisher.drained('reports.all');
    });
    await until('a hold', async () => (await holds()) > 0);
    free();
    await Promise.all(done);
    await until(
      () => `all reports, of which ${texts.length} came`,
      () => texts.length === 5000,
    );
  });
});

describe('a subscription with whenSlow', () => {
  let node: RunningNode;
  let proxy: TcpProxy;
  before(async () => {
    node = await startBroker({ shards: SHARDS, backlog: 512 * KIB });
    proxy = await TcpProxy.open(node.address.port);
  });
  after(async () => {
    proxy.close();
    await node.stop();
  });
  afterEach(closeAgents);

  for (const whenSlow of ['skip', 'latest'] as const)
    it(`${whenSlow} holds nobody and is told of its gaps, also after a reconnect`, async () => {
      const board = await join(proxy.url, {
        agentId: on(1, 'board'),
        reconnect: { minDelay: 10, maxDelay: 50 },
      });
      const publisher = await join(node.url, on(0, 'publisher'));
      let missed = 0;
      board.on('gap', (gap) => {
        assert.equal(gap.reason, 'skipped');
        missed += gap.missed ?? Number.NaN;
      });
      const numbers: number[] = [];
      await board.subscribe(
        'state.*',
        async (message) => {
          numbers.push(Number.parseInt(message.text(), 10));
          await pause(20);
        },
        { whenSlow },
      );
      let total = 0;
      for (const round of [1, 2]) {
        for (let number = 0; number < 3000; number++) {
          const text = String(++total).padEnd(4 * KIB);
          if (!publisher.publish('state.x', text)) await publisher.drained();
        }
        await until('all to be accounted for', () => numbers.length + missed === total);
        if (whenSlow === 'latest') assert.equal(numbers.at(-1), total);
        assert.ok(missed > 0);
        assert.deepEqual(
          numbers,
          [...new Set(numbers)].sort((a, b) => a - b),
        );
        assert.equal(await metric(node, 'flowbus_holds_total'), 0);
        if (round === 2) break;
        const back = new Promise((resolve) => board.once('reconnect', resolve));
        proxy.cut();
        proxy.release();
        await back;
      }
    });
});
