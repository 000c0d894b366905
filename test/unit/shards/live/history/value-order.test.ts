import assert from 'node:assert/strict';
import { mock } from 'node:test';
import * as fc from 'fast-check';
import { checksumSeed, sealFrame } from '../../../../../lib/wire/checksum.js';
import { Encoding, Flag, OFFSET_FLAGS } from '../../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { RetainedValue } from '../../../../../shards/live/history/retained-value.js';
import { Rate } from '../../../../../shards/live/routing/rate.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { subscribe } from '../../../../../shards/serving/connections/commands.js';
import type { ConnectionContext } from '../../../../../shards/serving/connections/context.js';
import { HttpPublisher, HttpPublishers } from '../../../../../shards/serving/connections/http/publishers.js';
import { Cluster, frameOf, type Node, type Reader } from '../../cluster.js';
import { cycle, FakeClient, unhurried } from '../../fake-client.js';
import { OwnTime } from '../../serving/cluster/own-time.js';
import { publishFrames } from '../../wires.js';

const SHARDS = 4;
const TOPICS = ['s.a', 's.b'];
/** More than a connection takes at a time. */
const STUCK = 1024 * 1024;

interface Sent {
  topic: string;
  lane: number;
  from: string;
  isValue: boolean;
}

/** One node. The test decides when each path of each link delivers. */
class Bench {
  readonly node: Node;
  readonly readers: Reader[] = [];
  readonly sent: Sent[] = [];
  readonly publishers: Session[] = [];
  readonly #cluster: Cluster;

  static async open(): Promise<Bench> {
    const cluster = new Cluster();
    return new Bench(cluster, await cluster.add('n', SHARDS)).#begin();
  }

  private constructor(cluster: Cluster, node: Node) {
    this.#cluster = cluster;
    this.node = node;
  }

  async #begin(): Promise<this> {
    const { node } = this;
    await this.#cluster.run();
    for (const [slot, shard] of node.shards.entries()) {
      this.publishers.push(node.agent(`publisher-${slot}`, slot).session);
      const { session, sink } = node.agent(`reader-${slot}`, slot);
      const done = subscribe(unhurried(shard), session, ['s.*']);
      await this.#cluster.run();
      await done;
      this.readers.push(sink);
    }
    await this.#cluster.run();
    return this;
  }

  /** The payload is the number of the message, and spaces. */
  publish(slot: number, topic: string, lane: number, isValue: boolean, size = 0): void {
    const shard = this.node.shards[slot];
    const { exchange } = shard;
    exchange.tick();
    const id = exchange.idOf(exchange.topic(topic)!)!;
    const session = this.publishers[slot];
    session.ids.knownTopics.add(id.index);
    const { sender } = session;
    const frame = frameOf(
      id.id,
      topic,
      sender.number,
      sender.text,
      lane,
      String(this.sent.length).padEnd(size),
    );
    if (isValue) frame[OFFSET_FLAGS] |= Flag.retain;
    sealFrame(frame, 0, frame.length, checksumSeed(sender.text, topic));
    this.sent.push({ topic, lane, from: sender.text, isValue });
    assert.deepEqual(publishFrames(shard, session, frame), []);
  }

  /** Stalls a connection, or lets it continue. */
  stall(slot: number, isStuck: boolean): void {
    this.readers[slot].unsent = isStuck ? STUCK : 0;
  }

  flush(slot: number): void {
    this.node.shards[slot].exchange.endCycle();
  }

  async settle(): Promise<void> {
    for (const [slot, reader] of this.readers.entries()) {
      this.stall(slot, false);
      for (const session of this.node.shards[slot].sessions.all())
        if (session.sink === reader) session.touch();
    }
    await this.#cluster.run();
  }

  /**
   * Every reader got each message once. Values keep their order, and so does each publisher, topic and lane.
   */
  check(): void {
    const numbers = this.sent.map((_, number) => number);
    for (const { heard, missed } of this.readers) {
      const got = heard.map(Number);
      assert.deepEqual(
        [...got].sort((a, b) => a - b),
        numbers,
      );
      assert.equal(missed, 0);
      for (const series of inSeries(got, this.sent))
        assert.deepEqual(
          series,
          [...series].sort((a, b) => a - b),
          JSON.stringify(this.sent),
        );
      const values = got.filter((number) => this.sent[number].isValue);
      for (const topic of TOPICS) {
        const own = values.filter((number) => this.sent[number].topic === topic);
        assert.deepEqual(
          own,
          [...own].sort((a, b) => a - b),
          JSON.stringify(this.sent),
        );
      }
    }
  }
}

