import assert from 'node:assert/strict';
import type { Agent } from '../../../../lib/client/agent.js';
import type { Disconnect, Gap, Reconnect } from '../../../../lib/client/events.js';
import type { ConnectOptions } from '../../../../lib/client/options.js';
import { jsonControl } from '../../../../lib/wire/control-shapes.js';
import { Encoding, Flag, FrameType, LANE_NORMAL, viewOf } from '../../../../lib/wire/frame.js';
import { PLACE_FRAME, replayingPayload, Stage, writePlace } from '../../../../lib/wire/past.js';
import { controlFrame } from '../../../../lib/wire/writer.js';
import { endSkipping, skipTime } from '../../../support/skip-time.js';
import { until } from '../../../support/until.js';
import { FakeBroker, message, settle, URL } from './fake-broker.js';

const QUICK = { reconnect: { minDelay: 1, maxDelay: 2 } };

describe('ClientSession', () => {
  let broker: FakeBroker;
  let agent: Agent;
  const gaps: Gap[] = [];
  const disconnects: Disconnect[] = [];
  const reconnects: Reconnect[] = [];

  async function start(options: ConnectOptions = QUICK, urls: string | string[] = URL): Promise<void> {
    agent = await broker.connect(options, urls);
    gaps.length = 0;
    disconnects.length = 0;
    reconnects.length = 0;
    agent.on('gap', (gap) => gaps.push(gap));
    agent.on('disconnect', (disconnect) => disconnects.push(disconnect));
    agent.on('reconnect', (reconnect) => reconnects.push(reconnect));
    agent.on('error', () => undefined);
  }

  /** Breaks the connection and waits for the next. */
  async function comeBack(): Promise<void> {
    const before = reconnects.length;
    broker.last.end();
    await until('reconnect', () => reconnects.length > before);
  }

  /** Refuses the token of the last connection. */
  function refuse(): void {
    broker.last.error('UNAUTHORIZED', { fatal: true, message: 'the token has expired' }, 1);
    broker.last.end(1008, 'UNAUTHORIZED');
  }

  beforeEach(() => {
    broker = new FakeBroker();
  });

  afterEach(() => agent?.close());

  describe('the first connection', () => {
    it('tries each URL once, in order, and says what happened at each', async () => {
      broker.opens = false;
      const failed = broker.connect({}, ['ws://one.test/', 'ws://user:pw@two.test/path']);
      await until('first', () => broker.connections.length === 1);
      broker.connections[0].end(1006, 'refused');
      await until('second', () => broker.connections.length === 2);
      broker.connections[1].end(1006, 'no such host');
      await assert.rejects(failed, (error: Error & { code: string }) => {
        assert.equal(error.code, 'CONNECT_FAILED');
        assert.match(
          error.message,
          /ws:\/\/one\.test\/ \(refused\), ws:\/\/two\.test\/path \(no such host\)/,
        );
        return true;
      });
      assert.deepEqual(
        broker.connections.map(({ url }) => url),
        ['ws://one.test/?agentId=me', 'ws://user:pw@two.test/path?agentId=me'],
      );
    });

    it('leaves a broker that sends no welcome in time', async () => {
      broker.greets = false;
      const failed = broker.connect({ connectTimeout: 20 });
      await assert.rejects(failed, { code: 'CONNECT_FAILED', message: /no welcome within 20 ms/ });
      assert.equal(broker.last.ending, 'abort');
    });

    it('takes the next URL when one fails', async () => {
      broker.opens = false;
      const connecting = start({}, ['ws://one.test/', 'ws://two.test/']);
      await until('first', () => broker.connections.length === 1);
      broker.connections[0].end();
      await until('second', () => broker.connections.length === 2);
      broker.connections[1].opened();
      await connecting;
      assert.equal(agent.connected, true);
    });

    it('gives up at once on an error that every URL would give', async () => {
      broker.greets = false;
      const refused = broker.connect({}, ['ws://one.test/', 'ws://two.test/']);
      await until('hello', () => (broker.connections[0]?.hello ?? null) !== null);
      broker.last.error('BAD_HELLO', { fatal: true, message: 'no such field' }, 1);
      broker.last.end(1008, 'BAD_HELLO');
      await assert.rejects(refused, { code: 'BAD_HELLO', message: 'no such field' });
      assert.equal(broker.connections.length, 1);
    });

    it('tries its token at each URL, because one broker may have a different secret', async () => {
      broker.greets = false;
      const urls = ['ws://one.test/', 'ws://two.test/'];
      const refused = broker.connect({}, urls);
      for (let i = 0; i < urls.length; i++) {
        await until('hello', () => (broker.connections[i]?.hello ?? null) !== null);
        if (i === 0) refuse();
        else broker.last.end(1006, 'gone');
      }
      await assert.rejects(refused, { code: 'UNAUTHORIZED', message: 'the token has expired' });
    });

    it('knows the code from the close frame when the error frame was lost', async () => {
      broker.greets = false;
      const refused = broker.connect();
      await until('hello', () => (broker.connections[0]?.hello ?? null) !== null);
      broker.last.end(1008, 'BAD_HELLO');
      await assert.rejects(refused, { code: 'BAD_HELLO' });
    });

    it('calls a token function again if its last call hangs', async () => {
      let calls = 0;
      const token = () => (++calls === 1 ? new Promise<string>(() => {}) : 'a.good.one');
      const agent = await broker.connect({ ...QUICK, token, connectTimeout: 100, waitForBroker: 30_000 });
      await agent.close();
      assert.deepEqual([calls, broker.last.hello?.token], [2, 'a.good.one']);
    });

    it('reports a token function that fails, or returns nonsense', async () => {
      const fails = (): Promise<string> => Promise.reject(new Error('vault is sealed'));
      await assert.rejects(broker.connect({ token: fails }), {
        code: 'CONNECT_FAILED',
        message: /vault is sealed/,
      });
      await assert.rejects(broker.connect({ token: () => '' }), { code: 'BAD_OPTION', message: /token/ });
    });
  });

  it('drains with one unsubscribe for many patterns', async () => {
    await start();
    const patterns = Array.from({ length: 200 }, (_, i) => `p.${i}`);
    await Promise.all(patterns.map((pattern) => agent.subscribe(pattern, () => undefined)));
    await agent.drain();
    assert.deepEqual(
      broker.last.of(FrameType.unsubscribe).map((control) => control.patterns),
      [patterns.slice(0, 128), patterns.slice(128)],
    );
  });

  describe('a lost connection', () => {
    it('resumes its session, with the message count of all its connections', async () => {
      await start();
      await agent.subscribe('a', () => undefined);
      broker.last.deliver('a', 'x', 9);
      broker.last.deliver('_agent.me', 'x', 9);
      broker.welcome.resumed = true;
      await comeBack();
      assert.deepEqual(broker.last.hello?.resume, { session: 'session-1', received: 2 });
      assert.deepEqual(broker.last.hello?.subscriptions, ['a']);
      assert.deepEqual(gaps, []);
      assert.deepEqual(reconnects, [{ url: URL, attempts: 1, resumed: true }]);
      assert.equal(disconnects[0].code, 'DISCONNECTED');
      assert.equal(disconnects[0].reconnecting, true);
      assert.equal(broker.last.controls.length, 0);

      broker.last.deliver('a', 'x', 9);
      await comeBack();
      assert.deepEqual(broker.last.hello?.resume, { session: 'session-1', received: 3 });
    });

    it('reports missed messages', async () => {
      await start();
      broker.welcome.resumed = true;
      broker.welcome.missed = 7;
      await comeBack();
      broker.welcome.missed = -1;
      await comeBack();
      assert.deepEqual(gaps, [
        { missed: 7, reason: 'resume' },
        { missed: undefined, reason: 'resume' },
      ]);
    });

    it('in a new session, resubscribes, restarts its counters and reports the gap', async () => {
      await start();
      await agent.subscribe('a', () => undefined);
      agent.publish('t', '1');
      await settle();
      broker.last.deliver('a', 'x', 9);
      broker.welcome.session = 'session-2';
      broker.welcome.missed = -1;
      await comeBack();
      assert.deepEqual(broker.last.hello?.subscriptions, ['a']);
      assert.deepEqual(gaps, [{ missed: undefined, reason: 'session-lost' }]);
      agent.publish('t', '2');
      await settle();
      assert.equal(broker.last.published[0].sequence, 1);
      broker.last.end();
      await until('third', () => broker.connections.length === 3 && broker.last.hello !== null);
      assert.deepEqual(broker.last.hello?.resume, { session: 'session-2', received: 0 });
    });

    it('in a new session without subscriptions misses nothing', async () => {
      await start();
      await comeBack();
      assert.deepEqual(gaps, []);
    });

    it('subscribes in order to patterns that do not fit into the hello', async () => {
      await start();
      const patterns = Array.from({ length: 1500 }, (_, i) => `p.${i}`);
      await Promise.all(patterns.map((pattern) => agent.subscribe(pattern, () => undefined)));
      await comeBack();
      const { hello } = broker.last;
      assert.deepEqual(hello?.subscriptions, patterns.slice(0, 1000));
      assert.deepEqual(
        broker.last.of(FrameType.subscribe).map((control) => control.patterns),
        [1000, 1128, 1256, 1384].map((first) => patterns.slice(first, first + 128)),
      );
    });

    it('carries over pending subscribe and unsubscribe calls', async () => {
      await start();
      const old = await agent.subscribe('old', () => undefined);
      broker.answers = false;
      const subscribed = agent.subscribe('new', () => undefined);
      const unsubscribed = old.unsubscribe();
      broker.welcome.resumed = true;
      broker.answers = true;
      await comeBack();
      await subscribed;
      await unsubscribed;
      assert.deepEqual(
        broker.last.controls.map(({ type, patterns }) => [type, patterns]),
        [
          [FrameType.subscribe, ['new']],
          [FrameType.unsubscribe, ['old']],
        ],
      );
    });

    it('repeats everywhere(), also in a new session', async () => {
      await start();
      const sub = await agent.subscribe('a', () => undefined);
      broker.answers = false;
      const everywhere = sub.everywhere();
      assert.equal(broker.last.of(FrameType.everywhere).length, 1);
      broker.answers = true;
      await comeBack();
      await everywhere;
      assert.deepEqual(
        broker.last.controls.map(({ type }) => type),
        [FrameType.everywhere],
      );
    });

    it('in a new session, repeats only the subscribes that have no answer yet', async () => {
      await start();
      await agent.subscribe('kept', () => undefined);
      const old = await agent.subscribe('old', () => undefined);
      broker.answers = false;
      const subscribed = agent.subscribe('new', () => undefined);
      const unsubscribed = old.unsubscribe();
      await until('both calls', () => broker.last.controls.length === 4);
      broker.answers = true;
      await comeBack();
      await subscribed;
      await unsubscribed;
      assert.deepEqual(broker.last.hello?.subscriptions, ['kept']);
      assert.deepEqual(
        broker.last.controls.map(({ type, patterns }) => [type, patterns]),
        [[FrameType.subscribe, ['new']]],
      );
    });

    it('unsubscribes a pattern of the hello that was removed before the welcome', async () => {
      await start();
      const old = await agent.subscribe('old', () => undefined);
      broker.greets = false;
      broker.last.end();
      await until('hello', () => broker.connections.length === 2 && broker.last.hello !== null);
      const unsubscribed = old.unsubscribe();
      const again = agent.subscribe('old', () => undefined);
      broker.last.welcome();
      await unsubscribed;
      await again;
      assert.deepEqual(
        broker.last.controls.map(({ type, patterns }) => [type, patterns]),
        [
          [FrameType.unsubscribe, ['old']],
          [FrameType.subscribe, ['old']],
        ],
      );
    });

    it('rewrites waiting frames with full topics, the new sender number and reply address', async () => {
      broker.welcome.window = 0;
      await start();
      broker.last.announceTopic(300, 'a.b');
      agent.publish('a.b', 'waits');
      const reply = agent.request('w', 'question');
      await settle();
      assert.equal(broker.last.published.length, 0);
      Object.assign(broker.welcome, { window: 100_000, sender: 6, node: 'node-b', session: 'session-2' });
      broker.last.end();
      agent.publish('a.b', 'meanwhile');
      await until('sent', () => broker.last.published.length === 3);
      const [waits, question, meanwhile] = broker.last.published;
      assert.deepEqual([waits.text, question.text, meanwhile.text], ['waits', 'question', 'meanwhile']);
      assert.deepEqual([waits.topicId, meanwhile.topicId], [0, 0]);
      assert.deepEqual([waits.sender, question.sender, meanwhile.sender], [6, 6, 6]);
      assert.deepEqual([waits.sequence, meanwhile.sequence], [1, 2]);
      assert.match(question.replyTo ?? '', /^_reply\.node-b\.6\./);
      broker.last.reply(question, 'still');
      assert.equal((await reply).text(), 'still');
    });

    it('keeps sequence numbers when the session resumes', async () => {
      await start();
      agent.publish('t', '1');
      await settle();
      broker.last.end();
      agent.publish('t', '2');
      broker.welcome.resumed = true;
      await until('sent', () => broker.last.published.length === 1 && broker.connections.length === 2);
      agent.publish('t', '3');
      await settle();
      assert.deepEqual(
        broker.last.published.map(({ sequence }) => sequence),
        [2, 3],
      );
    });

    it('drops messages that expired while they waited', async () => {
      await start({ reconnect: { minDelay: 20, maxDelay: 20 } });
      broker.last.end();
      agent.publish('t', 'short', { ttl: 1 });
      agent.publish('t', 'long', { ttl: 60_000 });
      const old = performance.now() + 3;
      while (performance.now() < old);
      await until('sent', () => broker.connections.length === 2 && broker.last.published.length > 0);
      assert.deepEqual(broker.last.texts(), ['long']);
    });

    it('reports messages that do not fit into the new maxPayload', async () => {
      await start();
      const codes: string[] = [];
      agent.on('error', ({ code }) => codes.push(code));
      broker.last.end();
      agent.publish('t', new Uint8Array(2000));
      agent.publish('t', 'small');
      broker.welcome.maxPayload = 1000;
      await until('sent', () => broker.connections.length === 2 && broker.last.published.length > 0);
      assert.deepEqual(broker.last.texts(), ['small']);
      assert.deepEqual(codes, ['PAYLOAD_TOO_LARGE']);
    });

    it('rejects oversized messages whose answer is awaited', async () => {
      await start();
      const codes: string[] = [];
      agent.on('error', ({ code }) => codes.push(code));
      broker.last.end();
      broker.welcome.maxPayload = 1000;
      const large = new Uint8Array(2000);
      const assured = agent.publish('t', large, { assured: true });
      const request = agent.request('w', large);
      await assert.rejects(assured, { code: 'PAYLOAD_TOO_LARGE' });
      await assert.rejects(request, { code: 'PAYLOAD_TOO_LARGE' });
      assert.deepEqual(codes, []);
    });

    it('resends unacked assured messages first, with the same ids', async () => {
      await start();
      broker.last.announceTopic(300, 'a.b');
      const texts = ['1', '2', '3', '4'];
      const publish = (text: string) => agent.publish('a.b', text, { assured: true, key: 'k' });
      const acks = texts.map(publish);
      agent.publish('a.b', 'live');
      const urgent = agent.publish('a.b', '!', { assured: true, priority: 'high', messageId: 'mine' });
      await settle();
      const sent = broker.last.published;
      broker.last.stored(sent[2].messageId!, 1);
      assert.deepEqual(await acks[1], { stored: 1 });
      // The id stands for another topic when they are sent again.
      broker.last.announceTopic(300, 'c.d');
      await settle();
      broker.last.end();
      const waiting = publish('5');
      await until('all of them', () => broker.connections.length === 2 && broker.last.published.length === 5);
      const again = broker.last.published;
      assert.deepEqual(broker.last.texts(), ['!', '1', '3', '4', '5']);
      assert.ok(again.every(({ topic }) => topic === 'a.b'));
      const flagged = again.map(({ flags }) => (flags & Flag.repeated) !== 0);
      assert.deepEqual(flagged, [true, true, true, true, false]);
      assert.deepEqual(again[1].messageId, sent[1].messageId);
      assert.deepEqual(again[1].sequence, sent[1].sequence);
      // Before they are answered, the next connection breaks, too.
      await comeBack();
      await until('all of them', () => broker.last.published.length === 5);
      for (const { messageId } of broker.last.published) broker.last.stored(messageId!, 1);
      assert.deepEqual(await Promise.all([urgent, ...acks, waiting]), new Array(6).fill({ stored: 1 }));
    });

    it('rejects requests and queries that were under way', async () => {
      await start();
      const pending = [agent.request('w', 'x'), agent.agents({ online: true })];
      await settle();
      const outcomes = Promise.allSettled(pending);
      broker.last.end(1006, 'cable cut');
      for (const outcome of await outcomes) {
        assert.ok(outcome.status === 'rejected');
        assert.equal(outcome.reason.code, 'DISCONNECTED');
        assert.equal(outcome.reason.retriable, true);
      }
      await assert.rejects(agent.agents(), { code: 'DISCONNECTED' });
    });

    it('goes round the URLs', async () => {
      await start(QUICK, ['ws://one.test/', 'ws://two.test/']);
      await comeBack();
      await comeBack();
      assert.deepEqual(
        reconnects.map(({ url }) => url),
        ['ws://two.test/', 'ws://one.test/'],
      );
    });

    it('retries as often as reconnect.attempts allows', async () => {
      await start({ reconnect: { minDelay: 1, maxDelay: 1, attempts: 3 } });
      const pressed = agent.request('w', 'x').catch((error) => error.code);
      broker.opens = false;
      broker.last.end();
      for (let n = 2; n <= 4; n++) {
        await until(`attempt ${n - 1}`, () => broker.connections.length === n);
        broker.last.end(1006, 'refused');
      }
      await until('given up', () => disconnects.length === 2);
      assert.deepEqual(disconnects[1], { code: 'DISCONNECTED', message: 'refused', reconnecting: false });
      assert.throws(() => agent.publish('t', 'x'), { code: 'DISCONNECTED' });
      // The request was unsent when the connection broke, so it was kept until the agent gave up.
      assert.equal(await pressed, 'DISCONNECTED');
    });

    it('does not reconnect when told not to', async () => {
      await start({ reconnect: false });
      broker.last.end();
      assert.equal(disconnects[0].reconnecting, false);
      await settle();
      assert.equal(broker.connections.length, 1);
    });

    it('can be closed while it waits, and while it connects', async () => {
      await start({ reconnect: { minDelay: 3_600_000, maxDelay: 3_600_000 } });
      broker.last.end();
      await agent.close();

      await start();
      broker.opens = false;
      const { length } = broker.connections;
      broker.last.end();
      await until('connecting', () => broker.connections.length > length);
      await agent.close();
      assert.equal(broker.last.ending, 'close');
    });
  });

  describe('goaway', () => {
    it('with reconnect: leaves, keeps messages published meanwhile, and reconnects', async () => {
      await start();
      const { last } = broker;
      last.control('goaway', { code: 'SHUTTING_DOWN', message: 'bye', reconnect: true });
      assert.equal(last.ending, 'close');
      agent.publish('t', 'kept');
      await until('sent', () => broker.connections.length === 2 && broker.last.published.length === 1);
      assert.deepEqual(disconnects, [{ code: 'SHUTTING_DOWN', message: 'bye', reconnecting: true }]);
    });

    it('without reconnect: closes, and rejects pending calls with the code of the broker', async () => {
      await start();
      const pending = agent.request('w', 'x');
      const rejected = assert.rejects(pending, { code: 'AGENT_REPLACED' });
      broker.last.control('goaway', { code: 'AGENT_REPLACED', message: 'another came', reconnect: false });
      await rejected;
      assert.deepEqual(disconnects, [
        { code: 'AGENT_REPLACED', message: 'another came', reconnecting: false },
      ]);
      assert.throws(() => agent.publish('t', 'x'), { code: 'AGENT_REPLACED' });
      await assert.rejects(
        agent.subscribe('a', () => undefined),
        { code: 'AGENT_REPLACED' },
      );
      await agent.close();
      assert.equal(broker.connections.length, 1);
    });

    /**
     * Refuses the token of each reconnect attempt. Resolves after the given number, or when attempts stop.
     */
    async function refuseAttempts(most: number): Promise<void> {
      broker.greets = false;
      const before = broker.connections.length;
      broker.last.end();
      for (let i = 0; i < most; i++) {
        const isOver = () => disconnects.some(({ reconnecting }) => !reconnecting);
        await until('hello', () => isOver() || (broker.connections[before + i]?.hello ?? null) !== null);
        if (isOver()) return;
        refuse();
      }
      broker.greets = true;
    }

    it('ends when its token is refused repeatedly on reconnect', async () => {
      await start({ ...QUICK, token: 'a.good.one' });
      await refuseAttempts(100);
      assert.equal(disconnects[1].code, 'UNAUTHORIZED');
      assert.equal(disconnects[1].reconnecting, false);
      assert.equal(broker.connections.length, 9);
    });

    it('reconnects when another broker accepts its token, or the next token is good', async () => {
      await start({ ...QUICK, token: 'a.good.one' });
      await refuseAttempts(3);
      await until('reconnect', () => reconnects.length === 1);
      await agent.close();

      // The token service is down for a while.
      const answers = ['', '<html>', new Error('down'), ...Array(20).fill('<html>')];
      let asked = 0;
      const token = async () => {
        const answer = asked++ === 0 ? 'a.good.one' : (answers.shift() ?? 'another.good.one');
        if (answer instanceof Error) throw answer;
        return answer;
      };
      await start({ ...QUICK, token });
      await refuseAttempts(21);
      await until('reconnect', () => reconnects.length === 1);
      assert.equal(broker.last.hello?.token, 'another.good.one');
    });

    it('blames the token function for its failure, with the cause', async () => {
      const token = () => Promise.reject(new TypeError('fetch failed', { cause: new Error('ECONNREFUSED') }));
      await assert.rejects(start({ ...QUICK, token }), {
        code: 'CONNECT_FAILED',
        message: /\(the token function failed: fetch failed: ECONNREFUSED\)/,
      });
    });

    it('waits for a slow token, and fetches no new one while no broker is reachable', async () => {
      let asked = 0;
      let give = (): void => {};
      const token = () =>
        new Promise<string>((resolve) => {
          give = () => resolve(`token ${++asked}`);
          if (asked === 0) give();
        });
      await start({ ...QUICK, token, connectTimeout: 20 });
      broker.last.end();
      // Longer than an attempt may take.
      await new Promise((resolve) => setTimeout(resolve, 60));
      broker.opens = false;
      give();
      for (let i = 2; i < 5; i++) {
        await until('an attempt', () => broker.connections.length === i);
        broker.last.end(1006, 'refused');
      }
      broker.opens = true;
      await until('reconnect', () => reconnects.length === 1);
      assert.equal(broker.last.hello?.token, 'token 2');
    });
  });

  describe('heartbeat', () => {
    it('pings when idle, and leaves a broker that is silent for three intervals', async () => {
      broker.welcome.heartbeatInterval = 15;
      broker.answers = false;
      await start();
      const { last } = broker;
      await until('ended', () => last.ending === 'abort');
      // A process that was paused, as on a busy machine, gives up after one ping.
      await until('the event', () => disconnects.length > 0);
      assert.ok(last.of(FrameType.ping).length >= (/was paused/.test(disconnects[0].message) ? 1 : 2));
      assert.ok(last.of(FrameType.ping).every(({ ref }) => ref > 0));
      await until('reconnect', () => reconnects.length === 1);
      assert.match(disconnects[0].message, /no answer from the broker/);
    });

    it('stays while the broker answers', async () => {
      broker.welcome.heartbeatInterval = 10;
      await start();
      const { last } = broker;
      await until('five pings', () => last.of(FrameType.ping).length >= 5);
      assert.equal(last.ending, null);
    });
  });

  it('leaves nothing running', async () => {
    await start();
    await agent.close();
    assert.equal(broker.last.ending, 'close');
    agent.off('error', () => undefined);
    assert.deepEqual(disconnects, []);
  });

  describe('subscriptions with replay', () => {
    /** The replay calls of the last connection. */
    const requests = () =>
      broker.last.of(FrameType.replay).map(({ ref, payload }) => ({
        ref,
        ...jsonControl.decode('replay', payload, 0, payload.length),
      }));

    /** The replays begin and catch up at once. */
    function replay({ ref, stream }: { ref: number; stream: number }): void {
      broker.last.ack(ref);
      for (const stage of [Stage.begins, Stage.caughtUp]) {
        const payload = replayingPayload(stream, stage, new Uint8Array(8), [1]);
        broker.last.push(controlFrame(FrameType.replaying, 0, Encoding.bytes, payload));
      }
    }

    async function subscribe(pattern: string, onTopic = (_: string) => {}): Promise<void> {
      const subscribed = agent.subscribe(pattern, ({ topic }) => onTopic(topic), { replay: 0 });
      replay(requests().at(-1)!);
      await subscribed;
    }

    afterEach(endSkipping);

    it('report how long the broker was silent before the reconnect', async () => {
      await start();
      await subscribe('a');
      broker.greets = false;
      const { last } = broker;
      last.end();
      await until('another connection', () => broker.last !== last && broker.last.hello !== null);
      skipTime(50);
      broker.last.welcome();
      await until('the request', () => requests().length === 1);
      assert.ok(requests()[0].age! >= 50, `${requests()[0].age}`);
    });

    /** One of `count` live messages, the first of which has offset 1. */
    function deliver(frame: Uint8Array, count: number): void {
      const place = new Uint8Array(PLACE_FRAME);
      writePlace(place, viewOf(place), 0, LANE_NORMAL, 0, 1, count);
      broker.last.announceSender(7, 'other');
      broker.last.push(place, frame);
    }

    it('resume from the history when the offsets of arriving messages are unknown', async () => {
      await start();
      await subscribe('a');
      broker.welcome.resumed = true;
      deliver(message('a', 'other', 7), 1);
      await comeBack();
      await settle();
      assert.equal(requests().length, 0, 'nothing was lost');
      deliver(message('a', 'other', 7), 2);
      await comeBack();
      await until('the request', () => requests().length === 1);
    });

    it('leave a message on a new topic to the replay if its offset was lost with the connection', async () => {
      await start();
      const heard: string[] = [];
      await subscribe('a.*', (topic) => heard.push(topic));
      Object.assign(broker.welcome, { resumed: true, missed: 1 });
      await comeBack();
      await until('the request', () => requests().length === 1);
      broker.last.deliver('a.kept', 'other', 7);
      deliver(message('a.unkept', 'other', 7), 0);
      replay(requests()[0]);
      await until('a message', () => heard.length > 0);
      assert.deepEqual(heard, ['a.unkept']);
    });

    it('report how long messages may have waited at the broker', async () => {
      await start();
      await subscribe('a');
      const late = message('a', 'other', 7);
      skipTime(50);
      deliver(late, 1);
      await comeBack();
      await until('the request', () => requests().length === 1);
      assert.ok(requests()[0].age! >= 50, `${requests()[0].age}`);
    });

    it('all resume after a lost connection, a few at a time', async () => {
      await start();
      for (let i = 0; i < 100; i++) await subscribe(`a.${i}`);
      await comeBack();
      const asked = new Set<string>();
      for (let done = 0; done < 100; done++) {
        await until('the next request', () => requests().length > done);
        assert.ok(requests().length - done <= 64);
        asked.add(requests()[done].pattern);
        replay(requests()[done]);
      }
      assert.equal(asked.size, 100);
    });
  });
});
