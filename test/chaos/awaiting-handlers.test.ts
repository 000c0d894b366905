/** A worker gets over twice as much as it can buffer, while its handler awaits the bus. */
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, ConnectOptions } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const KIB = 1024;
const NUMBERS = [...Array(150).keys()];
const LARGE = 'x'.repeat(60 * KIB);

describe('a handler that awaits the bus', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let helper: Agent;
  let missed: number;

  before(async () => {
    node = await startBroker({
      shards: SHARDS,
      dataDir: tempDir('awaiting'),
      history: ['past.*'],
      backlog: 256 * KIB,
    });
    await (await flood('past.pages')).drain();
    await closeAgents();
  });
  beforeEach(async () => {
    missed = 0;
    helper = await joinOn(1, 'helper', { maxInFlight: 1 });
  });
  afterEach(closeAgents);
  after(() => node.stop());

  async function joinOn(slot: number, name: string, options: ConnectOptions = {}): Promise<Agent> {
    const agent = await join(node.url, {
      agentId: nameOn(slot, name, SHARDS),
      maxBuffered: 1024 * KIB,
      ...options,
    });
    return agent.on('gap', (gap) => (missed += gap.missed ?? 1));
  }

  async function flood(topic: string): Promise<Agent> {
    const publisher = await joinOn(2, 'publisher');
    for (const number of NUMBERS)
      if (!publisher.publish(topic, `${number}`.padEnd(30 * KIB))) await publisher.drained();
    return publisher;
  }

  const awaited: Record<string, (worker: Agent) => unknown> = {
    'a reply': (worker) => worker.request(helper.agentId, ''),
    'an assured publish': (worker) => worker.publish('stored', '', { assured: true }),
    'the directory': (worker) => worker.agents({ limit: 1 }),
    'a slower subscriber': (worker) => worker.publish('next', LARGE) || worker.drained(),
  };
  const ways = [
    { name: 'live message', topic: 'pages', agent: { maxInFlight: 1 }, subscription: {} },
    {
      name: 'message of a limited subscription',
      topic: 'pages',
      agent: {},
      subscription: { maxInFlight: 1 },
    },
    {
      name: 'replayed message',
      topic: 'past.pages',
      agent: { maxInFlight: 1 },
      subscription: { replay: NUMBERS.length },
    },
  ];

  for (const [what, call] of Object.entries(awaited))
    for (const { name, topic, agent, subscription } of ways)
      it(`loses no ${name} while it awaits ${what}`, async () => {
        helper.on('message', () => pause(2, LARGE));
        await helper.subscribe('next', () => pause(2));
        await helper.subscribe('stored', () => {}, { group: 'crew', prefetch: 0 });
        const worker = await joinOn(0, 'worker', agent);
        const done: number[] = [];
        await worker.subscribe(
          topic,
          async (message) => {
            await call(worker);
            done.push(Number(message.text()));
          },
          subscription,
        );
        if (topic === 'pages') await flood(topic);
        await until('all messages', () => done.length + missed >= NUMBERS.length);
        assert.deepEqual(done, NUMBERS);
      });

  it('gets its reply after it was found stuck, with a full backlog', async () => {
    const worker = await joinOn(0, 'worker', { maxInFlight: 1 });
    const isShedding = async () => (await fetchPage(node, '/v1/activity')).body.includes('"shedding"');
    helper.on('message', () => until('the verdict', isShedding).then(() => LARGE));
    let reply: string | undefined;
    await worker.subscribe('pages', async () => {
      reply ??= (await worker.request(helper.agentId, '', { timeout: 60_000 })).text();
    });
    await flood('pages');
    await until('the reply', () => reply === LARGE);
  });

  it('loses no replayed message while a second replay waits for a frozen shard', async () => {
    const worker = await joinOn(0, 'worker', { maxInFlight: 1 });
    let isSubscribed = false;
    let count = 0;
    await worker.subscribe(
      'past.pages',
      () => until('the second replay', () => isSubscribed).then(() => count++),
      { replay: NUMBERS.length },
    );
    const pid = pidOf(node, 3);
    process.kill(pid, 'SIGSTOP');
    await worker.subscribe('past.other', () => {}, { replay: 1 }).finally(() => process.kill(pid, 'SIGCONT'));
    isSubscribed = true;
    await until('all messages', () => count + missed >= NUMBERS.length);
    assert.equal(missed, 0);
  });

  for (const { name, agent, subscription } of ways.slice(0, 2))
    it(`leaves no job behind a waiting ${name}`, async () => {
      const worker = await joinOn(0, 'worker', agent);
      let done = 0;
      for (const member of [worker, helper])
        await member.subscribe('jobs', () => pause(2).then(() => done++), { group: 'crew' });
      await worker.subscribe('pages', () => pause(3000), subscription);
      const publisher = await joinOn(2, 'publisher');
      await until('a hold', () => pause(1, !publisher.publish('pages', LARGE)));
      for (let i = 0; i < 20; i++) await publisher.publish('jobs', i, { assured: true });
      await until('all tasks', () => done === 20, { limit: 15_000 });
    });

  it('is not stuck while a slow subscriber holds it for longer than the stall limit', async () => {
    let slowUntil = Number.POSITIVE_INFINITY;
    await helper.subscribe('next.*', () => performance.now() < slowUntil && pause(500));
    let done = 0;
    for (const [i, { agent, subscription }] of ways.slice(0, 2).entries()) {
      const worker = await joinOn(0, `worker${i}`, agent);
      await worker.subscribe(
        'pages',
        async () => {
          while (performance.now() < slowUntil)
            await (worker.publish(`next.${i}`, LARGE) ? pause(1) : worker.drained());
          done++;
        },
        subscription,
      );
    }
    slowUntil = performance.now() + 7000;
    await flood('pages');
    await until('all messages', () => done + missed >= 2 * NUMBERS.length);
    assert.equal(missed, 0);
  });

  it('goes on after warnAfter if it waits for its own backlog', async () => {
    const worker = (await joinOn(0, 'worker', { maxInFlight: 1, warnAfter: 500 })).on('warning', () => {});
    let done = 0;
    await worker.subscribe('links', async () => {
      for (let i = 0; i < 2 && done < 200; i++)
        await (worker.publish('links', LARGE) ? pause(1) : worker.drained());
      done++;
    });
    helper.publish('links', '');
    await until(
      () => `200 messages, but ${done}`,
      () => done >= 200,
    );
    assert.ok(missed > 0);
  });

  it('goes on after warnAfter in a job that keeps calling working()', async () => {
    const worker = await joinOn(0, 'worker', { maxInFlight: 1, warnAfter: 500 });
    let sent = 0;
    await worker.subscribe('links', () => {});
    await worker.subscribe(
      'crawl',
      async (task) => {
        const timer = setInterval(() => task.working(), 50).unref();
        for (; sent < 200; sent++) await (worker.publish('links', LARGE) ? pause(1) : worker.drained());
        clearInterval(timer);
      },
      { group: 'crew' },
    );
    await helper.publish('crawl', '', { assured: true });
    await until('all links', () => sent === 200);
  });

  it('gets live messages between an endless supply of prefetched jobs', async () => {
    const worker = await joinOn(0, 'worker', { maxInFlight: 1 });
    const addTask = () => helper.publish('endless', LARGE, { assured: true }).catch(() => {});
    let heard = 0;
    await worker.subscribe('endless', () => pause(5).then(addTask), { group: 'crew', prefetch: 8 });
    await worker.subscribe('news', () => void heard++);
    await Promise.all(Array.from({ length: 20 }, addTask));
    for (let i = 1; i <= 10; i++) {
      helper.publish('news', '');
      await until(`message ${i}`, () => heard === i);
    }
  });
});