/** The messages of each publisher, topic and lane. */
function inSeries(got: readonly number[], sent: readonly Sent[]): Iterable<number[]> {
  const series = new Map<string, number[]>();
  for (const number of got) {
    const { from, topic, lane } = sent[number];
    const key = `${from} ${topic} ${lane}`;
    series.set(key, [...(series.get(key) ?? []), number]);
  }
  return series.values();
}

describe('last values of one topic, published on four shards', () => {
  const slot = fc.nat(SHARDS - 1);
  const step = fc.oneof(
    {
      weight: 4,
      arbitrary: fc.record({
        publish: slot,
        topic: fc.constantFrom(...TOPICS),
        lane: fc.nat(4),
        isValue: fc.boolean(),
      }),
    },
    {
      weight: 3,
      arbitrary: fc.record({
        to: slot,
        from: slot,
        urgent: fc.boolean(),
        most: fc.integer({ min: 1, max: 9 }),
      }),
    },
    { weight: 1, arbitrary: fc.record({ stall: slot, isStuck: fc.boolean() }) },
    { weight: 1, arbitrary: fc.record({ flush: slot }) },
  );

  it('reach all subscribers in publish order, whichever link is faster (long)', async () => {
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60 }), async (steps) => {
        const bench = await Bench.open();
        for (const one of steps) {
          if ('publish' in one) bench.publish(one.publish, one.topic, one.lane, one.isValue);
          else if ('to' in one) bench.node.wires.deliverPath(one.to, one.from, one.urgent, one.most);
          else if ('stall' in one) bench.stall(one.stall, one.isStuck);
          else bench.flush(one.flush);
        }
        await bench.settle();
        bench.check();
      }),
      { numRuns: 100, seed: 20 },
    );
  });

  it('end with the last value for subscriptions that skip messages', async () => {
    const bench = await Bench.open();
    for (const [slot, whenSlow] of (['skip', 'latest'] as const).entries()) {
      const { session, sink } = bench.node.agent(`slow-${whenSlow}`, slot);
      const context = unhurried(bench.node.shards[slot]);
      const done = subscribe(context, session, ['s.*'], whenSlow);
      await bench.settle();
      await done;
      bench.readers[slot] = sink;
      bench.stall(slot, true);
    }
    for (let i = 0; i < 4000; i++) bench.publish(i % SHARDS, 's.a', i % 5, i % 2 === 1);
    await bench.settle();
    for (const { heard } of bench.readers)
      assert.equal(
        heard.findLast((text) => bench.sent[Number(text)].isValue),
        '3999',
      );
    assert.ok(bench.readers[0].heard.length < 3999);
  });

  it('reach a new subscriber in order while older values are still in flight', async () => {
    const bench = await Bench.open();
    const { session, sink } = bench.node.agent('newcomer', 2);
    const shard = bench.node.shards[2];
    const done = subscribe(unhurried(shard), session, ['s.a']);
    await bench.settle();
    await done;
    bench.publish(0, 's.a', 2, true);
    bench.publish(1, 's.a', 4, true);
    shard.retained.give(shard.exchange, session, ['s.a']);
    await bench.settle();
    assert.deepEqual(sink.heard, ['0', '1', '1']);
    bench.check();
  });

  it('reach a new subscription in order while the shard keeps an older value for the same agent', async () => {
    const bench = await Bench.open();
    const { exchange, interest, retained, sessions } = bench.node.shards[2];
    const session = sessions.locate('reader-2') as Session;
    interest.subscribe(session, ['s.*'], 'latest');
    bench.stall(2, true);
    for (let i = 0; i < 3; i++) bench.publish(2, 's.a', 2, true, 60_000);
    bench.publish(0, 's.a', 4, true);
    interest.subscribe(session, ['s.a']);
    retained.give(exchange, session, ['s.a']);
    await bench.settle();
    assert.deepEqual(bench.readers[2].heard.map(Number), [0, 1, 2, 3, 3]);
  });

  it('reach a new subscriber over several cycles if they are large', async () => {
    const bench = await Bench.open();
    const topics = Array.from({ length: 10 }, (_, i) => `s.${i}`);
    for (const topic of topics) bench.publish(0, topic, 2, true, 30_000);
    await bench.settle();
    const { session, sink } = bench.node.agent('newcomer', 2, topics);
    const { exchange, retained } = bench.node.shards[2];
    const given = retained.give(exchange, session, topics);
    assert.equal(session.lanes.frames, 9);
    await given;
    await bench.settle();
    assert.deepEqual(sink.heard.map(Number), [...topics.keys()]);
  });

  it('cause a search of the lanes only if their topic has a value queued', async () => {
    const bench = await Bench.open();
    const { session } = bench.node.agent('collector', 0);
    const frame = new Uint8Array(40);
    session.lanes.append(2, frame, 0, frame.length, 1, false, 0);
    let searches = 0;
    session.lanes.advance = () => searches++;
    for (let i = 0; i < 20_000; i++) session.queue.valueComes(`s.${i}`, i % 5);
    assert.equal(searches, 0);
    session.queue.valueComes('s.7', 0);
    assert.equal(searches, 1);
  });

  it('come once, from the log, when a full link holds them up', async () => {
    const bench = await Bench.open();
    const { wires } = bench.node;
    wires.full.add(2);
    bench.publish(0, 's.a', 2, true);
    wires.full.clear();
    bench.publish(1, 's.a', 2, true);
    assert.ok(wires.deliverPath(2, 1, false, 9) > 0);
    bench.flush(2);
    assert.deepEqual(bench.readers[2].heard, ['0', '1']);
    await bench.settle();
    bench.check();
  });

  it('cost a few comparisons each, however many are in flight', async () => {
    const count = 600;
    const bench = await Bench.open();
    const spies = (['isOf', 'isAfter'] as const).map(
      (name) => mock.method(RetainedValue.prototype, name).mock,
    );
    try {
      // Shard 2 gets the values of shard 0 from the log, and keeps them until their messages arrive.
      for (let slot = 0; slot < SHARDS; slot++) bench.node.wires.full.add(slot);
      for (let i = 0; i < count / 2; i++) bench.publish(0, 's.a', 2, true);
      bench.node.wires.full.clear();
      for (let i = 0; i < count / 2; i++) bench.publish(1, 's.a', 2, true);
      bench.node.wires.deliverPath(2, 1, false, 2 * count);
      await bench.settle();
      const each = (spies[0].callCount() + spies[1].callCount()) / count / SHARDS;
      assert.ok(each < 10, `${each} comparisons for each value and shard`);
    } finally {
      mock.reset();
    }
    bench.check();
  });

  it('end with the last value even when the log overflows', async () => {
    const bench = await Bench.open();
    const { wires } = bench.node;
    for (let i = 0; i < 40; i++) bench.publish(i % 2, 's.a', 2, true, 60_000);
    for (const from of [1, 0]) wires.deliverPath(2, from, false, 100);
    await bench.settle();
    for (const { heard } of bench.readers) assert.equal(heard.at(-1)!.trim(), '39');
  });

  it('come from the log when their shard dies before sending them', async () => {
    const time = new OwnTime(1);
    try {
      const bench = await Bench.open();
      const { wires, shards } = bench.node;
      wires.full.add(2);
      bench.publish(0, 's.a', 2, true);
      bench.node.killShard(0);
      wires.full.clear();
      await bench.settle();
      assert.deepEqual(bench.readers[2].heard, []);
      time.pass(3000);
      shards[2].check(0);
      await bench.settle();
      assert.deepEqual(bench.readers[2].heard, ['0']);
    } finally {
      time.end();
    }
  });

  it('reach a new subscriber before its answer, also when one is replaced during the search', async () => {
    const time = new OwnTime(1);
    try {
      const bench = await Bench.open();
      const { exchange, retained } = bench.node.shards[2];
      bench.publish(0, 's.a', 2, true);
      await bench.settle();
      // This many patterns take more than one cycle.
      const patterns = ['s.*', ...Array.from({ length: 100 }, (_, i) => `other.${i}`)];
      const { session, sink } = bench.node.agent('new', 2, patterns);
      let isAnswered = false;
      const answer = retained.give(exchange, session, patterns).then(() => {
        isAnswered = true;
      });
      bench.publish(0, 's.a', 2, true);
      while (!exchange.chores.isIdle) await new Promise(setImmediate);
      assert.equal(isAnswered, false);
      await bench.settle();
      time.pass(10);
      await answer;
      assert.deepEqual(sink.heard, ['1']);
    } finally {
      time.end();
    }
  });
});

