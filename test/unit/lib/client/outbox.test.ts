import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import * as fc from 'fast-check';
import type { Agent } from '../../../../lib/client/agent.js';
import { LANES, type Priority } from '../../../../lib/wire/frame.js';
import { until } from '../../../support/until.js';
import { FakeBroker, settle } from './fake-broker.js';

/** A frame on topic `t` has 41 bytes and its payload. */
const OVERHEAD = 41;
const KIB = 1024;

describe('Outbox', () => {
  let broker: FakeBroker;
  let agent: Agent;
  let pressure: boolean[];

  async function start(window: number, options = {}): Promise<void> {
    broker = new FakeBroker({ window });
    agent = await broker.connect(options);
    pressure = [];
    agent.on('pressure', ({ active }) => pressure.push(active));
  }

  afterEach(async () => {
    // The property makes its own agents, and its suite runs no other test of this file.
    if (agent === undefined) return;
    // Without a connection close() does not wait for credit.
    const closed = agent.on('error', () => {}).close();
    broker.last.end();
    await closed;
  });

  it('sends whole frames up to the credit, and the rest with the next credit', async () => {
    await start(3 * 100 + 99);
    for (let i = 0; i < 5; i++) agent.publish('t', new Uint8Array(100 - OVERHEAD).fill(48 + i));
    await settle();
    assert.equal(broker.last.published.length, 3);
    broker.last.credit(399);
    broker.last.credit(100);
    await settle();
    assert.equal(broker.last.published.length, 3);
    broker.last.credit(400);
    assert.equal(broker.last.published.length, 4);
    broker.last.credit(500);
    assert.equal(broker.last.published.length, 5);
    assert.deepEqual(
      broker.last.published.map(({ text, sequence }) => `${text[0]}${sequence}`),
      ['01', '12', '23', '34', '45'],
    );
    assert.equal(agent.counts.waitingBytes, 0);
  });

  describe('with a burst in each turn', () => {
    let now: number;

    /** The number of messages in each batch, for four bursts of ten that are `step` ms apart. */
    async function batchesOf(size: number, step: number, priority: Priority = 'normal'): Promise<number[]> {
      await start(1024 * KIB);
      now = performance.now();
      performance.now = () => now;
      await turn();
      const before = broker.last.batches.length;
      for (let burst = 0; burst < 4; burst++) {
        now += step;
        for (let i = 0; i < 10; i++) agent.publish('t', new Uint8Array(size), { priority });
        await turn();
      }
      await turn();
      return broker.last.batches.slice(before).map(({ length }) => length);
    }

    afterEach(() => {
      Reflect.deleteProperty(performance, 'now');
    });

    it('joins large bursts, and sends them after the first turn that adds nothing', async () => {
      assert.deepEqual(await batchesOf(KIB, 0.1), [10, 30]);
    });

    it('joins bursts for a millisecond at most', async () => {
      assert.deepEqual(await batchesOf(KIB, 1.1), [10, 10, 10, 10]);
    });

    it('sends small bursts at once', async () => {
      assert.deepEqual(await batchesOf(64, 0.1), [10, 10, 10, 10]);
    });

    it('sends the first four messages of a series at once, and joins the rest', async () => {
      await batchesOf(64, 1);
      const before = broker.last.published.length;
      const sent: number[] = [];
      now += 1;
      for (let i = 0; i < 6; i++) {
        agent.publish('t', 'text');
        for (let pass = 0; pass < 4; pass++) await null;
        sent.push(broker.last.published.length - before);
      }
      now += 1;
      assert.deepEqual(sent, [1, 2, 3, 4, 4, 4]);
      await until('the rest', () => broker.last.published.length === before + 6);
    });

    it('sends urgent bursts at once', async () => {
      assert.deepEqual(await batchesOf(KIB, 0.1, 'high'), [10, 10, 10, 10]);
    });
  });

  it('lets urgent lanes exceed the credit by 65,536 bytes', async () => {
    await start(0);
    agent.publish('t', 'bulk');
    agent.publish('t', 'high', { priority: 'high' });
    agent.publish('t', new Uint8Array(60_000), { priority: 'critical' });
    agent.publish('t', new Uint8Array(6_000), { priority: 'critical' });
    await settle();
    assert.deepEqual(
      broker.last.published.map(({ size }) => size),
      [OVERHEAD + 4, 60_000 + OVERHEAD],
    );
    broker.last.credit(10_000);
    assert.equal(broker.last.published.length, 3);
    broker.last.credit(100_000);
    assert.equal(broker.last.texts()[3], 'bulk');
  });

  it('sends older messages of a topic before its urgent last value, and other topics after it', async () => {
    await start(0);
    agent.publish('door', 'plain');
    agent.publish('other', 'x');
    agent.publish('door', 'open', { retain: true });
    agent.publish('door', 'closed', { retain: true, priority: 'critical' });
    agent.publish('door', 'locked', { retain: true, priority: 'high' });
    await settle();
    assert.deepEqual(broker.last.texts(), ['plain', 'open', 'closed', 'locked']);
    broker.last.credit(100_000);
    assert.equal(broker.last.texts()[4], 'x');
    const ofDoor = broker.last.published.filter(({ topic, lane }) => topic === 'door' && lane === 2);
    assert.deepEqual(
      ofDoor.map(({ sequence }) => sequence),
      [1, 2],
    );
  });

  it('searches the queue only for urgent last values whose topic may be in it', async () => {
    await start(0);
    const holds: { sift(queues: unknown): void } = Reflect.get(agent, 'session').outbox.holds;
    const sift = holds.sift.bind(holds);
    let times = 0;
    holds.sift = (queues) => {
      times++;
      sift(queues);
    };
    for (let i = 0; i < 100; i++) agent.publish(`log.${i}`, 'x');
    for (let i = 0; i < 100; i++) agent.publish(`alarm.${i}`, 'on', { retain: true, priority: 'critical' });
    assert.equal(times, 0);
    agent.publish('log.7', 'last', { retain: true, priority: 'critical' });
    agent.publish('log.7', 'y');
    agent.publish('log.7', 'very last', { retain: true, priority: 'critical' });
    assert.equal(times, 2);
    await settle();
    assert.deepEqual(broker.last.texts().slice(-4), ['x', 'last', 'y', 'very last']);
  });

  it('without credit, reports pressure from 256 KiB on, and reports its end', async () => {
    await start(0);
    const payload = new Uint8Array(KIB - OVERHEAD);
    let taken = 0;
    while (agent.publish('t', payload)) taken++;
    // The outbox notices that it is stalled when the first batch is full.
    assert.equal(taken, 256);
    await settle();
    assert.deepEqual(pressure, [true]);
    let drained = false;
    const waiting = agent.drained().then(() => {
      drained = true;
    });
    broker.last.credit(50 * KIB);
    await settle();
    assert.equal(drained, false);
    broker.last.credit(110 * KIB);
    await waiting;
    assert.deepEqual(pressure, [true, false]);
    await agent.drained();
  });

  it('throws BUFFER_FULL at maxBuffered, and writes nothing', async () => {
    await start(0, { maxBuffered: 256 * KIB });
    const payload = new Uint8Array(KIB - OVERHEAD);
    for (let i = 0; i < 256; i++) agent.publish('t', payload);
    assert.throws(() => agent.publish('t', payload), { code: 'BUFFER_FULL' });
    assert.equal(agent.counts.waitingBytes, 256 * KIB);
    broker.last.credit(1024 * KIB);
    assert.equal(broker.last.published.length, 256);
    assert.equal(agent.publish('t', payload), true);
  });

  it('fills batches completely while nothing can be sent', async () => {
    await start(0);
    for (let i = 0; i < 100; i++) {
      agent.publish('t', 'x');
      await settle();
    }
    const before = broker.last.batches.length;
    broker.last.credit(1_000_000);
    assert.equal(broker.last.batches.length - before, 1);
    assert.equal(broker.last.batches.at(-1)?.length, 100);
  });

  it('never gives the transport more than a batch beyond 1 MiB', async () => {
    await start(10_000_000);
    broker.last.bufferedAmount = 1024 * KIB + 1;
    agent.publish('t', 'x');
    await settle();
    assert.equal(broker.last.published.length, 0);
    broker.last.bufferedAmount = 0;
    broker.last.writable();
    assert.equal(broker.last.published.length, 1);
  });

  it('rejects drained() when the agent ends', async () => {
    await start(0);
    const payload = new Uint8Array(KIB);
    while (agent.publish('t', payload)) {}
    const rejected = assert.rejects(agent.drained(), { code: 'CLOSED' });
    await agent.close();
    await rejected;
    await assert.rejects(agent.drained(), { code: 'CLOSED' });
  });

  it('property: every message arrives once and in lane order, however the credit comes (long)', async () => {
    const step = fc.oneof(
      fc.record({
        size: fc.integer({ min: 0, max: 9000 }),
        lane: fc.constantFrom(...LANES),
        topic: fc.integer({ min: 0, max: 3 }),
      }),
      fc.record({ credit: fc.integer({ min: 0, max: 30_000 }) }),
      fc.constant('tick' as const),
      fc.record({ announce: fc.integer({ min: 0, max: 3 }) }),
      fc.constant('break' as const),
    );
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60 }), async (steps) => {
        const fake = new FakeBroker({ window: 5000, resumed: true });
        const publisher = await fake.connect({ reconnect: { minDelay: 1, maxDelay: 1 } });
        let count = 0;
        let granted = 5000;
        const sent = LANES.map((): string[] => []);
        for (const what of steps) {
          if (what === 'tick') await settle();
          else if (what === 'break') {
            const before = fake.connections.length;
            fake.last.end();
            await until('back', () => fake.connections.length > before && publisher.connected);
            granted = 5000;
          } else if ('credit' in what) {
            granted += what.credit;
            fake.last.credit(granted);
          } else if ('announce' in what) fake.last.announceTopic(100 + what.announce, `t.${what.announce}`);
          else {
            const text = `${count++}:`.padEnd(what.size, '.');
            publisher.publish(`t.${what.topic}`, text, { priority: what.lane });
            sent[LANES.indexOf(what.lane)].push(text);
          }
          let size = 0;
          let urgent = 0;
          for (const frame of fake.last.published) {
            size += frame.size;
            if (frame.lane >= 2) assert.ok(size <= granted, 'past the credit');
            else urgent = size;
          }
          assert.ok(urgent <= granted + 65_536, 'past the allowance');
        }
        fake.last.credit(10_000_000);
        await settle();
        const all = fake.connections.flatMap(({ published }) => published);
        LANES.forEach((_, lane) => {
          assert.deepEqual(
            all.filter((frame) => frame.lane === lane).map(({ text }) => text),
            sent[lane],
          );
        });
        const numbers = new Map<string, number>();
        for (const { topic, lane, sequence } of all) {
          const key = `${topic} ${lane}`;
          assert.equal(sequence, (numbers.get(key) ?? 0) + 1);
          numbers.set(key, sequence);
        }
        await publisher.close();
      }),
      { numRuns: 60 },
    );
  });
});
