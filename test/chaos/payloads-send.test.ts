/**
 * The SDK sends large and packed payloads. As by default, `maxBuffered` equals `maxMessage`. One largest payload
 * fills a sender's share of the pool.
 */
import assert from 'node:assert/strict';
import { generateKeyPairSync, randomBytes } from 'node:crypto';
import type { Agent, ConnectOptions, FlowbusError, Message } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, nameOn, startBroker } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { type SlowLine, slowLine } from './slow-line.js';

const SHARDS = 4;
const KiB = 1024;
const MiB = 1024 * KiB;
const MAX_MESSAGE = 2 * MiB;
const LARGEST = randomBytes(MAX_MESSAGE);
const LARGE = LARGEST.subarray(0, 300 * KiB);
const TEXT = 'The quick brown fox jumps over the lazy dog. '.repeat(1000);
const QUICKLY_BACK = { reconnect: { minDelay: 1, maxDelay: 1 } };

const same = (got: Uint8Array, sent: Uint8Array): void => assert.equal(Buffer.compare(got, sent), 0);
const sizesOf = (messages: readonly Message[]): number[] => messages.map(({ payload }) => payload.length);

describe('sending large payloads', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let serial = 0;
  let topic: string;
  let sender: Agent;
  let receiver: Agent;
  let got: Message[];
  let errors: FlowbusError[];
  const proxies: { close(): void }[] = [];

  async function joinSender(options: ConnectOptions = {}, url = node.url): Promise<Agent> {
    const agent = await join(url, {
      agentId: nameOn(1, `sender-${++serial}`, SHARDS),
      maxBuffered: MAX_MESSAGE,
      ...options,
    });
    return agent.on('error', (error) => errors.push(error));
  }

  async function openProxy(port = node.address.port): Promise<TcpProxy> {
    const proxy = await TcpProxy.open(port);
    proxies.push(proxy);
    return proxy;
  }

  async function openLine(bytesPerSecond: number): Promise<SlowLine> {
    const line = await slowLine(node.address.port, bytesPerSecond);
    proxies.push(line);
    return line;
  }

  /** Fills the sender's share with a payload whose reader gets nothing, until the result is called. */
  async function fillPool({ forUrgent = true } = {}): Promise<() => void> {
    const proxy = await openProxy();
    const reader = await join(proxy.url);
    await reader.subscribe(`${topic}.filler`, () => {});
    const thaw = proxy.freeze();
    sender.publish(`${topic}.filler`, LARGEST);
    await sender.flush();
    if (forUrgent) sender.publish(`${topic}.filler`, LARGEST, { priority: 'high' });
    await sender.flush();
    return thaw;
  }

  const arrived = (count: number): Promise<void> =>
    until(
      () => `${count} messages, but ${sizesOf(got)} and ${errors}`,
      () => got.length >= count,
    );

  before(async () => {
    node = await startBroker({
      shards: SHARDS,
      dataDir: tempDir('payloads-send'),
      maxMessage: MAX_MESSAGE,
      payloadPool: 4 * MAX_MESSAGE,
    });
  });
  after(() => node.stop());
  beforeEach(async () => {
    topic = `topic-${++serial}`;
    got = [];
    errors = [];
    sender = await joinSender();
    const agentId = nameOn(2, `receiver-${serial}`, SHARDS);
    receiver = await join(node.url, { agentId, capabilities: [topic], mailbox: true });
    await receiver.subscribe(`${topic}.*.*`, (message) => void got.push(message));
    await receiver.subscribe(topic, (message) => void got.push(message));
  });
  afterEach(async () => {
    await closeAgents();
    for (const proxy of proxies.splice(0)) proxy.close();
  });

  it('takes the largest payload in every call, and copies it during the call', async () => {
    receiver.on('message', (message) =>
      message.replyTo === null ? void got.push(message) : message.payload,
    );
    const changing = Buffer.from(LARGEST);
    sender.publish(topic, changing);
    changing.fill(0);
    await sender.drained();
    sender.sendTo({ capability: topic }, LARGEST);
    await sender.flush();
    await sender.sendTo({ capability: topic }, LARGEST, { all: true });
    assert.deepEqual(await sender.send(receiver.agentId, LARGEST, { assured: true }), { stored: 1 });
    same((await sender.request({ capability: topic }, LARGEST, { timeout: 30_000 })).payload, LARGEST);
    await arrived(4);
    for (const { payload } of got) same(payload, LARGEST);
    assert.deepEqual(errors, []);
  });

  it('refuses a larger payload and a large last value at once', async () => {
    const tooLarge = new Uint8Array(MAX_MESSAGE + 1);
    const refusal = { code: 'PAYLOAD_TOO_LARGE', message: /maxMessage is 2097152/ };
    assert.throws(() => sender.publish(topic, tooLarge, { compress: true }), refusal);
    assert.throws(() => sender.sendTo({ capability: topic }, tooLarge), refusal);
    await assert.rejects(sender.request(receiver.agentId, tooLarge), refusal);
    await assert.rejects(sender.task(receiver.agentId, tooLarge), refusal);
    assert.throws(() => sender.publish(topic, LARGE, { retain: true }), /last value must fit/);
    assert.throws(() => sender.publish(topic, 'x', { compress: 'yes' as never }), { code: 'BAD_OPTION' });
    assert.deepEqual([sender.counts.published, sender.counts.waitingBytes], [0, 0]);
  });

  it('stores assured messages of each size around that of a frame, and reports a missing mailbox', async () => {
    receiver.on('message', (message) => void got.push(message));
    const sizes = Array.from({ length: 20 }, (_, i) => 64 * KiB - 50 * i);
    await Promise.all(
      sizes.map((size) => sender.send(receiver.agentId, LARGE.subarray(0, size), { assured: true })),
    );
    await arrived(sizes.length);
    assert.deepEqual(sizesOf(got), sizes);
    await assert.rejects(sender.send('nobody', LARGE, { assured: true }), { code: 'NO_MAILBOX' });
    await assert.rejects(sender.request('nobody', LARGE), { code: 'UNKNOWN_AGENT' });
  });

  it('keeps the order of a topic and priority, and lets all other messages pass', async () => {
    const thaw = await fillPool();
    for (const payload of [LARGE, 'a', LARGE.subarray(1), 'bb']) sender.publish(topic, payload);
    sender.publish(topic, TEXT, { compress: true });
    sender.publish(topic, 'ccc');
    sender.publish(topic, 'high', { priority: 'high' });
    sender.publish(`${topic}.other.topic`, 'other');
    await arrived(2);
    thaw();
    await arrived(8);
    assert.deepEqual(sizesOf(got), [4, 5, LARGE.length, 1, LARGE.length - 1, 2, TEXT.length, 3]);
  });

  it('lets no urgent last value pass an older one that waits', async () => {
    sender.publish(topic, LARGE);
    sender.publish(topic, 'old', { retain: true });
    sender.publish(topic, 'new', { retain: true, priority: 'critical' });
    await sender.flush();
    const values: string[] = [];
    await sender.subscribe(topic, (message) => void values.push(message.text()));
    await until('the last value', () => values.length > 0);
    assert.deepEqual(values, ['new']);
  });

  it('packs what shrinks, and signs the real payload', async () => {
    const { privateKey, publicKey } = generateKeyPairSync('ed25519');
    const line = await openLine(100 * MiB);
    const signer = await joinSender({ signingKey: privateKey }, line.url);
    const checker = await join(node.url, { trustedKeys: publicKey });
    await checker.subscribe(`${topic}.signed`, (message) => void got.push(message));
    for (const payload of [TEXT, { text: TEXT.repeat(20) }])
      signer.publish(`${topic}.signed`, payload, { compress: true, correlation: Uint8Array.of(1) });
    await arrived(2);
    assert.ok(line.longestQueue < 20 * KiB, `${line.longestQueue} bytes`);
    signer.publish(`${topic}.signed`, LARGE, { compress: true });
    await arrived(3);
    assert.deepEqual([got[0].text(), got[1].json()], [TEXT, { text: TEXT.repeat(20) }]);
    same(got[2].payload, LARGE);
    assert.deepEqual(
      got.map(({ encoding, verified }) => `${encoding} ${verified}`),
      ['text true', 'json true', 'bytes true'],
    );
  });

  it('asks the publisher to wait while the pool is full, and throws beyond its bound', async () => {
    const thaw = await fillPool();
    const pressure: boolean[] = [];
    sender.on('pressure', ({ active }) => pressure.push(active));
    assert.equal(sender.publish(topic, LARGE), true);
    for (let i = 0; i < 4; i++) assert.equal(sender.publish(topic, LARGEST), false);
    assert.throws(() => sender.publish(topic, LARGEST), { code: 'BUFFER_FULL' });
    assert.ok(sender.counts.waitingBytes > 4 * MAX_MESSAGE);
    assert.equal(sender.publish(`${topic}.nobody`, 'small'), true);
    await sender.drained(`${topic}.nobody`);
    await assert.rejects(sender.flush({ timeout: 50 }), { code: 'TIMEOUT', message: /unsent bytes/ });
    const drained = sender.drained(topic).then(() => sender.counts.waitingBytes);
    thaw();
    assert.ok((await drained) <= MAX_MESSAGE / 2);
    await sender.drain();
    await arrived(5);
    assert.deepEqual([pressure, errors], [[true, false], []]);
  });

  it('gives POOL_FULL when the time ends first, and sends none of those messages later', async () => {
    receiver.on('message', (message) => void got.push(message));
    const { agentId } = receiver;
    const thaw = await fillPool();
    const stop = new AbortController();
    sender.send(agentId, LARGE, { ttl: 1000 });
    const calls = [
      assert.rejects(sender.request(agentId, LARGE, { timeout: 1000 }), { code: 'POOL_FULL' }),
      assert.rejects(sender.send(agentId, LARGE, { assured: true, timeout: 1000 }), { code: 'POOL_FULL' }),
      assert.rejects(sender.request(agentId, LARGE, { signal: stop.signal }), { code: 'ABORTED' }),
      assert.rejects(sender.flush(), { code: 'POOL_FULL' }),
    ];
    stop.abort();
    await Promise.all(calls);
    assert.deepEqual(
      errors.map(({ code }) => code),
      ['POOL_FULL'],
    );
    thaw();
    sender.send(agentId, LARGEST);
    await arrived(1);
    assert.deepEqual(sizesOf(got), [LARGEST.length]);
  });

  it('lets large replies and urgent messages pass those that wait for the pool', async () => {
    sender.on('message', () => LARGEST);
    const thaw = await fillPool({ forUrgent: false });
    sender.publish(topic, LARGEST);
    same((await receiver.request(sender.agentId, '', { timeout: 30_000 })).payload, LARGEST);
    sender.publish(topic, LARGE, { priority: 'high' });
    await arrived(1);
    assert.deepEqual(sizesOf(got), [LARGE.length]);
    thaw();
    await arrived(2);
  });

  it('tells the asker of a reply that cannot be sent', async () => {
    sender.on('message', (message) => void message.reply(LARGE, { ttl: 1000 }));
    const thaw = await fillPool();
    await assert.rejects(receiver.request(sender.agentId, ''), {
      code: 'HANDLER_FAILED',
      message: /payloadPool/,
    });
    thaw();
  });

  it('tells the asker at once of a reply for which too many large ones wait', async () => {
    sender.on('message', () => LARGEST);
    const thaw = await fillPool();
    const asks = Array.from({ length: 8 }, () => receiver.request(sender.agentId, '', { timeout: 30_000 }));
    const settled = Promise.allSettled(asks);
    await assert.rejects(Promise.all(asks), { code: 'HANDLER_FAILED', message: /maxBuffered/ });
    thaw();
    await settled;
  });

  it('frees the upload of a request that is given up', async () => {
    const line = await openLine(MiB);
    const slow = await joinSender({}, line.url);
    await assert.rejects(slow.request(receiver.agentId, LARGEST, { timeout: 200 }), { code: 'TIMEOUT' });
    slow.publish(topic, LARGE, { ttl: 10_000 });
    await slow.flush();
    await arrived(1);
  });

  it('counts the messages that close() cannot send, and sends the others', async () => {
    const leaving = await joinSender();
    leaving.publish(topic, TEXT, { compress: true });
    await leaving.close();
    await arrived(1);
    const thaw = await fillPool();
    sender.publish(topic, LARGE);
    sender.publish(topic, 'behind');
    await sender.close();
    thaw();
    assert.deepEqual(
      errors.map(({ code, cause }) => [code, cause]),
      [['MESSAGES_LOST', { lost: 2 }]],
    );
  });

  it('begins uploads again in a new session, and loses nothing', async () => {
    const line = await openLine(4 * MiB);
    const proxy = await openProxy(Number(new URL(line.url).port));
    const agent = await joinSender(QUICKLY_BACK, proxy.url);
    receiver.on('message', (message) =>
      message.replyTo === null ? void got.push(message) : message.payload,
    );
    for (const size of [1.5 * MiB, 1, 1.5 * MiB + 1]) agent.publish(topic, LARGEST.subarray(0, size));
    const replies = [1, 2].map((from) =>
      agent.request(receiver.agentId, LARGE.subarray(from), { timeout: 30_000 }),
    );
    const stored = agent.send(receiver.agentId, LARGE, { assured: true, timeout: 30_000 });
    await until('the first upload', () => line.longestQueue > 60 * KiB);
    proxy.cut();
    // A namesake ends the session, so the reply address changes.
    await (await join(node.url, agent.agentId)).close();
    proxy.release();
    assert.deepEqual(sizesOf(await Promise.all(replies)), [LARGE.length - 1, LARGE.length - 2]);
    await stored;
    await agent.flush();
    await arrived(4);
    assert.deepEqual(sizesOf(got.filter((message) => message.topic === topic)), [
      1.5 * MiB,
      1,
      1.5 * MiB + 1,
    ]);
  });

  it('lets a critical message pass on a slow line, in both directions, and keeps the heartbeat (alone)', async () => {
    const line = await openLine(MiB);
    const slow = await joinSender({ heartbeatInterval: 500 }, line.url);
    slow.on('disconnect', ({ message }) => errors.push(new Error(message) as FlowbusError));
    const echoes: Message[] = [];
    await slow.subscribe(topic, (message) => void echoes.push(message));
    slow.publish(topic, LARGEST.subarray(0, MiB));
    await until('the upload', () => line.longestQueue > 60 * KiB);
    slow.publish(topic, 'up', { priority: 'critical' });
    await arrived(2);
    sender.publish(topic, 'down', { priority: 'critical' });
    await until('the echoes', () => echoes.length === 3);
    assert.deepEqual([sizesOf(echoes), errors], [[2, 4, MiB], []]);
    assert.ok(line.longestQueue < 200 * KiB, `${line.longestQueue} bytes have waited on the line`);
  });

  it('waits for the ack of an assured publish beyond 5 s while its upload moves', async () => {
    const line = await openLine(MAX_MESSAGE / 5.2);
    const slow = await joinSender({}, line.url);
    assert.deepEqual(await slow.send(receiver.agentId, LARGEST, { assured: true }), { stored: 1 });
  });

  it('carries several large tasks at once, in order, and their results', async () => {
    const sizes: number[] = [];
    await receiver.work(topic, ({ payload }) => {
      sizes.push(payload.length);
      return payload;
    });
    const payloads = [1.5 * MiB, 1, 1.5 * MiB + 1, 62 * KiB].map((size) => LARGEST.subarray(0, size));
    const tasks = await Promise.all(payloads.map((payload) => sender.task({ capability: topic }, payload)));
    for (const [i, task] of tasks.entries()) same((await task.result()).payload, payloads[i]);
    assert.deepEqual(
      sizes,
      payloads.map(({ length }) => length),
    );
  });

  it('carries large and packed questions, answers and notes', async () => {
    const long = TEXT.repeat(3);
    await receiver.work(
      topic,
      async (task) => {
        const answer = await task.ask(task.text());
        return { answer, notes: (await task.notes.take()).map(({ payload }) => payload.length) };
      },
      { compress: true },
    );
    const task = await sender.task({ capability: topic }, TEXT, { compress: true });
    await Promise.all([task.send(LARGE), task.send('x'), task.send(TEXT, { compress: true })]);
    for await (const step of task) if (step.kind === 'question') await task.answer(step.text.repeat(3));
    assert.deepEqual((await task.result()).json(), { answer: long, notes: [LARGE.length, 1, TEXT.length] });
  });
});