describe('a last value behind many older ones in a link', () => {
  const OLDER = 200;
  const NEWEST = String(OLDER);
  const ALL = Array.from({ length: OLDER + 1 }, (_, i) => String(i));
  let time: OwnTime;
  let bench: Bench;
  let context: ConnectionContext;
  /** The records that shard 2 was offered in each cycle, newest first. Each takes 0.1 ms. */
  let offers: number[];

  beforeEach(async () => {
    time = new OwnTime(1);
    bench = await Bench.open();
    context = unhurried(bench.node.shards[2]);
  });
  afterEach(() => time.end());

  /** Every other message is no value. The values must not overtake those. */
  function fillLink() {
    for (let i = 0; i < OLDER; i++) bench.publish(0, 's.a', 2, i % 2 === 1);
    const { inbound } = bench.node.shards[2];
    const onRecord = inbound.onRecord.bind(inbound);
    offers = [0];
    inbound.onRecord = (...record) => {
      offers[0]++;
      time.now += 0.1;
      return onRecord(...record);
    };
  }

  /** Runs turns in which no link delivers by itself, until the reader on shard 2 has everything. */
  async function assertShortCycles(eachCycle = () => {}) {
    while (bench.readers[2].heard.length < ALL.length && offers.length < 10 * OLDER) {
      offers.unshift(0);
      eachCycle();
      time.pass(1);
      await cycle();
    }
    assert.deepEqual(bench.readers[2].heard, ALL);
    assert.ok(Math.max(...offers) <= 20, String(offers));
  }

  /** Connects an agent to shard 2. `send` passes its value to the shard, until the shard has taken it. */
  async function connect(protocol: 'binary' | 'json') {
    const client = FakeClient[protocol](context);
    const isBinary = protocol === 'binary';
    if (isBinary) client.greet('local', [], null);
    else client.receive(Buffer.from('{"op":"hello","agentId":"local"}'), false);
    await bench.settle();
    const session = context.sessions.locate('local') as Session;
    const value = { topic: 's.a', retain: true };
    const header = {
      sender: session.sender.number,
      from: 'local',
      lane: 2,
      sequence: 1,
      encoding: Encoding.text,
    };
    let rest: Buffer | null = isBinary
      ? Buffer.from(new FrameWriter(1024).publish({ ...value, ...header, payload: Buffer.from(NEWEST) }))
      : Buffer.from(JSON.stringify({ op: 'publish', ...value, data: OLDER }));
    const send = () => {
      client.connection.alive();
      rest &&= client.connection.receive(rest, isBinary);
    };
    return { client, session, send };
  }

  it('waits in its own link', async () => {
    fillLink();
    bench.publish(1, 's.a', 2, true);
    await assertShortCycles(() => bench.node.wires.deliverPath(2, 1, false, 1));
  });

  for (const protocol of ['binary', 'json'] as const) {
    it(`waits in a ${protocol} connection`, async () => {
      const { send } = await connect(protocol);
      fillLink();
      await assertShortCycles(send);
    });

    it(`waits in the queue for the rate of a ${protocol} connection`, async () => {
      const { session, send } = await connect(protocol);
      session.rate = new Rate([]);
      mock.method(session.rate, 'admit', () => false, { times: 1 });
      send();
      fillLink();
      await assertShortCycles();
    });
  }

  it('waits among the held messages of a JSON connection', async () => {
    const { session, send } = await connect('json');
    session.credit.hold('s.a');
    send();
    fillLink();
    session.credit.unhold('s.a');
    await assertShortCycles();
  });

  it('waits in an HTTP request', async () => {
    const options = { lane: 2, retain: true, ttl: null, key: null, delay: null, retry: null };
    fillLink();
    new HttpPublishers(context)
      .awaitOlderValues('s.a', true)
      ?.then(() =>
        new HttpPublisher(context, 'http').publish('s.a', Buffer.from(NEWEST), Encoding.text, options),
      );
    await assertShortCycles();
  });

  it('waits in the snapshot of a subscriber', async () => {
    fillLink();
    bench.publish(1, 's.a', 2, true);
    context.retained.give(context.exchange, context.sessions.locate('reader-2') as Session, ['s.*']);
    await assertShortCycles();
  });

  it('leaves before a stopping shard tells the others that it has finished', async () => {
    const { send } = await connect('binary');
    const { shards, wires } = bench.node;
    const peer = shards[3].exchange.peers[2]!;
    fillLink();
    send();
    shards[2].drain();
    for (const other of context.exchange.peers) if (other !== null) other.unfinished = 0;
    assert.equal(shards[2].quiet(0), false);
    await assertShortCycles(() => {
      for (const urgent of [true, false]) wires.deliverPath(3, 2, urgent, 9);
      if (context.retained.order.hasWaiting) assert.equal(peer.unfinished, 2);
      send();
    });
    await bench.settle();
    assert.equal(peer.unfinished, 0);
    assert.ok(shards[2].quiet(0));
  });

  it('stops waiting for older values on a held topic, and leaves before a later assured value', async () => {
    const { client, session, send } = await connect('json');
    session.credit.hold('s.a');
    bench.publish(0, 's.a', 2, true);
    send();
    assert.equal(context.retained.order.hasWaiting, false);
    client.receive(
      Buffer.from('{"op":"publish","assured":true,"topic":"s.a","retain":true,"data":1}'),
      false,
    );
    assert.deepEqual(bench.readers[2].heard.slice(0, 2), ['0', NEWEST]);
  });

  for (const ending of ['is published', 'is abandoned'])
    it(`holds the other publisher after a second, until it ${ending}`, async () => {
      const { send } = await connect('binary');
      const isHeld = () => {
        bench.flush(2);
        bench.node.wires.deliverPath(0, 2, true, 9);
        return bench.publishers[0].credit.holds.has('s.a');
      };
      fillLink();
      send();
      assert.equal(isHeld(), false);
      time.pass(1000);
      send();
      assert.equal(isHeld(), true);
      if (ending === 'is published') await assertShortCycles(send);
      else for (let i = 0; i < 2; i++) context.retained.check(context.exchange);
      await cycle();
      assert.equal(isHeld(), false);
    });
});
