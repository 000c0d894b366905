import assert from 'node:assert/strict';
import type { Agent, Message } from '../../../lib/client/index.js';
import { Encoding, LANE_CRITICAL } from '../../../lib/wire/frame.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { SHORT_HEARTBEAT } from '../../support/short-times.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { EventReader } from '../broker/event-reader.js';
import { closeAgents, nameOn } from '../broker/node.js';
import { RawAgent } from '../broker/raw-agent.js';
import { Arrivals, counted, range } from './arrivals.js';
import {
  ADMIN,
  ChangingFile,
  call,
  joinWith,
  jsonWith,
  outcomeOf,
  startSecured,
  tokenFor,
} from './secured.js';

const ALL = { publish: ['**'], subscribe: ['**'], groups: ['*'], send: { agents: ['*'] } };

const LIMITS = {
  agents: {
    'rate-*': { messages: '200/s' },
    'fast-*': { messages: '20000/s' },
    'heavy-*': { bytes: '100KiB/s' },
    'context-*': { bytes: '1MiB/s' },
    'http-*': { messages: '0.01/s' },
    'posted-*': { bytes: '100B/s' },
    'changed-*': { messages: '1/s' },
    'few-*': { connections: 2, subscriptions: 3, mailboxes: 1 },
  },
  types: {
    crawler: { messages: '200/s' },
    small: { connections: 2, subscriptions: 3 },
    maker: { mailboxes: 2 },
  },
};

