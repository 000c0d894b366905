import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { DEFAULT_RETAINED_SIZE } from '../../../../../lib/config/keys.js';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import { Encoding, FrameType, OFFSET_PAYLOAD_SIZE, readU32 } from '../../../../../lib/wire/frame.js';
import { readPast } from '../../../../../lib/wire/past.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import type { Chunk } from '../../../../../shards/base/queues/chunks.js';
import { Retained } from '../../../../../shards/live/history/retained.js';
import { ValueStore } from '../../../../../shards/live/history/value-store.js';
import { privateSegment } from '../../../../support/segments.js';
import { Counter, HELLO, makeShard, Wires } from '../../wires.js';

/** The engines of a node, by default with the smallest store. */
function makeNode(retainedBytes = 262_144, workers = 2) {
  const segment = privateSegment(workers, 0, retainedBytes);
  const shards = Array.from({ length: workers }, (_, slot) => new Retained(slot, segment));
  const { exchange, sessions } = makeShard(new Wires(), 0, 1);
  const from = exchange.senders.allot('giver', 0)!;
  const writer = new FrameWriter(65_536);
  const set = (shard: Retained, topic: string, payload: string, ttl?: number) => {
    const fields = { topic, sender: from.number, from: from.text, lane: 2, encoding: Encoding.text };
    const frame = writer.publish({ ...fields, payload: utf8(payload), retain: true, extensions: { ttl } });
    const problem = shard.problem(exchange, from, topic, frame, 0, frame.length);
    if (problem === null)
      shard.set(exchange, { from, topic, bytes: frame, start: 0, end: frame.length }, 0, []);
    return problem;
  };
  /** Stores a value of topic `t` that `sender` published on another node. */
  const keep = (shard: Retained, sender: string, version: number) => {
    const fields = { topic: 't', sender: 1, from: sender, lane: 2, encoding: Encoding.text };
    const frame = writer.publish({ ...fields, payload: utf8('x'), retain: true });
    const value = shard.newValue(exchange.clock, 0, utf8(sender), 't', frame);
    value.version = version;
    assert.ok(shard.keep(exchange, value, []));
  };
  /** Sizes of the payloads by topic. */
  const values = (shard: Retained) => {
    const sizes: [string, number][] = [];
    for (const value of shard.values(0, shard.serial)) {
      if (value === undefined || value.isEmpty) continue;
      assert.deepEqual(shard.find(value.topic), value);
      sizes.push([value.topic, readU32(value.bytes, value.topicEnd + OFFSET_PAYLOAD_SIZE)]);
    }
    return new Map(sizes.sort());
  };
  /** Waits for the end of all chores. */
  const settle = async () => {
    do await new Promise(setImmediate);
    while (!exchange.chores.isIdle || !exchange.cycle.flushes.isEmpty);
  };
  let agents = 0;
  const subscriber = (patterns: string[]) => {
    const { session } = sessions.open({ ...HELLO, agentId: `subscriber-${++agents}` });
    const sink = new Topics();
    sessions.attach(session, sink);
    for (const pattern of patterns) session.patterns.add(pattern);
    const give = () => {
      exchange.tick();
      return shards[0].give(exchange, session, patterns);
    };
    return { session, sink, give };
  };
  return { shards, set, keep, values, exchange, settle, subscriber };
}

/** Notes the topics of the last values that it gets. */
class Topics extends Counter {
  readonly topics: string[] = [];

  override send(chunk: { frames: number }): void {
    const { bytes, start, end } = chunk as Chunk;
    const reader = new BatchReader();
    reader.open(bytes, start, end, end);
    while (reader.next() === Found.frame)
      if (reader.type === FrameType.past)
        this.topics.push(readPast(bytes, reader.payloadStart, reader.end)!.topic);
  }
}

