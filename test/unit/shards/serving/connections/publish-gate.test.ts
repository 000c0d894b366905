import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { Ability, abilitiesFrame } from '../../../../../lib/wire/abilities.js';
import { Encoding, LANES, type Priority } from '../../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import type { ConnectionContext } from '../../../../../shards/serving/connections/context.js';
import { MAX_PASSING_BYTES, PublishGate } from '../../../../../shards/serving/connections/publish-gate.js';
import { until } from '../../../../support/until.js';
import { aloneShard, cycle, FakeClient } from '../../fake-client.js';
import { TestApi } from './http/test-api.js';

/** It goes to the topic `t`, unless it names a topic or the agent that it `asks`. */
interface Message {
  topic?: string;
  asks?: string;
  priority?: Priority;
  ttl?: number;
  retain?: boolean;
  assured?: boolean;
}

/** Sends a message. Resolves with what the client has heard against it, or with undefined. */
type Send = (message: Message) => Promise<string | undefined>;

const DOORS: Record<string, (server: TestApi, reader: FakeClient) => Promise<Send>> = {
  async binary({ context }) {
    const client = await FakeClient.join(context, 'p');
    client.receive(abilitiesFrame(Ability.topicHolds));
    const { sender } = client.welcome!;
    const address = { replyTo: `_reply.n.${sender.toString(36)}.1`, correlation: Buffer.of(1) };
    return async ({ topic = 't', asks, priority = 'normal', ttl, retain, assured }) => {
      // A client that obeys a hold keeps its ordinary messages. The SDK's tests cover that.
      if (client.held.has(topic) && priority === 'normal' && !asks && !assured) return 'told to pause';
      const frame = new FrameWriter(1000).publish({
        topic: asks ? `_agent.${asks}` : topic,
        sender,
        from: 'p',
        lane: LANES.indexOf(priority),
        encoding: Encoding.text,
        payload: Buffer.from('x'),
        retain,
        assured,
        extensions: { ttl, messageId: assured ? 'id' : undefined, ...(asks && address) },
      });
      client.receive(frame);
      return client.errors[0]?.code;
    };
  },

  async JSON({ context }) {
    const client = await FakeClient.joinJson(context, { agentId: 'p' });
    return async ({ topic = 't', asks, ...options }) => {
      const target = asks ? { op: 'request', to: asks } : { op: 'publish', topic };
      client.receive(Buffer.from(JSON.stringify({ ...target, ...options, data: 'x', ref: 1 })), false);
      return client.texts.map((text) => JSON.parse(text)).find(({ op }) => op === 'error')?.code;
    };
  },

  async HTTP(server, reader) {
    return async ({ topic = 't', asks, ...options }) => {
      const query = new URLSearchParams(Object.entries(options).map(([name, value]) => [name, `${value}`]));
      const url = server.url(`/v1/${asks ? `request/${asks}` : `publish/${topic}`}?${query}`);
      const before = reader.messages.length;
      let answer: { code?: string } | undefined;
      // The reader never replies, so the end of the test cuts a request off.
      fetch(url, { method: 'POST', body: 'x' })
        .then(async (response) => {
          answer = (await response.json()) as typeof answer;
        })
        .catch(() => {});
      await until('the outcome', () => answer !== undefined || reader.messages.length > before);
      return answer?.code;
    };
  },
};

/** Each puts an obstacle in the publisher's way, and returns the function that removes it. */
const OBSTACLES = {
  'no obstacle': () => () => {},
  'an emergency': ({ publishing: { emergency } }) => {
    emergency.keepOnly(['critical']);
    return () => emergency.keepOnly(null);
  },
  'a hold': (_context, { credit }) => {
    const topics = ['t', '_agent.reader'];
    for (const topic of topics) credit.hold(topic);
    return () => {
      for (const topic of topics) credit.unhold(topic);
    };
  },
  // The test's first message has used the rate up.
  'a spent rate':
    ({ limiter }) =>
    () =>
      limiter.pacer.lift(),
} satisfies Record<string, (context: ConnectionContext, publisher: Session) => () => void>;

const TTL = 5;

/** The outcome is the same for all doors, or is given for binary, JSON and HTTP. */
const SITUATIONS: [keyof typeof OBSTACLES, string, Message, string | string[]][] = [
  ['no obstacle', 'a message', {}, 'delivered'],
  ['no obstacle', 'a reserved topic', { topic: 'system.agent.online' }, 'FORBIDDEN_TOPIC'],
  ['no obstacle', 'a request to nobody', { asks: 'nobody' }, 'UNKNOWN_AGENT'],
  ['an emergency', 'a message', {}, 'EMERGENCY'],
  ['an emergency', 'a last value', { retain: true }, 'EMERGENCY'],
  ['an emergency', 'a request', { asks: 'reader' }, 'EMERGENCY'],
  ['an emergency', 'an assured message', { assured: true }, 'EMERGENCY'],
  ['an emergency', 'a critical message', { priority: 'critical' }, 'delivered'],
  ['a hold', 'a message', {}, ['told to pause', 'delayed', 'OVERLOADED']],
  ['a hold', 'a short time to live', { ttl: TTL }, ['told to pause', 'dropped', 'OVERLOADED']],
  ['a hold', 'another topic', { topic: 'u' }, 'delivered'],
  ['a hold', 'a critical message', { priority: 'critical' }, 'delivered'],
  ['a hold', 'a request', { asks: 'reader' }, 'delivered'],
  ['a spent rate', 'a message', {}, ['delayed', 'delayed', 'RATE_LIMITED']],
  ['a spent rate', 'a critical message', { priority: 'critical' }, ['delayed', 'delayed', 'RATE_LIMITED']],
  ['a spent rate', 'a short time to live', { ttl: TTL }, ['dropped', 'dropped', 'RATE_LIMITED']],
];