describe('limits of agents and types', () => {
  let node: RunningNode;
  let file: ChangingFile;
  let admin: string;

  const refusals = (limit: string): Promise<number> => counted(node, `limit_refusals_total{limit="${limit}"`);
  const watch = async (pattern: string): Promise<Arrivals> =>
    Arrivals.of(await joinWith(node, `watcher-${pattern.split('.')[0]}`), pattern);

  before(async () => {
    file = new ChangingFile({ limits: LIMITS });
    node = await startSecured({ rightsFile: file.path, dataDir: tempDir('limits'), verifyChecksums: true });
    admin = await tokenFor('admin', ADMIN);
  });
  afterEach(closeAgents);
  after(() => node.stop());

  describe('rates', () => {
    it('slows the SDK to the rate in its token, and loses and reorders nothing', async () => {
      const arrivals = await watch('sdk');
      const agent = await joinWith(node, 'claimed', { ...ALL, rate: 200 });
      const padding = 'x'.repeat(10_000);
      let refused = 0;
      for (const n of range(280)) {
        if (agent.publish('sdk', { n, padding })) continue;
        refused++;
        await agent.drained();
      }
      await arrivals.keepRate(280, 200);
      assert.deepEqual(arrivals.numbers, range(280));
      assert.ok(refused > 0);
    });

    it('goes on with acks and subscriptions while publishes wait', async () => {
      const arrivals = await watch('busy');
      const boss = await joinWith(node, 'boss');
      const agent = await joinWith(node, 'rate-busy');
      agent.on('error', () => {});
      for (const n of range(5000)) agent.publish('busy', { n });
      await arrivals.reach(200);
      const tasks: Message[] = [];
      await agent.subscribe('task', (task) => void tasks.push(task), { group: 'busy', prefetch: 1 });
      await Promise.all(range(5).map((n) => boss.publish('task', { n }, { assured: true })));
      // With a prefetch of 1, each job needs the ack of the one before.
      await until('all tasks', () => tasks.length === 5);
      assert.ok(arrivals.numbers.length < 4000);
    });

    it('lets neither critical messages nor requests nor refused messages pass the rate', async () => {
      const server = await joinWith(node, 'server');
      const arrivals = await Arrivals.of(server, 'mixed');
      const agent = await joinWith(node, 'rate-mixed', { ...ALL, publish: ['mixed'] });
      agent.on('error', () => {});
      for (const n of range(130)) agent.publish('secret', { n }, { priority: 'critical' });
      for (const n of range(130)) agent.publish('mixed', { n }, { priority: 'critical' });
      assert.equal(await outcomeOf(agent.request('nobody', 'hello')), 'UNKNOWN_AGENT');
      arrivals.assertTook(261, 200);
    });

    it('holds a raw client that ignores credit to the rate, and keeps its connection (long)', async () => {
      const arrivals = await watch('raw');
      const agentId = 'fast-raw';
      const raw = await RawAgent.join(node.url, {
        agentId,
        token: await tokenFor(agentId),
        heartbeatInterval: SHORT_HEARTBEAT,
      });
      const writer = new FrameWriter(1024);
      const fields = { topic: 'raw', sender: raw.welcome!.sender, from: agentId, lane: LANE_CRITICAL };
      // These take longer than the silence that ends a connection.
      for (const batch of range(260)) {
        const frames = range(500).map((n) => {
          const payload = Buffer.from(JSON.stringify({ n: batch * 500 + n }));
          return Buffer.from(writer.publish({ ...fields, encoding: Encoding.json, payload }));
        });
        raw.socket.send(Buffer.concat(frames));
      }
      await arrivals.keepRate(130_000, 20_000);
      assert.deepEqual(arrivals.numbers, range(130_000));
      assert.deepEqual([raw.closed, raw.errors], [null, []]);
      raw.socket.close();
    });

    it('slows a JSON client, and answers each of its messages when it has passed', async () => {
      const arrivals = await watch('json');
      await (await joinWith(node, 'keeper')).subscribe('json', () => {}, { group: 'keepers' });
      const client = await jsonWith(node, 'rate-json');
      for (const n of range(260)) client.send({ op: 'publish', topic: 'json', data: { n }, ref: 1000 + n });
      client.send({ op: 'request', to: 'nobody', data: 1, ref: 2001 });
      client.send({ op: 'publish', topic: 'json', data: { n: 260 }, assured: true, ref: 2002 });
      await arrivals.keepRate(261, 200);
      await client.next('stored', 2002);
      assert.deepEqual(arrivals.numbers, range(261));
      assert.equal(client.all('ack').length, 260);
      assert.equal((await client.next('error', 2001)).code, 'UNKNOWN_AGENT');
      await client.leave();
    });

    it('keeps a rate of bytes', async () => {
      const arrivals = await watch('heavy');
      const agent = await joinWith(node, 'heavy-1');
      for (const n of range(130)) agent.publish('heavy', { n, padding: 'x'.repeat(1024) });
      await arrivals.keepRate(130, 100);
    });

    it('delivers the messages of closed connections in order, without refilling the bucket', async () => {
      const arrivals = await watch('left');
      const first = await joinWith(node, 'rate-left');
      first.publish('left', { n: 0 });
      await arrivals.reach(1);
      for (let n = 1; n < 260; n++) first.publish('left', { n });
      await first.close();
      const second = await jsonWith(node, 'rate-left');
      for (let n = 260; n < 280; n++) second.send({ op: 'publish', topic: 'left', data: { n } });
      await second.leave();
      await arrivals.keepRate(280, 200);
      assert.deepEqual(arrivals.numbers, range(280));
      assert.deepEqual([...arrivals.senders], ['rate-left']);
    });

    it('lets drain() wait for the last message, and report its refusal', async () => {
      const arrivals = await watch('drained');
      const agent = await joinWith(node, 'rate-drained', { ...ALL, publish: ['drained'] });
      const errors: string[] = [];
      agent.on('error', ({ code }) => errors.push(code));
      for (const n of range(260)) agent.publish('drained', { n });
      agent.publish('secret', { n: 260 });
      await agent.drain();
      assert.deepEqual(errors, ['FORBIDDEN_TOPIC']);
      await arrivals.keepRate(260, 200);
    });

    it('names the rate when a request times out behind waiting messages', async () => {
      const agent = await joinWith(node, 'rate-asker');
      agent.on('error', () => {});
      for (const n of range(5000)) agent.publish('unwatched', { n });
      await agent.agents({ id: agent.agentId });
      await assert.rejects(agent.request('nobody', 'hello', { timeout: 100 }), {
        code: 'TIMEOUT',
        message: /over its rate/,
      });
    });

    it('counts the wait against the time to live', async () => {
      const arrivals = await watch('ttl');
      const agent = await joinWith(node, 'rate-ttl');
      for (const n of range(260)) agent.publish('ttl', { n });
      agent.publish('ttl', { n: -1 }, { ttl: 100 });
      agent.publish('ttl', { n: 260 }, { ttl: 60_000 });
      await arrivals.reach(261);
      assert.deepEqual(arrivals.numbers, range(261));
    });

    it('shares the rate of a type among its agents on all shards, and starves none', async () => {
      const arrivals = await watch('crawl');
      const join = (slot: number): Promise<Agent> =>
        joinWith(node, nameOn(slot, 'crawler', 4), { ...ALL, type: 'crawler' });
      const [greedy, ...others] = await Promise.all(range(4).map(join));
      greedy.on('error', () => {});
      for (const n of range(5000)) greedy.publish('crawl', { n: -n });
      await arrivals.reach(200);
      for (const agent of others) for (const n of range(20)) agent.publish('crawl', { n: n + 1 });
      await until('the others', () => arrivals.numbers.filter((n) => n > 0).length === 60);
      arrivals.assertTook(arrivals.numbers.length, 200);
      assert.ok(arrivals.numbers.length < 2000);
    });

    it('answers HTTP with 429 and the time to wait', async () => {
      const headers = { Authorization: `Bearer ${await tokenFor('http-1', ALL)}`, Connection: 'close' };
      const post = (): Promise<Response> =>
        fetch(`${node.url.replace('ws', 'http')}/v1/publish/web`, { method: 'POST', headers, body: 'hi' });
      // Each request has a connection of its own, so they land on different shards. They go one by one,
      // because two shards that claim in the same microseconds may both get the token.
      const answers: Response[] = [];
      while (answers.length < 8) answers.push(await post());
      const bodies = await Promise.all(answers.map((answer) => answer.json()));
      const refused = answers.filter(({ status }) => status === 429);
      assert.equal(refused.length, 7);
      for (const { headers } of refused) assert.ok(Number(headers.get('retry-after')) > 1);
      const { code, message } = bodies[answers.indexOf(refused[0])];
      assert.equal(code, 'RATE_LIMITED');
      assert.match(message, /agent http-1 is over its rate of 0.01 messages\/s/);
      assert.equal(await refusals('messages'), 7);

      const token = await tokenFor('posted-1', ALL);
      assert.equal((await call(node, token, 'POST /v1/publish/web', 'x'.repeat(9000))).status, 202);
      assert.equal((await call(node, token, 'POST /v1/publish/web', 'x')).status, 429);
      assert.equal(await refusals('bytes'), 1);
    });

    it('takes a payload whose parts pass the rate only one by one', async () => {
      await (await joinWith(node, 'measurer')).work('measure', ({ payload }) => payload.length);
      const task = await (await joinWith(node, 'heavy-2')).task(
        { capability: 'measure' },
        Buffer.alloc(260_000),
      );
      assert.equal((await task.result()).data, 260_000);
    });

    it('slows large tasks down, and keeps their order', async () => {
      const order: number[] = [];
      await (await joinWith(node, 'reviewer')).work('review', ({ payload }) => void order.push(payload[0]));
      const asker = await joinWith(node, 'context-1');
      await Promise.all(
        range(15).map((n) =>
          asker.task({ capability: 'review' }, Buffer.alloc(n % 3 === 2 ? 1 : 250_000, n)),
        ),
      );
      await until('all tasks', () => order.length === 15);
      assert.deepEqual(order, range(15));
    });

    it('applies a changed file to standing connections and their waiting messages (long)', async () => {
      const arrivals = await watch('changed');
      const slow = await joinWith(node, 'changed-1');
      const free = await joinWith(node, 'later');
      const json = await jsonWith(node, 'changed-2');
      const delayed = await counted(node, 'publishes_delayed_total');
      for (const n of range(100)) slow.publish('changed', { n });
      for (const n of range(100)) json.send({ op: 'publish', topic: 'unwatched', data: n, ref: 1000 + n });
      json.send({ op: 'publish', topic: 'changed', data: { n: -1 }, ttl: 1, ref: 2000 });
      // A ping passes the messages that wait.
      await json.settle();
      assert.ok(json.all('ack').length < 100);
      await until('the count', async () => (await counted(node, 'publishes_delayed_total')) > delayed + 150);
      file.write({
        limits: { ...LIMITS, agents: { ...LIMITS.agents, 'changed-*': {}, later: { messages: 200 } } },
      });
      await json.next('ack', 2000);
      await json.leave();
      await arrivals.reach(100);
      assert.deepEqual(arrivals.numbers, range(100));
      const later = await watch('later');
      for (const n of range(250)) free.publish('later', { n });
      await later.keepRate(250, 200);
    });
  });

  describe('counts', () => {
    const small = (slot: number, name: string): Promise<Agent> =>
      joinWith(node, nameOn(slot, name, 4), { ...ALL, type: 'small' });
    const subscribe = (agent: Agent, pattern: string, group?: string): Promise<string> =>
      outcomeOf(agent.subscribe(pattern, () => {}, { group }));

    it('limits the connections of a type on the whole node, and lets an agent replace itself', async () => {
      (await small(0, 'one')).on('disconnect', () => {});
      const second = await small(1, 'two');
      await assert.rejects(small(2, 'three'), {
        code: 'LIMIT_REACHED',
        message: /limits the connections of the type small to 2/,
      });
      assert.equal(await refusals('connections'), 1);
      await small(0, 'one');
      await second.close();
      await until('a free place', async () => (await outcomeOf(small(2, 'three'))) === 'ok');
    });

    it('limits the subscriptions of a type, and frees those that end', async () => {
      await until('two places', async () => (await counted(node, 'sessions_held')) === 0);
      const [one, other] = [await small(0, 'one'), await small(3, 'two')];
      const first = await one.subscribe('a', () => {});
      assert.deepEqual([await subscribe(one, 'b'), await subscribe(other, 'c')], ['ok', 'ok']);
      await assert.rejects(
        other.subscribe('d', () => {}),
        { message: /subscriptions of the type small to 3/, details: { limit: 'subscriptions' } },
      );
      assert.equal(await refusals('subscriptions'), 1);
      await first.unsubscribe();
      await until('room', async () => (await subscribe(other, 'd')) === 'ok');
    });

    it('limits the mailboxes that the agents of a type create on different shards', async () => {
      const create = async (slot: number): Promise<string> =>
        subscribe(
          await joinWith(node, nameOn(slot, 'maker', 4), { ...ALL, type: 'maker' }),
          'made',
          `g${slot}`,
        );
      assert.deepEqual([await create(0), await create(1), await create(2)], ['ok', 'ok', 'LIMIT_REACHED']);
    });

    it('counts event streams as connections and subscriptions, and the patterns of a hello', async () => {
      const token = await tokenFor('few-streams', ALL);
      const streams: EventReader[] = [];
      const open = async (patterns: string): Promise<EventReader> => {
        const stream = new EventReader(node, `${patterns}&access_token=${token}`);
        streams.push(stream);
        await until('an answer', () => stream.status === 200 || stream.refusal !== '');
        return stream;
      };
      assert.equal((await open('pattern=a&pattern=b')).status, 200);
      assert.match(
        (await open('pattern=c&pattern=d')).refusal,
        /subscriptions of the agent few-streams to 3/,
      );
      await assert.rejects(
        jsonWith(node, 'few-streams', ALL, { subscriptions: ['c', 'd'] }),
        /LIMIT_REACHED/,
      );
      assert.equal((await open('pattern=c')).status, 200);
      await assert.rejects(joinWith(node, 'few-streams'), /connections of the agent few-streams to 2/);
      for (const stream of streams) stream.breakOff();
      await until('a free place', async () => (await outcomeOf(joinWith(node, 'few-streams'))) === 'ok');
    });

    it('refuses an agent that reconnects without end', async () => {
      const agentId = 'few-hellos';
      const hello = { op: 'hello', agentId, token: await tokenFor(agentId) };
      await until('a refusal', async () => {
        // The sockets open first, because a slow machine opens fewer in a second than the limit allows.
        const clients = await Promise.all(range(60).map(() => JsonClient.open(node.url, agentId)));
        for (const client of clients) client.send(hello);
        const answers = await Promise.all(clients.map((client) => client.next()));
        await Promise.all(clients.map((client) => client.leave()));
        return answers.some(({ code }) => code === 'RATE_LIMITED');
      });
    });

    it('counts a mailbox against its creator until it is removed', async () => {
      const refused = await refusals('mailboxes');
      const creator = await joinWith(node, 'few-mailboxes');
      assert.equal(await subscribe(creator, 'jobs', 'first'), 'ok');
      await creator.close();
      const agent = await joinWith(node, 'few-mailboxes');
      await assert.rejects(
        agent.subscribe('jobs', () => {}, { group: 'second' }),
        {
          code: 'LIMIT_REACHED',
          message: /mailboxes of the agent few-mailboxes to 1/,
        },
      );
      assert.equal(await refusals('mailboxes'), refused + 1);
      await (await agent.subscribe('jobs', () => {}, { group: 'first' })).unsubscribe();
      await until(
        'the removal',
        async () => (await call(node, admin, 'DELETE /v1/mailboxes/group:first:jobs')).status === 200,
      );
      await until('room', async () => (await subscribe(agent, 'jobs', 'second')) === 'ok');
    });
  });
});
