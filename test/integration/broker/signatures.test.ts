/** A signature must survive every way from a publisher to a handler. The two agents are on different shards. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, sign, verify } from 'node:crypto';
import type { Agent, ConnectOptions, Message, Reconnect } from '../../../lib/client/index.js';
import type { LetterPage } from '../../../lib/dead-letter.js';
import { Encoding } from '../../../lib/wire/frame.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { signedBytes } from '../../support/signed-bytes.js';
import { closeSockets } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, nameOn, startBroker } from './node.js';
import { TcpProxy } from './proxy.js';

const SHARDS = 4;
const ALICE = generateKeyPairSync('ed25519');
const BOB = generateKeyPairSync('ed25519');

describe('signed messages', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let serial = 0;
  let aliceOptions: ConnectOptions;
  let alice: Agent;
  let bob: Agent;
  let got: Message[];
  const keep = (message: Message): void => void got.push(message);

  before(async () => {
    const dataDir = tempDir('signatures');
    node = await startBroker({
      shards: SHARDS,
      dataDir,
      history: ['kept.*'],
      retryBase: 1,
      resumeWindow: 100,
    });
  });
  after(() => node.stop());
  beforeEach(async () => {
    got = [];
    const [a, b] = [nameOn(1, `alice-${++serial}`, SHARDS), nameOn(2, `bob-${serial}`, SHARDS)];
    const trustedKeys = { [a]: ALICE.publicKey, [b]: BOB.publicKey };
    aliceOptions = { agentId: a, signingKey: ALICE.privateKey, trustedKeys };
    const skills = { capabilities: [`skill-${serial}`], mailbox: true };
    alice = await join(node.url, aliceOptions);
    bob = await join(node.url, { agentId: b, signingKey: BOB.privateKey, trustedKeys, ...skills });
  });
  afterEach(async () => {
    await closeSockets();
    await closeAgents();
  });

  /** Waits for messages with these payloads, in any order, and checks that each is verified. */
  async function assertVerified(texts: readonly string[]): Promise<void> {
    await until('the messages', () => got.length >= texts.length);
    assert.deepEqual(
      got.map((message) => `${message.text()} ${message.verified}`).sort(),
      texts.map((text) => `${text} true`).sort(),
    );
  }

  const numbers = (count: number): string[] => Array.from({ length: count }, (_, i) => String(i));

  it('are verified live, before and after their topic has an id', async () => {
    await bob.subscribe('live.*', keep);
    for (const text of numbers(40)) {
      alice.publish('live.one', text);
      if (text.endsWith('9')) await until('a round', () => got.length > Number(text));
    }
    await assertVerified(numbers(40));
  });

  it('are verified when sent to an agent or a capability, live or assured', async () => {
    const target = { capability: `skill-${serial}` };
    bob.on('message', keep);
    await bob.subscribe(target, keep);
    await until('the record', async () => (await alice.agents(target)).length === 1);
    alice.send(bob.agentId, 'send');
    alice.sendTo(target, 'sendTo');
    await alice.send(bob.agentId, 'mailbox', { assured: true });
    await alice.sendTo(target, 'capability', { assured: true, delay: 1 });
    await assertVerified(['send', 'sendTo', 'mailbox', 'capability']);
  });

  it('are verified as a request and as its reply', async () => {
    bob.on('message', (message) => message.verified);
    const reply = await alice.request(bob.agentId, 'verified?');
    assert.deepEqual([reply.json(), reply.verified], [true, true]);
  });

  it("are not verified if an agent signs with another agent's key, or not at all", async () => {
    bob.on('message', (message) => message.verified);
    for (const keys of [{ signingKey: BOB.privateKey }, {}]) {
      await alice.close();
      alice = await join(node.url, { agentId: aliceOptions.agentId, ...keys });
      assert.equal((await alice.request(bob.agentId, 'verified?')).json(), false);
    }
  });

  it('are verified in a group, also in bursts of assured messages with equal payloads', async () => {
    await bob.subscribe('burst.*', keep, { group: 'crew' });
    // Equal payloads have equal signatures, so only the second burst can form runs.
    const bursts = [numbers(100), Array<string>(100).fill('same')];
    for (const texts of bursts)
      await Promise.all(texts.map((text) => alice.publish('burst.one', text, { assured: true })));
    alice.publish('burst.one', 'live');
    await assertVerified([...bursts.flat(), 'live']);
  });

  it('are verified when redelivered, and when replayed as a dead letter', async () => {
    bob.on('message', (message) => {
      if (got.push(message) < 3) return message.nack('not yet');
    });
    await alice.send(bob.agentId, 'task', { assured: true, ttl: 60_000, retry: { maxAttempts: 2 } });
    const letters = `${node.url.replace('ws', 'http')}/v1/dead-letters`;
    const query = `?mailbox=agent:${bob.agentId}`;
    const page = async () => (await (await fetch(letters + query)).json()) as LetterPage;
    await until('the dead letter', async () => (await page()).letters.length === 1);
    assert.equal((await fetch(`${letters}/replay${query}`, { method: 'POST' })).status, 200);
    await assertVerified(['task', 'task', 'task']);
    assert.equal(got[1].redelivered, 1);
  });

  it('are verified from the history and as last values, and an empty one clears a value', async () => {
    const live: Message[] = [];
    await alice.subscribe('*.one', (message) => void live.push(message));
    alice.publish('kept.one', 'past');
    alice.publish('cleared.one', 'gone', { retain: true });
    alice.publish('cleared.one', '', { retain: true });
    alice.publish('value.one', 'last', { retain: true });
    await until('the publishes', () => live.length === 4);
    await bob.subscribe('cleared.*', keep);
    await bob.subscribe('kept.*', keep, { replay: 1 });
    await bob.subscribe('value.*', keep);
    await assertVerified(['past', 'last']);
    assert.ok(got.every(({ replayed, retained }) => replayed || retained));
  });

  it('are verified after they waited for a new session', async () => {
    const proxy = await TcpProxy.open(node.address.port);
    try {
      await alice.close();
      alice = await join(proxy.url, { ...aliceOptions, reconnect: { minDelay: 1, maxDelay: 10 } });
      const reconnects: Reconnect[] = [];
      alice.on('reconnect', (reconnect) => reconnects.push(reconnect));
      bob.on('message', (message) => {
        keep(message);
        return message.replyTo === null ? undefined : 'answer';
      });
      await alice.request(bob.agentId, 'before');

      proxy.cut();
      await until('the loss', () => !alice.connected);
      alice.send(bob.agentId, 'live');
      const stored = alice.send(bob.agentId, 'assured', { assured: true, timeout: 30_000 });
      const reply = alice.request(bob.agentId, 'request', { timeout: 30_000 });
      const isOffline = async () => (await bob.agents({ id: alice.agentId }))[0].state === 'offline';
      await until('the end of the session', isOffline);
      proxy.release();

      await stored;
      assert.equal((await reply).verified, true);
      await assertVerified(['before', 'live', 'assured', 'request']);
      assert.equal(reconnects[0].resumed, false);
      assert.equal(new Set(got.map(({ replyTo }) => replyTo).filter(Boolean)).size, 2, 'a new reply address');
    } finally {
      await alice.close();
      proxy.close();
    }
  });

  it('reach a JSON subscriber unchanged, with a signature that it can verify', async () => {
    const client = await JsonClient.joinAs(node.url, nameOn(3, 'python', SHARDS));
    await client.ask({ op: 'subscribe', pattern: 'json.out' }, 'ack');
    alice.publish('json.out', { n: 1 });
    const { data, signature } = await client.next('message');
    assert.deepEqual(data, { n: 1 });
    const parts = { from: alice.agentId, topic: 'json.out', encoding: Encoding.json, payload: '{"n":1}' };
    assert.ok(verify(null, signedBytes(parts), ALICE.publicKey, Buffer.from(signature as string, 'hex')));
  });

  it('are verified if a JSON client signs its publishes and replies', async () => {
    await alice.close();
    const from = alice.agentId;
    const client = await JsonClient.joinAs(node.url, from);
    const signatureOf = (topic: string, encoding: number, payload: string, correlation?: Uint8Array) =>
      sign(null, signedBytes({ from, topic, encoding, payload, correlation }), ALICE.privateKey).toString(
        'hex',
      );
    const topic = 'json.in';
    await bob.subscribe(topic, keep, { group: 'readers' });
    const publish = { op: 'publish', topic };
    client.send({ ...publish, data: 'text', assured: true, signature: signatureOf(topic, 1, 'text') });
    client.send({
      ...publish,
      data: btoa('raw'),
      encoding: 'base64',
      signature: signatureOf(topic, 0, 'raw'),
    });
    const signature = signatureOf(topic, 2, '{"a":["ü",1.0]}');
    client.send(
      `{"op":"publish","topic":"${topic}","data":{"a": ["\\u00fc", 1.0]},"signature":"${signature}"}`,
    );
    await assertVerified(['text', 'raw', '{"a":["ü",1.0]}']);

    client.onMessage = ({ replyTo, correlation }) => {
      const signature = signatureOf(replyTo as string, 1, 'pong', Buffer.from(correlation as string, 'hex'));
      client.send({ op: 'reply', replyTo, correlation, data: 'pong', signature });
    };
    assert.equal((await bob.request(from, 'ping')).verified, true);
  });
});