describe('the engines that share a store of last values', () => {
  it('agree on the last value of each topic after any publishes and clearings', async () => {
    const step = fc.record({
      by: fc.nat(1),
      topic: fc.nat(30),
      size: fc.oneof(fc.constant(0), fc.nat(200), fc.nat(64_000)),
    });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 400, size: 'max' }), (steps) => {
        const { shards, set, values } = makeNode();
        const expected = new Map<string, number>();
        for (const { by, topic, size } of steps) {
          const code = set(shards[by], `t.${topic}`, 'x'.repeat(size));
          if (code !== null) assert.deepEqual([code, size > 0], ['RETAINED_FULL', true]);
          else if (size === 0) expected.delete(`t.${topic}`);
          else expected.set(`t.${topic}`, size);
        }
        for (const shard of shards) assert.deepEqual(values(shard), new Map([...expected].sort()));
      }),
      { numRuns: 50 },
    );
  });

  it('pick the same winner of two values with equal versions, in either order', () => {
    const winners = ['ab', 'ba'].map((order) => {
      const { shards, keep } = makeNode();
      for (const from of order) keep(shards[0], from, 1);
      return Buffer.from(shards[0].find('t')!.sender).toString();
    });
    assert.deepEqual(winners, ['b', 'b']);
  });

  it('reuse the room of any number of cleared topics', () => {
    const { shards, set, values } = makeNode();
    const [retained, other] = shards;
    set(other, 'still', 'here');
    for (let i = 0; i < 5000; i++) {
      assert.equal(set(i % 2 === 0 ? retained : other, `once.${i}`, 'x'), null, `${i}`);
      // By the other engine, too.
      assert.equal(set(retained, `once.${i}`, ''), null);
    }
    for (const shard of shards) assert.deepEqual(values(shard), new Map([['still', 4]]));
  });

  it('reuse the room of expired values', async () => {
    const { shards, set, exchange, settle } = makeNode();
    const text = 'x'.repeat(1000);
    const fill = (name: string) => {
      for (let i = 0; ; i++) if (set(shards[0], `${name}.${i}`, text, 1000) !== null) return i;
    };
    const most = fill('first');
    assert.ok(most > 50);
    for (const [round, name] of ['again', 'third'].entries()) {
      exchange.cycle.clock += 62_000 * (round + 1);
      shards[0].check(exchange);
      await settle();
      assert.equal(fill(name), most);
    }
  });

  it('take as many values from one of 60 shards as from a single shard', () => {
    const [one, sixty] = [1, 60].map((workers) => {
      const { shards, set } = makeNode(262_144, workers);
      let count = 0;
      while (set(shards[0], `t.${count}`, 'x') === null) count++;
      assert.equal(set(shards[0], 't.0', 'y'), null, 'a full store still replaces values');
      return count;
    });
    assert.equal(sixty, one);
  });
});

describe('100,000 last values with default settings (long)', () => {
  const topics = Array.from({ length: 100_000 }, (_, i) => `devices.d${i}.state`);
  let node: ReturnType<typeof makeNode>;
  before(function () {
    this.timeout(60_000);
    node = makeNode(DEFAULT_RETAINED_SIZE, 4);
    for (const topic of topics) assert.equal(node.set(node.shards[3], topic, 'x'.repeat(150)), null);
  });

  /** How many topics the walks through the store read during `work`. */
  async function topicsRead(work: () => unknown): Promise<number> {
    const { topicAt } = ValueStore.prototype;
    let count = 0;
    ValueStore.prototype.topicAt = function (cell) {
      count++;
      return topicAt.call(this, cell);
    };
    try {
      await work();
    } finally {
      ValueStore.prototype.topicAt = topicAt;
    }
    return count;
  }

  it('leave no work for the periodic check', () => {
    node.shards[0].check(node.exchange);
    assert.ok(node.exchange.chores.isIdle);
  });

  it('are looked up for exact patterns, and not read for a wildcard with another prefix', async () => {
    const { sink, give } = node.subscriber([...topics.slice(0, 1000).reverse(), 'robots.*']);
    assert.equal(await topicsRead(give), 0);
    await node.settle();
    assert.deepEqual(sink.topics, topics.slice(0, 1000));
  });

  it('are walked twice at most for 100 agents with wildcards, and each value comes once', async () => {
    const agents = topics
      .slice(0, 100)
      .map((topic, i) => node.subscriber([`*.d${i}.*`, `devices.d${i}.**`, topic]));
    assert.ok((await topicsRead(() => Promise.all(agents.map(({ give }) => give())))) <= 2 * topics.length);
    await node.settle();
    assert.deepEqual(
      agents.flatMap(({ sink }) => sink.topics),
      topics.slice(0, 100),
    );
  }).timeout(60_000);

  it('stop coming when their pattern is unsubscribed', async () => {
    const { session, sink, give } = node.subscriber(topics.slice(0, 1000));
    give();
    for (const pattern of session.patterns) session.patterns.delete(pattern);
    await node.settle();
    assert.deepEqual(sink.topics, []);
  });

  it('come oldest first as the subscriber reads, skipping values replaced meanwhile (long)', async () => {
    const { session, sink, give } = node.subscriber(['**']);
    session.setSendLimit(0);
    const given = give();
    assert.equal(session.lanes.frames, 0);
    await given;
    await node.settle();
    assert.ok(session.lanes.bytes < 2_200_000);
    for (const payload of ['new', 'newer']) node.set(node.shards[1], topics.at(-2)!, payload);
    node.exchange.tick();
    session.setSendLimit(Number.POSITIVE_INFINITY);
    while (sink.topics.at(-1) !== topics.at(-1)) await node.settle();
    assert.deepEqual(sink.topics, topics.toSpliced(-2, 1));
  }).timeout(60_000);
});
