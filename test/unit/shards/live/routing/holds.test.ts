/** A slow subscriber holds the topics on which it is behind, and its publishers go on with all others. */
import assert from 'node:assert/strict';
import { Ability, abilitiesFrame } from '../../../../../lib/wire/abilities.js';
import { avroControl } from '../../../../../lib/wire/avro.js';
import type { WhenSlow } from '../../../../../lib/wire/control.js';
import { Encoding, FrameType, HEADER_SIZE, writeU64 } from '../../../../../lib/wire/frame.js';
import { controlFrame, encodeControl, FrameWriter } from '../../../../../lib/wire/writer.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import type { ConnectionContext } from '../../../../../shards/serving/connections/context.js';
import {
  MAX_HELD_BYTES,
  MAX_WAITING_BYTES,
  MESSAGE_OVERHEAD,
} from '../../../../../shards/serving/connections/held-publishes.js';
import { HttpPublisher } from '../../../../../shards/serving/connections/http/publishers.js';
import { aloneShard, cycle, FakeClient } from '../../fake-client.js';

const SIZE = 16 * 1024;
/** More than a backlog holds. */
const MANY = 400;

describe('holds by topic', () => {
  let context: ConnectionContext;
  let slow: FakeClient;

  beforeEach(async () => {
    ({ context } = aloneShard());
    slow = await FakeClient.join(context, 'slow', ['busy', 'busier']);
    handles(slow, 1);
  });

  /** The client reports how many bytes it has handled. */
  function handles(client: FakeClient, limit: number): void {
    const payload = new Uint8Array(8);
    writeU64(payload, 0, limit);
    client.receive(controlFrame(FrameType.credit, 0, Encoding.bytes, payload));
    // A connection gets only a portion of its backlog in each cycle.
    while (!context.exchange.cycle.flushes.isEmpty) context.exchange.endCycle();
  }

  const ask = (client: FakeClient, pattern: string, whenSlow: WhenSlow): void =>
    client.receive(encodeControl(avroControl, 'subscribeAs', 0, { patterns: [pattern], whenSlow }));

  async function publisher(obeys: boolean) {
    const client = await FakeClient.join(context, 'publisher');
    if (obeys) client.receive(abilitiesFrame(Ability.topicHolds));
    const writer = new FrameWriter(65_536);
    const publish = (topic: string, text = '', lane = 2): void =>
      client.receive(
        writer.publish({
          topic,
          sender: client.welcome!.sender,
          from: 'publisher',
          lane,
          encoding: Encoding.text,
          payload: Buffer.from(text.padEnd(SIZE)),
        }),
      );
    return { client, publish };
  }

  const texts = (client: FakeClient): string[] =>
    client.messages.map((frame) =>
      Buffer.from(frame.subarray(HEADER_SIZE + frame[36]))
        .toString()
        .trim(),
    );

  it('let a critical message pass, even if much was sent before the first limit came', async () => {
    const late = await FakeClient.join(context, 'late', ['log']);
    const { publish } = await publisher(true);
    for (let i = 0; i < 10; i++) publish('log', 'early');
    handles(late, 1);
    publish('log', 'waits');
    publish('log', 'alarm', 0);
    assert.deepEqual(texts(late).slice(9), ['early', 'alarm']);
  });

  it('reach a client that obeys them, which may go on with all other topics', async () => {
    const other = await FakeClient.join(context, 'other', ['quiet']);
    const { client, publish } = await publisher(true);
    for (let i = 0; i < MANY && client.held.size === 0; i++) publish('busy', `${i}`);
    assert.deepEqual([...client.held], ['busy']);
    for (let i = 0; i < MANY; i++) publish('quiet');
    assert.deepEqual([client.paused, other.messages.length], [false, MANY]);
    handles(slow, Number.MAX_SAFE_INTEGER);
    assert.deepEqual([...client.held], []);
    assert.deepEqual(
      texts(slow),
      texts(slow).map((_, i) => `${i}`),
    );
    assert.deepEqual(slow.missed, {});
  });

  describe('while other backlogs take most of the memory', () => {
    function leaveFree(mebibytes: number): void {
      const { pool, backlogs } = context.exchange;
      pool.held += backlogs.room - mebibytes * 1024 * 1024;
    }

    async function floodUntilHeld() {
      leaveFree(64);
      const { client, publish } = await publisher(true);
      let sent = 0;
      for (; sent < MANY && client.held.size === 0; sent++) publish('busy');
      return { client, publish, sent };
    }

    it('begin and end at a smaller backlog, so that nothing is lost', async () => {
      const { client, sent } = await floodUntilHeld();
      handles(slow, 3 * SIZE);
      assert.deepEqual([...client.held], ['busy']);
      handles(slow, Number.MAX_SAFE_INTEGER);
      assert.deepEqual([client.held.size, slow.messages.length, slow.missed], [0, sent, {}]);
    });

    it('allow each further topic only a smaller share', async () => {
      const { client, publish } = await floodUntilHeld();
      publish('busier');
      assert.deepEqual([...client.held], ['busy', 'busier']);
    });

    it('still let a publisher go on in rounds', async () => {
      const { client } = await floodUntilHeld();
      const { pressure } = context.sessions.locate('slow') as Session;
      const { now } = context.exchange;
      for (const later of [0, 1000]) pressure.check(now + later);
      handles(slow, 3 * SIZE);
      pressure.check(now + 1250);
      context.exchange.endCycle();
      assert.deepEqual([...client.held], []);
    });

    it('let a stuck subscriber keep its messages until its backlog is full', async () => {
      const { client, publish } = await floodUntilHeld();
      const { pressure, queue, tally } = context.sessions.locate('slow') as Session;
      const { now, settings, backlogs } = context.exchange;
      pressure.check(now + settings.stallLimit);
      backlogs.isShort = true;
      publish('busy');
      assert.deepEqual([client.held.size, queue.shedIfStuck(), tally.shed], [0, false, 0]);
      for (let i = 0; i < MANY; i++) publish('busy');
      assert.ok(queue.shedIfStuck());
    });

    for (const whenSlow of ['skip', 'latest'] as const)
      it(`are not caused by a skipping subscription (${whenSlow})`, async () => {
        leaveFree(16);
        ask(slow, 'log', whenSlow);
        const { client, publish } = await publisher(true);
        for (let i = 0; i < MANY; i++) publish('log');
        assert.deepEqual([...client.held], []);
      });
  });

  it('end the credit of a client that does not know them', async () => {
    const { client, publish } = await publisher(false);
    for (let i = 0; i < 2 * MANY && !client.paused; i++) publish('busy');
    assert.deepEqual([client.paused, client.held.size], [true, 0]);
    handles(slow, Number.MAX_SAFE_INTEGER);
    assert.equal(client.paused, false);
  });

  it('are sent to a client that enables them later, which restores its credit', async () => {
    const { client, publish } = await publisher(false);
    for (let i = 0; i < 2 * MANY && !client.paused; i++) publish('busy');
    client.receive(abilitiesFrame(Ability.topicHolds));
    assert.deepEqual([client.paused, [...client.held]], [false, ['busy']]);
  });

  it('end the credit of a client that ignores them', async () => {
    const { client, publish } = await publisher(true);
    for (let i = 0; i < 10 * MANY && !client.paused; i++) publish('busy');
    assert.equal(client.paused, true);
    assert.deepEqual(slow.missed, {});
  });

  it('queue a JSON client’s publishes in order, and none of its other frames', async () => {
    const other = await FakeClient.join(context, 'other', ['quiet']);
    const client = FakeClient.json(context);
    const say = (op: object) => client.receive(Buffer.from(JSON.stringify(op)), false);
    say({ op: 'hello', agentId: 'publisher' });
    await cycle();
    const { credit } = [...context.sessions.all()].find(({ agent }) => agent.agentId === 'publisher')!;
    let sent = 0;
    const publish = () => say({ op: 'publish', topic: 'busy', data: `${sent++}`.padEnd(SIZE) });
    while (!credit.holds.has('busy')) publish();
    for (let i = 0; i < 10; i++) publish();
    client.texts.length = 0;
    say({ op: 'ping', ref: 1 });
    say({ op: 'publish', topic: 'quiet', data: 'x', ref: 2 });
    const { sender } = slow.welcome!;
    const replyTo = `_reply.${context.node}.${sender.toString(36)}.1`;
    credit.hold(replyTo);
    say({ op: 'reply', replyTo, correlation: '01', data: 'x', ref: 3 });
    credit.unhold(replyTo);
    assert.deepEqual(
      client.texts.map((text) => JSON.parse(text)),
      [
        { op: 'pong', ref: 1 },
        { op: 'ack', ref: 2 },
        { op: 'ack', ref: 3 },
      ],
    );
    assert.equal(other.messages.length, 1);
    // On a busy machine, the held messages would need more than one cycle.
    context.scheduler.isSpent = () => false;
    handles(slow, Number.MAX_SAFE_INTEGER);
    await cycle();
    handles(slow, Number.MAX_SAFE_INTEGER);
    assert.deepEqual(
      texts(slow).filter((text) => !text.endsWith('x')),
      Array.from({ length: sent }, (_, i) => `${i}`),
    );
  });

  for (const how of ['leaves', 'is replaced'])
    it(`stop a JSON client that keeps publishing, and release its publishes when it ${how}`, async () => {
      const hello = Buffer.from('{"op":"hello","agentId":"publisher"}');
      const client = FakeClient.json(context);
      client.receive(hello, false);
      await cycle();
      let sent = 0;
      while (sent < 4 * MANY && !client.paused)
        client.receive(
          Buffer.from(JSON.stringify({ op: 'publish', topic: 'busy', data: `${sent++}`.padEnd(SIZE) })),
          false,
        );
      assert.equal(client.paused, true);
      const session = context.sessions.locate('publisher');
      if (how === 'leaves') client.leave();
      else FakeClient.json(context).receive(hello, false);
      await cycle();
      if (how === 'leaves') {
        assert.equal(context.sessions.locate('publisher'), session, 'the publishes still obey the hold');
        handles(slow, Number.MAX_SAFE_INTEGER);
      }
      while (context.sessions.locate('publisher') === session) await cycle();
      handles(slow, Number.MAX_SAFE_INTEGER);
      assert.equal(slow.messages.length, sent);
      assert.equal(context.exchange.pool.held, 0);
    });

  for (const [when, most] of [
    ['16 MiB of its publishes wait', MAX_HELD_BYTES],
    ['1 MiB waits, if memory is short', MAX_WAITING_BYTES],
  ] as const)
    it(`do not pause a JSON client until ${when}`, async () => {
      const { pool, backlogs } = context.exchange;
      if (most === MAX_WAITING_BYTES) pool.held += backlogs.room / 2;
      const client = await FakeClient.joinJson(context, { agentId: 'publisher' });
      const { credit } = context.sessions.locate('publisher') as Session;
      credit.hold('busy');
      const publish = Buffer.from(JSON.stringify({ op: 'publish', topic: 'busy', data: 'x'.repeat(SIZE) }));
      let sent = 0;
      for (; !credit.isHeld; sent++) client.receive(publish, false);
      assert.equal(sent, Math.ceil(most / (SIZE + MESSAGE_OVERHEAD)));
    });

  it('let a JSON message pass with a correlation, and not with a replyTo alone', async () => {
    const client = await FakeClient.joinJson(context, { agentId: 'publisher' });
    (context.sessions.locate('publisher') as Session).credit.hold('busy');
    client.texts.length = 0;
    for (const fields of [{ ref: 1 }, { ref: 2, correlation: '01' }]) {
      const publish = { op: 'publish', topic: 'busy', data: 'x', replyTo: 'answers', ...fields };
      client.receive(Buffer.from(JSON.stringify(publish)), false);
    }
    assert.deepEqual(client.texts, ['{"op":"ack","ref":2}']);
  });

  it('refuse HTTP publishes on a held topic, and no others', () => {
    const http = new HttpPublisher(context, 'http');
    const options = { lane: 2, ttl: null, key: null, delay: null, retry: null, retain: false };
    const publish = (topic: string, lane = 2) =>
      http.publish(topic, new Uint8Array(SIZE), Encoding.bytes, { ...options, lane });
    let taken = 0;
    while (taken < MANY && publish('busy') === 'ok') taken++;
    assert.ok(taken < MANY);
    assert.deepEqual([publish('busy'), publish('quiet'), publish('busy', 0)], ['OVERLOADED', 'ok', 'ok']);
    handles(slow, Number.MAX_SAFE_INTEGER);
    assert.equal(publish('busy'), 'ok');
  });

  describe('are not caused by a skipping subscription', () => {
    for (const [whenSlow, topics] of [
      ['skip', 1],
      ['latest', 3],
    ] as const) {
      it(`and the agent is told how many messages it missed (${whenSlow})`, async () => {
        const logger = await FakeClient.join(context, 'logger');
        ask(logger, 'log.*', whenSlow);
        handles(logger, 1);
        const { client, publish } = await publisher(true);
        for (let i = 0; i < MANY; i++) publish(`log.${i % topics}`, `${i}`);
        assert.deepEqual([client.held.size, client.paused], [0, false]);
        handles(logger, Number.MAX_SAFE_INTEGER);
        context.exchange.endCycle();
        context.sessions.check();
        context.exchange.endCycle();
        const heard = texts(logger).map(Number);
        assert.ok(heard.length < 20);
        assert.equal(heard.length + logger.missed.skipped, MANY);
        if (whenSlow === 'latest') assert.deepEqual(heard.slice(-topics), [MANY - 3, MANY - 2, MANY - 1]);
        publish('log.0', 'next');
        assert.equal(texts(logger).at(-1), 'next');
      });
    }

    it('and its newest message passes the backlog of another one, until the agent is stuck', async () => {
      ask(slow, 'state', 'latest');
      const { client, publish } = await publisher(true);
      const check = (): void => {
        context.sessions.check();
        context.exchange.endCycle();
      };
      const states = (): string[] => texts(slow).filter((text) => text !== '');
      publish('busy');
      publish('busy');
      publish('state', 'queued');
      for (let i = 0; i < MANY && client.held.size === 0; i++) publish('busy');
      for (const text of ['replaced', 'newest']) publish('state', text);
      check();
      assert.deepEqual([states(), [...client.held]], [['queued', 'newest'], ['busy']]);

      for (const pressure of context.exchange.underPressure) pressure.shed();
      publish('state', 'too late');
      check();
      assert.deepEqual(states(), ['queued', 'newest']);
    });

    for (const pattern of ['log.*', 'log.a'])
      it(`and kept messages stay in order when the agent subscribes fully to ${pattern}`, async () => {
        const logger = await FakeClient.join(context, 'logger');
        ask(logger, 'log.*', 'latest');
        handles(logger, 1);
        const { publish } = await publisher(true);
        for (let i = 0; i < 20; i++) publish('log.a', `${i}`);
        ask(logger, pattern, 'hold');
        for (let i = 20; i < 23; i++) publish('log.a', `${i}`);
        handles(logger, Number.MAX_SAFE_INTEGER);
        assert.deepEqual(texts(logger).slice(-4), ['19', '20', '21', '22']);
      });

    it('unless the same agent also subscribes fully to the topic', async () => {
      const logger = await FakeClient.join(context, 'logger');
      ask(logger, 'log.**', 'skip');
      ask(logger, 'log.important', 'hold');
      handles(logger, 1);
      const { client, publish } = await publisher(true);
      for (let i = 0; i < MANY; i++) publish('log.other');
      assert.equal(client.held.size, 0);
      for (let i = 0; i < MANY && client.held.size === 0; i++) publish('log.important');
      assert.deepEqual([...client.held], ['log.important']);
      ask(logger, 'log.important', 'skip');
      handles(logger, Number.MAX_SAFE_INTEGER);
      assert.equal(client.held.size, 0);
      for (let i = 0; i < MANY; i++) publish('log.important');
      assert.equal(client.held.size, 0);
    });
  });
});