describe('the gate for publishes', () => {
  let server: TestApi;

  beforeEach(async () => {
    server = await TestApi.open();
    server.context.scheduler.isSpent = () => false;
  });

  afterEach(async () => {
    const { sessions } = server.context;
    for (const session of [...sessions.all()]) sessions.end(session, null, '');
    await server.close();
  });

  for (const [obstacle, what, message, outcomes] of SITUATIONS)
    for (const [index, [door, open]] of Object.entries(DOORS).entries()) {
      const expected = typeof outcomes === 'string' ? outcomes : outcomes[index];
      it(`with ${obstacle}, gives ${what} over ${door} the outcome "${expected}"`, async () => {
        const { context } = server;
        const reader = await FakeClient.join(context, 'reader', ['t', 'u']);
        if (obstacle === 'a spent rate') {
          const rightsOf = context.guard.rightsOf.bind(context.guard);
          context.guard.rightsOf = (identity) => Object.assign(rightsOf(identity), { rate: 0.001 });
        }
        const send = await open(server, reader);
        const entered = mock.method(context.publishing, 'sendFor').mock;
        await send({});
        assert.equal(entered.callCount(), 1);
        const remove = OBSTACLES[obstacle](context, entered.calls[0].arguments[0]);
        context.exchange.endCycle();

        let outcome = (await send(message)) ?? (reader.messages.length === 2 ? 'delivered' : undefined);
        const sentAt = performance.now();
        await until(
          'the end of the time to live',
          () => performance.now() > sentAt + (message.ttl ?? -1) + 1,
        );
        context.exchange.tick();
        remove();
        await cycle();
        context.exchange.endCycle();
        outcome ??= reader.messages.length === 2 ? 'delayed' : 'dropped';
        assert.equal(outcome, expected);
        assert.equal(reader.messages.length, outcome === 'delivered' || outcome === 'delayed' ? 2 : 1);
      });
    }

  it('lets only so many bytes of HTTP requests pass each hold', async () => {
    const { context } = server;
    await FakeClient.join(context, 'reader');
    const session = context.sessions.openPublisher('p');
    const gate = new PublishGate(context, session);
    const request = {
      topic: '_agent.reader',
      lane: LANES.indexOf('normal'),
      encoding: Encoding.bytes,
      payload: new Uint8Array(MAX_PASSING_BYTES / 8),
      sequence: 1,
      extensions: { replyTo: '_reply.n.1.1', correlation: Buffer.of(1) },
    };
    session.credit.holdByTopic();
    for (let holds = 0; holds < 2; holds++) {
      assert.equal(gate.sendNow(request), null);
      session.credit.hold(request.topic);
      const codes = Array.from({ length: 9 }, () => gate.sendNow(request));
      assert.deepEqual(codes, [...Array(8).fill(null), 'OVERLOADED']);
      assert.equal(gate.sendNow({ ...request, lane: LANES.indexOf('critical') }), null);
      session.credit.unhold(request.topic);
    }
  });

  it('begins the time to live of a large JSON message when its payload is ready', async () => {
    const { context } = server;
    const client = await FakeClient.joinJson(context, { agentId: 'p' });
    context.payloads.share = async () => {
      const began = performance.now();
      await until('the end of the time to live', () => performance.now() > began + TTL + 1);
    };
    const entered = mock.method(context.publishing, 'sendFor').mock;
    const data = Buffer.alloc(context.maxPayload / 2).toString('base64');
    for (const operation of [
      { op: 'put', upload: 'u', size: context.maxPayload, data },
      { op: 'put', upload: 'u', data },
      { op: 'publish', topic: 't', upload: 'u', ttl: TTL, ref: 1 },
    ])
      client.receive(Buffer.from(JSON.stringify(operation)), false);
    await until('the answer', () => client.texts.length === 2);
    assert.deepEqual(JSON.parse(client.texts[1]), { op: 'ack', ref: 1 });
    assert.equal(entered.callCount(), 1);
  });

  it('lets a last value wait for older ones, whichever JSON operation carries it', async () => {
    const { context } = aloneShard();
    const { connection } = await FakeClient.joinJson(context, { agentId: 'p' });
    context.publishing.valueMustWait = () => true;
    for (const target of [
      { op: 'publish', topic: 't' },
      { op: 'send', to: 'p' },
    ]) {
      const operation = Buffer.from(JSON.stringify({ ...target, data: 'x', retain: true }));
      assert.equal(connection.receive(operation, false), operation);
    }
  });
});
