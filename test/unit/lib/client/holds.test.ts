import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { setTimeout as wait } from 'node:timers/promises';
import * as fc from 'fast-check';
import type { Agent } from '../../../../lib/client/agent.js';
import { Ability } from '../../../../lib/wire/abilities.js';
import { endSkipping, skipTime } from '../../../support/skip-time.js';
import { until } from '../../../support/until.js';
import { FakeBroker, message, settle } from './fake-broker.js';

const KIB = 1024;
const QUICK = { reconnect: { minDelay: 1, maxDelay: 2 } };

describe('A held topic', () => {
  let broker: FakeBroker;
  let agent: Agent;

  async function start(changes = {}, options = {}): Promise<void> {
    broker = new FakeBroker({ window: 100_000_000, ...changes });
    agent = await broker.connect({ ...QUICK, ...options });
    agent.on('error', () => undefined);
  }

  afterEach(async () => {
    // Without a connection close() does not wait for credit.
    const closed = agent?.on('error', () => {}).close();
    broker?.last.end();
    await closed;
  });

  /** The payloads that arrived since the last call. */
  let seen = 0;
  function fresh(): string[] {
    const texts = broker.last.texts().slice(seen);
    seen = broker.last.published.length;
    return texts;
  }
  beforeEach(() => {
    seen = 0;
  });

  it('is among the abilities of the SDK', async () => {
    await start();
    assert.ok((broker.last.abilities ?? 0) & Ability.topicHolds);
  });

  it('waits and then continues in order, without delaying other topics', async () => {
    await start();
    broker.last.hold('slow');
    assert.equal(agent.publish('slow', '1'), false);
    assert.equal(agent.publish('quick', 'q'), true);
    assert.equal(agent.publish('slow', '2'), false);
    await settle();
    assert.deepEqual(fresh(), ['q']);
    assert.equal(agent.counts.waitingBytes, 2 * (40 + 4 + 1));
    broker.last.hold('slow', false);
    assert.equal(agent.publish('slow', '3'), true);
    await settle();
    assert.deepEqual(fresh(), ['1', '2', '3']);
    assert.deepEqual(
      broker.last.published.filter(({ topic }) => topic === 'slow').map(({ sequence }) => sequence),
      [1, 2, 3],
    );
    assert.equal(agent.counts.waitingBytes, 0);
  });

  it('reports pressure from the first publish() that returns false until all holds end', async () => {
    await start();
    const told: boolean[] = [];
    agent.on('pressure', ({ active }) => told.push(active));
    for (const topic of ['a', 'b', 'unused']) broker.last.hold(topic);
    await settle();
    assert.deepEqual(told, []);
    for (const topic of ['a', 'b', 'a']) agent.publish(topic, 'x');
    await settle();
    assert.deepEqual(told, [true]);
    broker.last.hold('a', false);
    await settle();
    assert.deepEqual(told, [true]);
    broker.last.hold('b', false);
    await settle();
    assert.deepEqual(told, [true, false]);
  });

  it('leaves no holes in the sequence when it takes messages out of the queue', async () => {
    await start({ window: 0 });
    agent.send('worker', '1');
    const reply = agent.request('worker', 'request');
    agent.send('worker', '2');
    await settle();
    broker.last.hold('_agent.worker');
    broker.last.credit(1024);
    await settle();
    broker.last.hold('_agent.worker', false);
    agent.send('worker', '3');
    await settle();
    assert.deepEqual(fresh(), ['request', '1', '2', '3']);
    assert.deepEqual(
      broker.last.published.map(({ sequence }) => sequence),
      [1, 2, 3, 4],
    );
    broker.last.reply(broker.last.published[0], 'done');
    await reply;
  });

  it('lets a critical last value pass, with the earlier messages of its topic', async () => {
    await start();
    broker.last.hold('door');
    agent.publish('door', 'open', { retain: true });
    await settle();
    assert.deepEqual(fresh(), []);
    agent.publish('door', 'closed', { retain: true, priority: 'critical' });
    agent.publish('door', 'later', { retain: true });
    await settle();
    assert.deepEqual(fresh(), ['open', 'closed']);
    broker.last.hold('door', false);
    assert.deepEqual(fresh(), ['later']);
  });

  it('keeps messages queued that are ahead of a critical last value', async () => {
    await start({ window: 0 });
    agent.publish('other', new Uint8Array(60_000), { priority: 'critical' });
    for (const priority of ['normal', 'high'] as const)
      agent.publish('door', priority.padEnd(6000), { retain: true, priority });
    agent.publish('door', 'critical', { retain: true, priority: 'critical' });
    agent.publish('door', 'last', { priority: 'high' });
    await settle();
    assert.equal(fresh().length, 1);
    broker.last.hold('door');
    broker.last.credit(100_000);
    await settle();
    assert.deepEqual(
      fresh().map((text) => text.trim()),
      ['normal', 'high', 'critical'],
    );
    broker.last.hold('door', false);
    assert.deepEqual(fresh(), ['last']);
  });

  it('property: keeps last values in order, whatever their priorities and the holds (long)', async () => {
    const step = fc.constantFrom('critical', 'high', 'normal', 'low', 'hold', 'lift', 'credit', 'pause');
    const property = fc.property(fc.array(step, { maxLength: 60, size: 'max' }), async (steps) => {
      await start({ window: 0 });
      const { last } = broker;
      let count = 0;
      for (const [i, step] of steps.entries()) {
        if (step === 'hold' || step === 'lift') last.hold('door', step === 'hold');
        else if (step === 'credit') last.credit(i * 4 * KIB);
        else if (step === 'pause') await settle();
        else agent.publish('door', `${count++}`.padEnd(20 * KIB), { retain: true, priority: step });
      }
      last.hold('door', false);
      last.credit(100_000_000);
      await agent.close();
      assert.deepEqual(last.texts().map(Number), [...Array(count).keys()]);
    });
    await fc.assert(property, { numRuns: 200, seed: 1 });
  });

  it('lets critical messages, requests and replies pass', async () => {
    await start();
    await wait(0);
    agent.on('message', () => 'pong');
    for (const topic of ['slow', '_agent.worker', 'answers']) broker.last.hold(topic);
    assert.equal(agent.publish('slow', 'critical', { priority: 'critical' }), true);
    agent.send('worker', 'sent');
    const reply = agent.request('worker', 'request');
    broker.last.deliver('_agent.me', 'other', 9, {
      payload: 'ping',
      extensions: { replyTo: 'answers', correlation: new Uint8Array(8) },
    });
    await settle();
    assert.deepEqual(fresh(), ['critical', 'request', 'pong']);
    broker.last.reply(broker.last.published[1], 'done');
    assert.equal((await reply).text(), 'done');
    broker.last.hold('_agent.worker', false);
    assert.deepEqual(fresh(), ['sent']);
    const numbers = broker.last.published.filter(({ topic }) => topic === '_agent.worker');
    assert.deepEqual(
      numbers.map(({ sequence }) => sequence),
      [1, 2],
      'it counts in the order in which they leave',
    );
  });

  it('is taken out of a burst that waits to be sent', async () => {
    await start();
    broker.last.announceTopic(7, 'slow');
    broker.last.bufferedAmount = 2 * KIB * KIB;
    for (let i = 0; i < 1000; i++) {
      agent.publish(i % 2 ? 'slow' : 'quick', `${i}`.padEnd(200), { priority: i % 3 ? 'normal' : 'high' });
    }
    broker.last.hold('slow');
    agent.publish('slow', '1001');
    agent.publish('quick', '1002');
    broker.last.bufferedAmount = 0;
    broker.last.writable();
    assert.equal(broker.last.published.length, 501);
    assert.ok(broker.last.published.every(({ topic }) => topic === 'quick'));
    fresh();
    broker.last.hold('slow', false);
    const numbers = fresh().map(Number);
    assert.equal(numbers.length, 501);
    const rest = broker.last.published.slice(501);
    for (const lane of [1, 2]) {
      const ofLane = rest.filter((frame) => frame.lane === lane).map(({ text }) => Number(text));
      assert.deepEqual(
        ofLane,
        ofLane.toSorted((a, b) => a - b),
      );
    }
    assert.equal(numbers.at(-1), 1001);
  });

  it('continues piece by piece, and keeps the rest when it is held again', async () => {
    await start();
    broker.last.hold('slow');
    const text = (i: number) => `${i}`.padEnd(KIB);
    for (let i = 0; i < 1000; i++) agent.publish('slow', text(i));
    broker.last.bufferedAmount = 2 * KIB * KIB;
    broker.last.hold('slow', false);
    agent.publish('quick', 'q');
    broker.last.hold('slow');
    agent.publish('slow', text(1000));
    broker.last.bufferedAmount = 0;
    broker.last.writable();
    assert.deepEqual(fresh(), ['q']);
    broker.last.hold('slow', false);
    await settle();
    assert.deepEqual(
      fresh(),
      Array.from({ length: 1001 }, (_, i) => text(i)),
    );
  });

  it('leaves room for a large message that is published while it is being released', async () => {
    await start({ window: 200 * KIB });
    broker.last.hold('slow');
    for (let i = 0; i < 300; i++) agent.publish('slow', new Uint8Array(KIB));
    broker.last.bufferedAmount = 2 * KIB * KIB;
    broker.last.hold('slow', false);
    for (let i = 0; i < 50; i++) agent.publish('quick', new Uint8Array(KIB));
    broker.last.bufferedAmount = 0;
    agent.publish('quick', new Uint8Array(60 * KIB));
    broker.last.credit(1024 * KIB);
    assert.equal(broker.last.published.length, 351);
  });

  it('loses no message that is published just as the hold ends', async () => {
    await start({}, { maxBuffered: 256 * KIB });
    const payload = new Uint8Array(KIB);
    broker.last.hold('slow');
    for (let i = 0; i < 80; i++) agent.publish('slow', payload);
    broker.last.bufferedAmount = 2 * KIB * KIB;
    broker.last.hold('slow', false);
    for (let i = 0; i < 150; i++) agent.publish('quick', payload);
    broker.last.bufferedAmount = 0;
    agent.publish('slow', 'last'.padEnd(32 * KIB));
    await agent.drained();
    await settle();
    const texts = fresh();
    assert.deepEqual([texts.length, texts.at(-1)?.trim()], [231, 'last']);
    assert.equal(agent.counts.waitingBytes, 0);
  });

  it('shares the credit with other topics once released', async () => {
    await start({ window: 0 }, { maxBuffered: 4096 * KIB });
    broker.last.hold('slow');
    for (let i = 0; i < 1000; i++) agent.publish('slow', new Uint8Array(KIB));
    for (let i = 0; i < 200; i++) agent.publish('quick', new Uint8Array(KIB));
    broker.last.hold('slow', false);
    let credit = 0;
    // Messages on `quick` wait all the time, since as many are published as leave.
    for (let i = 0; i < 100; i++) {
      credit += 16 * KIB;
      broker.last.credit(credit);
      for (let k = 0; k < 8; k++) agent.publish('quick', new Uint8Array(KIB));
    }
    const slow = broker.last.published.filter(({ topic }) => topic === 'slow').length;
    assert.ok(slow > 500 && slow < 1000, `${slow} of ${broker.last.published.length}`);
  });

  it('fills a part of the buffer, while another topic finds room', async () => {
    await start({ window: 0 }, { maxBuffered: 1024 * KIB });
    const payload = new Uint8Array(KIB);
    for (const topic of ['slow', 'second']) {
      broker.last.hold(topic);
      assert.throws(
        () => {
          for (let i = 0; i < 1024; i++) agent.publish(topic, payload);
        },
        {
          code: 'BUFFER_FULL',
          message: new RegExp(`subscriber of ${topic} is behind.*drained\\('${topic}'\\)`),
        },
      );
    }
    let taken = 0;
    while (agent.publish('quick', payload)) taken++;
    assert.ok(taken > 100, `${taken} fit`);
    assert.ok(agent.counts.waitingBytes < 1024 * KIB);
  });

  it('takes a message from a program that awaited drained() while the hold began', async () => {
    await start({ window: 0 }, { maxBuffered: 256 * KIB });
    const payload = new Uint8Array(KIB);
    while (agent.publish('slow', payload));
    const drained = agent.drained();
    broker.last.hold('slow');
    broker.last.credit(1);
    await drained;
    assert.equal(agent.publish('slow', payload), false);
    assert.equal(agent.publish('quick', payload), true);
    assert.throws(
      () => {
        for (let i = 0; i < 256; i++) agent.publish('slow', payload);
      },
      { code: 'BUFFER_FULL' },
    );
  });

  it('accepts a message even when other held topics have filled their portion', async () => {
    await start({ window: 0 }, { maxBuffered: 256 * KIB });
    const payload = new Uint8Array(KIB);
    while (agent.publish('slow', payload));
    broker.last.hold('slow');
    broker.last.credit(1);
    await settle();
    const others = ['b', 'c', 'd', 'e'];
    for (const topic of others) broker.last.hold(topic);
    await settle();
    for (const topic of others) assert.equal(agent.publish(topic, payload), false);
  });

  it('makes drained() wait once publish() has returned false', async () => {
    await start();
    const ended: string[] = [];
    for (const topic of ['a', 'b']) broker.last.hold(topic);
    await agent.drained();
    agent.publish('a', '1');
    agent.publish('b', '1');
    void agent.drained('a').then(() => ended.push('a'));
    void agent.drained().then(() => ended.push('all'));
    await agent.drained('quick');
    // A publisher on another topic waits only for the socket.
    await agent.drained();
    broker.last.hold('a', false);
    await settle();
    assert.deepEqual(ended, ['a']);
    broker.last.hold('b', false);
    await settle();
    assert.deepEqual(ended, ['a', 'all']);
    await assert.rejects(agent.drained('a..b'), { code: 'BAD_TOPIC' });
  });

  it('neither spins nor fills the buffer of a program that awaits drained()', async () => {
    await start();
    let published = 0;
    let stopped = false;
    const program = (async () => {
      while (!stopped) {
        published++;
        if (!agent.publish('slow', 'x')) await agent.drained();
        else await null;
      }
    })();
    broker.last.hold('slow');
    await settle();
    const before = published;
    await settle();
    assert.equal(published, before);
    stopped = true;
    broker.last.hold('slow', false);
    await program;
  });

  it('rejects drained() when the agent ends', async () => {
    await start();
    broker.last.hold('slow');
    agent.publish('slow', 'x');
    const rejected = [agent.drained('slow'), agent.drained()].map((promise) =>
      assert.rejects(promise, { code: 'CLOSED' }),
    );
    await agent.close();
    await Promise.all(rejected);
  });

  it('ends with the connection, and its messages are sent on the next one', async () => {
    for (const resumed of [true, false]) {
      await start({ resumed });
      broker.last.hold('slow');
      agent.publish('slow', '1');
      const stored = agent.publish('slow', '2', { assured: true });
      const drained = agent.drained('slow');
      broker.greets = false;
      broker.last.end();
      await drained;
      agent.publish('slow', '3');
      await until('hello', () => broker.connections.length === 2 && broker.last.hello !== null);
      broker.last.welcome();
      await settle();
      assert.deepEqual(broker.last.texts(), ['1', '2', '3']);
      assert.deepEqual(
        broker.last.published.map(({ sequence }) => sequence),
        [1, 2, 3],
      );
      broker.last.stored(broker.last.published[1].messageId!, 1);
      assert.deepEqual(await stored, { stored: 1 });
      await agent.close();
    }
  });

  it('lets an assured message wait beyond the default timeout, but not beyond an explicit one', async () => {
    const pass = async (ms: number): Promise<void> => {
      for (let passed = 0; passed < ms; passed += 50) {
        skipTime(50);
        mock.timers.tick(50);
        await settle();
      }
    };
    mock.timers.enable({ apis: ['setTimeout', 'setInterval'] });
    try {
      await start();
      broker.last.hold('slow');
      const stored = agent.publish('slow', 'patient', { assured: true });
      const limited = agent.publish('slow', 'limited', { assured: true, timeout: 100 });
      await Promise.all([assert.rejects(limited, { code: 'TIMEOUT' }), pass(6000)]);
      assert.equal(agent.counts.waitingBytes > 0, true);
      await Promise.all([assert.rejects(stored, { code: 'CLOSED' }), agent.close(), pass(6000)]);
    } finally {
      mock.timers.reset();
      endSkipping();
    }
  });

  it('keeps assured messages, and repeats them if the connection then breaks', async () => {
    await start({ resumed: true });
    broker.last.hold('slow');
    const stored = agent.publish('slow', 'work', { assured: true });
    await settle();
    assert.deepEqual(fresh(), []);
    broker.last.hold('slow', false);
    assert.deepEqual(fresh(), ['work']);
    broker.last.end();
    await until('again', () => broker.connections.length === 2 && broker.last.published.length === 1);
    broker.last.stored(broker.last.published[0].messageId!, 2);
    assert.deepEqual(await stored, { stored: 2 });
  });

  it('is sent by close() as far as the credit allows', async () => {
    await start();
    const { last } = broker;
    last.bufferedAmount = 2 * KIB * KIB;
    agent.publish('slow', '1');
    last.hold('slow');
    agent.publish('slow', '2');
    last.bufferedAmount = 0;
    await agent.close();
    assert.deepEqual(last.texts(), ['1', '2']);
  });

  it('makes drain() wait', async () => {
    await start();
    broker.last.hold('slow');
    agent.publish('slow', 'x');
    let isDrained = false;
    const drained = agent.drain().then(() => {
      isDrained = true;
    });
    await wait(20);
    assert.equal(isDrained, false);
    broker.last.hold('slow', false);
    await drained;
    assert.deepEqual(fresh(), ['x']);
  });

  it('does not deadlock an agent that publishes to itself while its handlers await the hold', async () => {
    await start({}, { maxInFlight: 1 });
    await wait(0);
    await agent.subscribe('in', async () => {
      if (!agent.publish('out', 'x')) await agent.drained('out');
    });
    broker.last.hold('out');
    broker.last.announceSender(9, 'other');
    const frame = message('in', 'other', 9, { payload: new Uint8Array(1000) });
    for (let i = 0; i < 1000; i++) {
      assert.ok(broker.last.wants, `it wants no more after ${i}`);
      broker.last.push(frame);
    }
    broker.last.hold('out', false);
  });

  it('is not evicted from the topic cache', async () => {
    await start();
    broker.last.hold('slow');
    agent.publish('slow', '1');
    for (let i = 0; i < 70_000; i++) agent.publish(`t.${i}`, '', { priority: 'critical' });
    assert.equal(agent.publish('slow', '2'), false);
    await settle();
    fresh();
    broker.last.hold('slow', false);
    assert.deepEqual(fresh(), ['1', '2']);
  });

  it('refuses a hold without a topic, and ignores the end of an unknown hold', async () => {
    await start();
    broker.last.hold('');
    assert.equal(agent.counts.badFrames, 1);
    broker.last.hold('quick', false);
    assert.equal(agent.publish('quick', 'x'), true);
  });

  it('property: each message arrives once, in the order of its topic and lane, whatever is held when (long)', async () => {
    const topic = fc.constantFrom('a', 'b', 'c');
    const step = fc.oneof(
      {
        weight: 4,
        arbitrary: fc.record({ publish: topic, lane: fc.constantFrom(0, 1, 2), size: fc.nat(9000) }),
      },
      { weight: 2, arbitrary: fc.record({ hold: topic, held: fc.boolean() }) },
      fc.record({ credit: fc.nat(60_000) }),
      fc.record({ announce: topic }),
      fc.constant('tick' as const),
      fc.constant('break' as const),
    );
    const lanes = ['critical', 'high', 'normal'] as const;
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 80 }), async (steps) => {
        await start({ window: 5000, resumed: true });
        const sent = new Map<string, string[]>();
        let granted = 5000;
        let count = 0;
        let id = 100;
        let held = new Set<string>();
        // A topic has one id on a connection.
        let announced = new Set<string>();
        for (const what of steps) {
          const before = broker.last.published.length;
          if (what === 'tick') await settle();
          else if (what === 'break') {
            const { length } = broker.connections;
            broker.last.end();
            await until('back', () => broker.connections.length > length && agent.connected);
            granted = 5000;
            held = new Set();
            announced = new Set();
            continue;
          } else if ('publish' in what) {
            const text = `${count++}:`.padEnd(what.size, '.');
            const key = `${what.publish} ${what.lane}`;
            agent.publish(what.publish, text, { priority: lanes[what.lane] });
            sent.set(key, [...(sent.get(key) ?? []), text]);
          } else if ('hold' in what) {
            broker.last.hold(what.hold, what.held);
            if (what.held) held.add(what.hold);
            else held.delete(what.hold);
          } else if ('credit' in what) {
            granted += what.credit;
            broker.last.credit(granted);
          } else if (!announced.has(what.announce)) {
            announced.add(what.announce);
            broker.last.announceTopic(id++, what.announce);
          }
          for (const frame of broker.last.published.slice(before))
            assert.ok(frame.lane === 0 || !held.has(frame.topic), `${frame.topic} is held`);
        }
        for (const each of ['a', 'b', 'c']) broker.last.hold(each, false);
        broker.last.credit(100_000_000);
        await settle();
        const got = new Map<string, string[]>();
        const numbers = new Map<string, number>();
        for (const frame of broker.connections.flatMap(({ published }) => published)) {
          const key = `${frame.topic} ${frame.lane}`;
          got.set(key, [...(got.get(key) ?? []), frame.text]);
          assert.ok(frame.sequence > (numbers.get(key) ?? 0), 'it counts up');
          numbers.set(key, frame.sequence);
        }
        assert.deepEqual(Object.fromEntries([...got].sort()), Object.fromEntries([...sent].sort()));
        assert.equal(agent.counts.waitingBytes, 0);
        await agent.close();
      }),
      { numRuns: 100 },
    );
  });
});
