/** Credit keeps publishers from sending more than their subscribers can take, in every protocol. */
import assert from 'node:assert/strict';
import { Encoding, FrameType, OFFSET_LANE, writeU64 } from '../../../../../lib/wire/frame.js';
import { controlFrame, FrameWriter } from '../../../../../lib/wire/writer.js';
import { ALL_TOPICS } from '../../../../../shards/live/routing/holds.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import type { ConnectionContext } from '../../../../../shards/serving/connections/context.js';
import { HttpPublisher } from '../../../../../shards/serving/connections/http/publishers.js';
import { aloneShard, cycle, FakeClient } from '../../fake-client.js';

const KIB = 1024;
const SIZE = 16 * KIB;
/** More messages than any publisher has credit for. */
const MANY = 1000;
/** How far urgent messages may exceed the credit, see docs/implementers/protocol.md. */
const ALLOWANCE = 64 * KIB;

function sessionOf(context: ConnectionContext, agentId: string): Session {
  for (const session of context.sessions.all()) if (session.agent.agentId === agentId) return session;
  return assert.fail(`no session of ${agentId}`);
}

describe('credit to publish', () => {
  const protocols = {
    binary: async (context: ConnectionContext) => {
      const client = await FakeClient.join(context, 'publisher');
      const frame = new FrameWriter(65_536).publish({
        topic: 'x',
        sender: client.welcome?.sender ?? 0,
        from: 'publisher',
        lane: 2,
        encoding: Encoding.bytes,
        payload: new Uint8Array(SIZE),
      });
      return { client, publish: () => client.receive(frame) };
    },
    json: async (context: ConnectionContext) => {
      const client = FakeClient.json(context);
      client.receive(Buffer.from('{"op":"hello","agentId":"publisher"}'), false);
      await cycle();
      const text = Buffer.from(JSON.stringify({ op: 'publish', topic: 'x', data: 'x'.repeat(SIZE) }));
      return { client, publish: () => client.receive(text, false) };
    },
  };

  for (const [protocol, enter] of Object.entries(protocols)) {
    it(`is renewed while the publisher is not held (${protocol})`, async () => {
      const { context } = aloneShard();
      const { client, publish } = await enter(context);
      for (let i = 0; i < MANY; i++) {
        publish();
        assert.equal(client.paused, false);
      }
    });

    it(`runs out during a hold, and a publisher that ignores it is not read (${protocol})`, async () => {
      const { context } = aloneShard();
      const { client, publish } = await enter(context);
      const { sender, credit } = sessionOf(context, 'publisher');
      context.exchange.hold(sender, ALL_TOPICS);
      const { limit } = credit;
      for (let i = 0; i < MANY && !client.paused; i++) publish();
      assert.equal(client.paused, true);
      assert.equal(credit.limit, limit);
      assert.ok(credit.published > limit + ALLOWANCE);
      assert.ok(credit.published <= limit + ALLOWANCE + 2 * SIZE);
      context.exchange.unhold(sender, ALL_TOPICS);
      assert.equal(client.paused, false);
      assert.ok(credit.limit > credit.published);
    });

    it(`is not renewed during shutdown, even when the hold ends (${protocol})`, async () => {
      const { context } = aloneShard();
      const { client, publish } = await enter(context);
      const session = sessionOf(context, 'publisher');
      context.exchange.hold(session.sender, ALL_TOPICS);
      for (let i = 0; i < MANY && !client.paused; i++) publish();
      context.sessions.pause();
      context.exchange.unhold(session.sender, ALL_TOPICS);
      assert.equal(client.paused, true);
      const { client: late } = await enter(context);
      assert.equal(late.paused, true);
    });
  }

  const options = { lane: 2, ttl: null, key: null, delay: null, retry: null, retain: false };

  it('is refused over HTTP during shutdown, with SHUTTING_DOWN', async () => {
    const { context } = aloneShard();
    const http = new HttpPublisher(context, 'http');
    const payload = new Uint8Array(SIZE);
    assert.equal(http.publish('x', payload, Encoding.bytes, options), 'ok');
    context.sessions.pause();
    assert.equal(http.publish('x', payload, Encoding.bytes, options), 'SHUTTING_DOWN');
    await assert.rejects(http.store('x', payload, Encoding.bytes, options, 'id'), {
      code: 'SHUTTING_DOWN',
    });
  });

  it('is shared by all HTTP publishers, which get OVERLOADED during a hold', async () => {
    const { context } = aloneShard();
    const http = new HttpPublisher(context, 'http');
    await FakeClient.join(context, 'subscriber', ['x']);
    const subscriber = sessionOf(context, 'subscriber');
    const { sink } = subscriber;
    const publish = () => http.publish('x', new Uint8Array(SIZE), Encoding.bytes, options);
    // Without a connection everything is queued, as behind a blocked socket.
    subscriber.sink = null;
    let taken = 0;
    while (taken < MANY && publish() === 'ok') taken++;
    assert.ok(taken < MANY);
    assert.equal(publish(), 'OVERLOADED');
    assert.equal(subscriber.queue.missed, 0);
    subscriber.sink = sink;
    for (let i = 0; i < MANY && !subscriber.lanes.empty; i++) {
      subscriber.touch();
      context.exchange.endCycle();
    }
    assert.equal(publish(), 'ok');
  });
});

