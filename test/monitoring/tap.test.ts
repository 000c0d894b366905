import assert from 'node:assert/strict';
import { get, type IncomingMessage } from 'node:http';
import { Readable } from 'node:stream';
import type { Agent } from '../../lib/client/index.js';
import type { Grant } from '../../lib/security/grant.js';
import { conversationOf, type TappedMessage } from '../../lib/telemetry/tap.js';
import { readTap } from '../../ops/dashboard/page/read-tap.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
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
import type { JsonClient } from '../support/json-client.js';
import { LostSample, TapReader } from '../support/tap-reader.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const TRACE = '4bf92f3577b34da6a3ce929d0e0e4736';
const traceparent = `00-${TRACE}-00f067aa0ba902b7-01`;
const RIGHTS = { agents: { filed: { admin: ['red.**'] } } };
const SHARDS = 6;
const MAX_RUNS = 5;

/** No right covers the payload of a reply, so even an admin sees none. */
const textOf = ({ topic, payload }: TappedMessage) =>
  topic.startsWith('_reply.') && payload === null ? 'reply' : payload?.data;
const textsOf = (messages: readonly TappedMessage[]) => messages.map(textOf).sort();

describe('the tap of two nodes', function () {
  this.timeout(120_000);
  const taps: TapReader[] = [];
  let file: ChangingFile;
  /** The taps are read on `a`. Alice is there too, and Bob is on `b`. */
  let a: RunningNode;
  let b: RunningNode;
  let alice: Agent;
  let bob: Agent;
  let other: Agent;
  let json: JsonClient;
  let root: string;

  before(async () => {
    file = new ChangingFile(RIGHTS);
    root = await tokenFor('root', ADMIN);
    a = await startSecured(
      { node: 'a', meshPort: 0, dataDir: tempDir('tap'), rightsFile: file.path },
      { mesh },
    );
    b = await startSecured(
      { node: 'b', meshPort: 0, dataDir: tempDir('tap'), shards: 2, join: a.meshAddresses },
      { mesh },
    );
    alice = await joinWith(a, nameOn(2, 'alice', 4));
    other = await joinWith(a, 'other');
    json = await jsonWith(a, nameOn(3, 'json', 4));
    bob = await joinWith(b, nameOn(1, 'red-bob'), undefined, { mailbox: true });
    bob.on('message', (message) => (message.replyTo === null ? undefined : `re: ${message.text()}`));
    await bob.subscribe('jobs.*', () => {}, { group: 'crew' });
    const calls = [
      () => alice.request(bob.agentId, ''),
      () => alice.send(bob.agentId, '', { assured: true }),
      () => alice.publish('jobs.first', '', { assured: true }),
    ];
    for (const one of calls) await until('the link', async () => (await outcomeOf(one())) === 'ok');
  });
  const closeTaps = () => Promise.all(taps.splice(0).map((tap) => tap.close()));
  afterEach(closeTaps);
  after(async () => {
    await closeAgents();
    await Promise.all([a.stop(), b.stop()]);
  });

  async function open(query = '', token = root): Promise<TapReader> {
    const tap = await TapReader.open(a.url, token, query);
    taps.push(tap);
    return tap;
  }

  const openMany = (length: number, token: string) =>
    Promise.all(Array.from({ length }, () => open('', token)));

  /** Asks the other node, so that the limits must hold across the cluster. */
  async function refusalOf(token: string): Promise<string> {
    const { body } = await call(b, token, 'GET /v1/tap');
    return `${body.code} ${body.message}`;
  }

  /** A test with exact counts. It runs again only if the tap itself has reported a lost sample. */
  function itCounts(title: string, test: () => Promise<void>): void {
    it(title, async () => {
      for (let run = 1; ; run++) {
        try {
          return await test();
        } catch (error) {
          if (!(error instanceof LostSample) || run === MAX_RUNS) throw error;
        }
        await closeTaps();
        // The next run must not count messages of this one.
        await Promise.all([alice.drained(), bob.drained()]);
        await alice.request(bob.agentId, '', { priority: 'background', timeout: 30_000 });
      }
    });
  }

  async function metric(node: RunningNode, name: string): Promise<number> {
    const page = (await call(node, root, 'GET /metrics')).body.text as string;
    const values = page.matchAll(new RegExp(`^flowbus_${name}\\S* (\\S+)$`, 'gm'));
    return [...values].reduce((sum, [, value]) => sum + Number(value), 0);
  }

  const untilOpenTaps = (count: number) =>
    until(
      `${count} taps on each shard`,
      async () => (await metric(a, 'taps')) + (await metric(b, 'taps')) === count * SHARDS,
    );

  async function flood(agent: Agent, count: number, topicOf: (i: number) => string): Promise<void> {
    for (let i = 0; i < count; i++) if (!agent.publish(topicOf(i), 'flood')) await agent.drained();
  }

  itCounts('shows each kind of message once, from whichever shard and node', async () => {
    await bob.subscribe('news', () => {});
    const tap = await open();
    const began = Date.now();
    alice.publish('news', { n: 1 }, { priority: 'high', traceparent });
    bob.publish('unheard', 'no subscriber');
    alice.send(bob.agentId, 'direct');
    await alice.send(bob.agentId, 'mail', { assured: true });
    await alice.publish('jobs.1', 'task', { assured: true });
    const reply = await alice.request(bob.agentId, 'question');
    json.send({ op: 'publish', topic: 'news', data: 'json' });
    await call(b, root, 'POST /v1/publish/jobs.2?assured=true', 'http');

    const messages = await tap.accountsFor(9);
    const address = `_agent.${bob.agentId}`;
    assert.deepEqual(
      messages.map((one) => [textOf(one), one.topic, one.from, one.node, one.assured]).sort(),
      [
        ['direct', address, alice.agentId, 'a', false],
        ['http', 'jobs.2', 'root', 'b', true],
        ['json', 'news', nameOn(3, 'json', 4), 'a', false],
        ['mail', address, alice.agentId, 'a', true],
        ['no subscriber', 'unheard', bob.agentId, 'b', false],
        ['question', address, alice.agentId, 'a', false],
        ['reply', reply.topic, bob.agentId, 'b', false],
        ['task', 'jobs.1', alice.agentId, 'a', true],
        ['{"n":1}', 'news', alice.agentId, 'a', false],
      ],
    );
    const withText = (text: string) => messages.find((one) => textOf(one) === text)!;
    const { lane, size, traceId, payload } = withText('{"n":1}');
    assert.deepEqual([lane, size, traceId, payload?.encoding], ['high', 7, TRACE, 'json']);
    const correlation = Buffer.from(reply.correlation!).toString('hex');
    assert.equal(withText('question').replyTo, reply.topic);
    assert.equal(withText('question').correlation, correlation);
    assert.equal(withText('reply').correlation, correlation);
    for (const { time } of messages) assert.ok(time > began - 60_000 && time < Date.now() + 60_000);
    assert.deepEqual(tap.samples[0], { messages: [], leftOut: 0, missing: [] });
  });

  itCounts('filters by pattern, lane and agent', async () => {
    const [pattern, lane, agent, all] = await Promise.all(
      ['pattern=x.*', 'lane=low', `agent=${alice.agentId}`, `pattern=x.*&lane=low&agent=${bob.agentId}`].map(
        (query) => open(query),
      ),
    );
    alice.on('message', () => {});
    await other.request(bob.agentId, 'not of alice');
    await alice.request(bob.agentId, 'ask');
    other.send(alice.agentId, 'to alice');
    bob.publish('y', 'y low', { priority: 'low' });
    bob.publish('x.1', 'x normal');
    bob.publish('x.1', 'x low', { priority: 'low' });
    assert.deepEqual(textsOf(await pattern.accountsFor(2)), ['x low', 'x normal']);
    assert.deepEqual(textsOf(await lane.accountsFor(2)), ['x low', 'y low']);
    assert.deepEqual(textsOf(await agent.accountsFor(3)), ['ask', 'reply', 'to alice']);
    assert.deepEqual(textsOf(await all.accountsFor(1)), ['x low']);
  });

  itCounts('follows a whole conversation through a flood on its topic', async () => {
    const tap = await open(`conversation=${TRACE},C0FFEE`);
    await flood(alice, 5000, () => 'talk');
    await alice.request(bob.agentId, 'step 0', { traceparent });
    await alice.request(bob.agentId, 'another request');
    for (let i = 1; i <= 30; i++) {
      alice.publish('talk', `step ${i}`, { correlation: Buffer.from('c0ffee', 'hex') });
      alice.publish('talk', 'another tag', { correlation: Buffer.from('c0ffee00', 'hex') });
    }
    await alice.publish('jobs.1', 'step 31', { assured: true, traceparent });
    const timeline = await tap.accountsFor(33);
    const texts = timeline.map(textOf);
    assert.deepEqual(
      texts.filter((text) => text !== 'reply'),
      Array.from({ length: 32 }, (_, i) => `step ${i}`),
    );
    assert.deepEqual(
      conversationOf(timeline[texts.indexOf('reply')]),
      conversationOf(timeline[texts.indexOf('step 0')]),
    );
  });

  itCounts(
    'cuts payloads between characters, and keeps a sample of large ones within its bound',
    async () => {
      const tap = await open();
      alice.publish('cut.text', '€'.repeat(1000));
      alice.publish('cut.bytes', new Uint8Array(2000).fill(255));
      const [text, bytes] = await tap.accountsFor(2);
      assert.deepEqual(text.payload, { encoding: 'text', data: '€'.repeat(341), base64: false, cut: true });
      const data = Buffer.alloc(1024, 255).toString('base64');
      assert.deepEqual(
        [bytes.size, bytes.payload],
        [2000, { encoding: 'bytes', data, base64: true, cut: true }],
      );
      // JSON needs six bytes for each of these characters.
      for (let i = 0; i < 300; i++) bob.publish('cut.wide', '\0'.repeat(1024));
      await tap.accountsFor(302);
      for (const sample of tap.samples) assert.ok(JSON.stringify(sample).length < 80 * 1024);
    },
  );

  itCounts('keeps rare topics visible beside floods, and counts every message', async () => {
    const tap = await open();
    for (let round = 0; round < 5; round++) {
      await Promise.all([
        flood(alice, 20_000, () => 'orders.flood'),
        flood(bob, 10_000, (i) => `sensor.${i % 500}`),
      ]);
      alice.publish('orders.rare', `order ${round}`);
      bob.publish('alarm', `alarm ${round}`);
    }
    const messages = await tap.accountsFor(150_010);
    assert.equal(messages.filter(({ payload }) => payload?.data !== 'flood').length, 10);
    for (const sample of tap.samples) assert.ok(sample.messages.length <= 100);
  });

  itCounts('names the topic of each message in a run with several topics', async () => {
    await alice.subscribe('mixed.*', () => {});
    const publishAll = () => {
      for (const n of [1, 1, 2, 3, 2, 2, 1]) alice.publish(`mixed.${n}`, `mixed.${n}`);
    };
    // Only topics with ids share a run. The reply follows the announcements of the ids.
    for (let i = 0; i < 3; i++) publishAll();
    await alice.request(bob.agentId, '');
    const tap = await open();
    publishAll();
    for (const { topic, payload } of await tap.accountsFor(7)) assert.equal(topic, payload?.data);
  });

  it('changes nothing that a publisher sees', async () => {
    const outcomes = async () => {
      const unrouted = await metric(a, 'routed_total[^ ]*none');
      const { stored } = await alice.publish('jobs.1', '', { assured: true });
      const noMailbox = await outcomeOf(alice.publish('void', '', { assured: true }));
      const noAgent = await outcomeOf(alice.request('nobody', ''));
      const noResponder = await new Promise((resolve) => {
        alice.once('error', ({ code }) => resolve(code));
        alice.publish('void', '', { replyTo: 'answers' });
      });
      return [stored, noMailbox, noAgent, noResponder, (await metric(a, 'routed_total[^ ]*none')) - unrouted];
    };
    const expected = [1, 'NO_MAILBOX', 'UNKNOWN_AGENT', 'UNKNOWN_AGENT', 2];
    assert.deepEqual(await outcomes(), expected);
    await open();
    assert.deepEqual(await outcomes(), expected);
  });

  itCounts('holds no publisher for a reader that hangs', async () => {
    const response = await new Promise<IncomingMessage>((resolve) =>
      get(
        { ...a.address, path: '/v1/tap', agent: false, headers: { Authorization: `Bearer ${root}` } },
        resolve,
      ),
    );
    const holds = await metric(a, 'holds_total');
    const count = 20_000;
    for (let i = 0; i < count; i++) if (!alice.publish('heavy', 'x'.repeat(1000))) await alice.drained();
    await alice.request(bob.agentId, '');
    assert.equal(await metric(a, 'holds_total'), holds);
    let seen = 0;
    for await (const { messages, leftOut, missing } of readTap(Readable.toWeb(response) as ReadableStream)) {
      if (missing.length > 0) throw new LostSample(`No sample came from ${missing}.`);
      seen += messages.length + leftOut;
      if (seen >= count + 2) break;
    }
    assert.equal(seen, count + 2);
  });

  itCounts('shows an admin only its topics, and only the payloads that it may subscribe to', async () => {
    const as = async (grant: Grant) => open('', await tokenFor('admin', grant));
    const red = await as({ admin: ['red.**', '!red.hidden', '_agent.red-*'], subscribe: ['red.open'] });
    const topicsOnly = await as({ admin: ['red.**'] });
    const reader = await as({ admin: 'read' });
    for (const agent of [alice, bob]) await flood(agent, 500, () => 'blue.news');
    const reply = await alice.request(bob.agentId, 'secret');
    for (const topic of ['red.hidden', 'red.closed', 'red.open']) bob.publish(topic, topic);
    const shown = await red.accountsFor(4);
    assert.deepEqual(shown.map(({ topic, payload }) => [topic, payload?.data]).sort(), [
      [`_agent.${bob.agentId}`, undefined],
      [reply.topic, undefined],
      ['red.closed', undefined],
      ['red.open', 'red.open'],
    ]);
    assert.ok((await topicsOnly.accountsFor(3)).every(({ topic }) => topic.startsWith('red.')));
    assert.ok((await reader.accountsFor(1005)).every(({ payload }) => payload === null));
  });

  it('refuses a client without the admin right, a token in the address, and bad filters', async () => {
    const codeOf = async (token: string, query: string) =>
      (await call(a, token, `GET /v1/tap?${query}`)).body.code;
    assert.equal(await codeOf(await tokenFor('user', { subscribe: ['**'] }), ''), 'FORBIDDEN');
    assert.equal(await codeOf('', `access_token=${root}`), 'UNAUTHORIZED');
    assert.equal(await codeOf(root, 'pattern=a..b'), 'BAD_PATTERN');
    const ids = Array(9).fill('ab').join();
    for (const query of ['lane=fast', 'agent=a.b', 'topic=a', 'lane=low&lane=high'])
      assert.equal(await codeOf(root, query), 'BAD_OPTION', query);
    for (const id of ['xyz', 'abc', 'ab,', ids, 'ab'.repeat(65)])
      assert.equal(await codeOf(root, `conversation=${id}`), 'BAD_OPTION', id);
  });

  it('ends when its token is revoked, or its admin rights change', async () => {
    const revoked = await open('', await tokenFor('leaver', { admin: 'read' }));
    const filed = await open('', await tokenFor('filed', null));
    await call(a, root, 'POST /v1/revocations/leaver');
    assert.equal(await revoked.ended, 'TOKEN_REVOKED');
    file.write({ agents: { filed: { admin: ['red.1'] } } });
    assert.equal(await filed.ended, 'RIGHT_WITHDRAWN');
  });

  it('exists only while it is read, and at most 16 times', async () => {
    await untilOpenTaps(0);
    await openMany(8, root);
    assert.match(await refusalOf(root), /^LIMIT_REACHED root has 8 open taps/);
    await openMany(8, await tokenFor('second', ADMIN));
    await untilOpenTaps(16);
    assert.match(await refusalOf(await tokenFor('third', ADMIN)), /^LIMIT_REACHED The cluster has 16/);
    await closeTaps();
    await untilOpenTaps(0);
  });

  it('stays available to an operator, however many the admins of teams open', async () => {
    const adminOf = (team: string, number: number) =>
      tokenFor(`${team}-${number}`, { admin: [`${team}.**`] });
    for (const team of ['red', 'blue', 'green']) {
      await openMany(4, await adminOf(team, 1));
      assert.match(await refusalOf(await adminOf(team, 2)), /^LIMIT_REACHED .* these topics have 4/);
    }
    assert.match(await refusalOf(await adminOf('pink', 1)), /^LIMIT_REACHED .* some topics have 12/);
    await openMany(4, root);
    await closeTaps();
    await untilOpenTaps(0);
  });

  it('goes on without a silent node, and names it', async () => {
    const tap = await open();
    const pids = [0, 1].map((slot) => pidOf(b, slot));
    for (const pid of pids) process.kill(pid, 'SIGSTOP');
    try {
      await until('a message beside the missing node', () => {
        alice.publish('meanwhile', '');
        return tap.samples.some(({ messages, missing }) => messages.length > 0 && missing.includes('b'));
      });
    } finally {
      for (const pid of pids) process.kill(pid, 'SIGCONT');
    }
    await until('the return of the node', () => tap.samples.at(-1)!.missing.length === 0);
  });

  it('closes on the other node when the node of its reader stops', async () => {
    const tap = await open();
    await Promise.all([alice.close(), other.close(), json.leave()]);
    await a.stop();
    await tap.ended;
    await until('the end of the lease', async () => (await metric(b, 'taps')) === 0);
  });
});

describe('the tap of a node without tokens, mesh or journal', () => {
  it('sees the shards that wake and the agents that move to them', async () => {
    const node = await startBroker({ shards: 4, minShards: 1 }, { cores: 4 });
    try {
      const names = [0, 1, 2, 3].map((slot) => nameOn(slot, 'mover', 4));
      const movers = await Promise.all(names.map((name) => join(node.url, name)));
      const tap = await TapReader.open(node.url, '', 'pattern=moved');
      await wakeAll(node);
      const shards = async () =>
        new Set((await movers[0].agents({ online: true })).map(({ shard }) => shard));
      await until('the handovers', async () => (await shards()).size === 4);
      await until('a message of each agent', () => {
        for (const agent of movers) agent.publish('moved', agent.agentId);
        return new Set(tap.messages.map(({ payload }) => payload?.data)).size === names.length;
      });
      await tap.close();
    } finally {
      await closeAgents();
      await node.stop();
    }
  });
});