describe('the send limit', () => {
  let context: ConnectionContext;
  let publisher: FakeClient;
  let subscriber: FakeClient;

  beforeEach(async () => {
    ({ context } = aloneShard());
    publisher = await FakeClient.join(context, 'publisher');
    subscriber = await FakeClient.join(context, 'subscriber', ['x']);
  });

  function publish(count: number, lane = 2, size = KIB): void {
    const writer = new FrameWriter(1024 * KIB);
    for (let i = 0; i < count; i++)
      publisher.receive(
        writer.publish({
          topic: 'x',
          sender: publisher.welcome?.sender ?? 0,
          from: 'publisher',
          lane,
          encoding: Encoding.bytes,
          payload: new Uint8Array(size),
        }),
      );
  }

  /** Raises the subscriber's send limit. */
  function want(limit: number): void {
    const payload = new Uint8Array(8);
    writeU64(payload, 0, limit);
    subscriber.receive(controlFrame(FrameType.credit, 0, Encoding.bytes, payload));
  }

  const got = (lane: number) => subscriber.messages.filter((frame) => frame[OFFSET_LANE] === lane).length;

  it('does not apply to a client that sets none', () => {
    publish(MANY);
    assert.equal(got(2), MANY);
  });

  it('queues messages beyond it, and lets a bounded amount of critical ones pass', () => {
    want(10 * KIB);
    publish(100);
    const first = got(2);
    assert.ok(first >= 8 && first <= 10, `${first} came`);
    publish(100, 1);
    assert.equal(got(1), 0);
    publish(100, 0);
    const urgent = got(0);
    assert.ok(urgent >= 55 && urgent <= 64, `${urgent} came`);
    // The session is not flushed again until it raises the limit.
    assert.ok(context.exchange.cycle.flushes.isEmpty);
    want(1024 * KIB);
    assert.deepEqual([got(0), got(1), got(2)], [100, 100, 100]);
  });

  it('never holds back answers', () => {
    want(1);
    publish(10);
    subscriber.receive(new Uint8Array(controlFrame(FrameType.hello, 7, Encoding.bytes)));
    assert.deepEqual(
      subscriber.errors.map(({ code }) => code),
      ['HELLO_REPEATED'],
    );
    assert.ok(subscriber.messages.length <= 1);
  });

  it('lets a message larger than the remaining limit through whole', () => {
    want(KIB);
    publish(2, 2, 40 * KIB);
    assert.equal(got(2), 1);
    want(50 * KIB);
    assert.equal(got(2), 2);
  });

  it('is lifted when the connection is no longer read, as during shutdown', async () => {
    want(10 * KIB);
    publish(100);
    assert.ok(got(2) < 100);
    context.sessions.pause();
    context.exchange.endCycle();
    assert.equal(got(2), 100);
  });

  it('refuses a malformed credit frame', () => {
    subscriber.receive(controlFrame(FrameType.credit, 0, Encoding.bytes, new Uint8Array(4)));
    assert.deepEqual(
      subscriber.errors.map(({ code }) => code),
      ['BAD_CONTROL'],
    );
    publish(10);
    assert.equal(got(2), 10);
  });

  it('refuses to expedite a topic that is no reply address', () => {
    for (const topic of ['news', `_reply.${'x'.repeat(300)}`])
      subscriber.receive(controlFrame(FrameType.expedite, 0, Encoding.bytes, Buffer.from(topic)));
    assert.deepEqual(
      subscriber.errors.map(({ code }) => code),
      ['BAD_CONTROL', 'BAD_CONTROL'],
    );
  });
});
