import assert from 'node:assert/strict';
import { topicRoot } from '../../../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import { Encoding, FrameType, HEADER_SIZE, viewOf, writeHeader } from '../../../../../lib/wire/frame.js';
import { Reason } from '../../../../../shards/base/telemetry/ledger.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import type { Sink } from '../../../../../shards/live/routing/sink.js';
import type { Shard } from '../../../../../shards/serving/shard.js';
import { HELLO, hasMessages, makeBlock, makeShard, publishFrames, Wires } from '../../wires.js';

/** Reads frames as an agent does, using the announcements on the same connection. */
class Reader implements Sink {
  readonly announces = true;
  unsent = 0;
  readonly topics = new Map<number, string>();
  readonly got: string[] = [];
  readonly chunks: number[] = [];

  send(chunk: { bytes: Uint8Array; start: number; end: number; frames: number }): void {
    const reader = new BatchReader();
    reader.open(chunk.bytes, chunk.start, chunk.end, 65_536);
    while (reader.next() === Found.frame) {
      const text = Buffer.from(chunk.bytes.subarray(reader.topicStart, reader.extensionsStart)).toString();
      if (reader.type === FrameType.topic) this.topics.set(reader.topicId, text);
      // Presence spells its topics out.
      else if (reader.type === FrameType.publish && reader.topicId !== 0)
        this.got.push(
          `${this.topics.get(reader.topicId)} ${Buffer.from(chunk.bytes.subarray(reader.payloadStart, reader.end))}`,
        );
    }
  }

  credit(): void {}
  gap(): void {}
  pause(): void {}
  resume(): void {}
  probe(): void {}
  close(): void {}
}

/** A message that names its topic by id. These tests check no checksums. */
function frameOf(topicId: number, sender: number, payload: Uint8Array): Uint8Array {
  const total = HEADER_SIZE + payload.length;
  const frame = new Uint8Array(total);
  writeHeader(
    viewOf(frame),
    0,
    FrameType.publish,
    0,
    2,
    Encoding.text,
    total,
    payload.length,
    0,
    0,
    topicId,
    0,
    sender,
  );
  frame.set(payload, HEADER_SIZE);
  return frame;
}

/** Publishes a batch on topics that have ids, as a connection would. */
function batch(shard: Shard, session: Session, topics: readonly string[]): void {
  const { exchange } = shard;
  const frames = topics.map((text, i) => {
    const topic = exchange.topic(text)!;
    let id = exchange.seen(topic);
    id ??= exchange.seen(topic);
    if (!session.ids.knownTopics.has(id!.index)) session.ids.announceTopic(id!);
    return frameOf(id!.id, session.sender.number, Buffer.from(String(i)));
  });
  const bytes = Buffer.concat(frames);
  assert.deepEqual(publishFrames(shard, session, bytes), []);
  exchange.endCycle();
}

const expected = (topics: readonly string[], wanted: (topic: string) => boolean) =>
  topics.map((topic, i) => `${topic} ${i}`).filter((line) => wanted(line.split(' ')[0]));

describe('runs of several topics', () => {
  const TOPICS = ['a.1', 'a.2', 'b.1', 'a.1', 'a.1', 'c.1', 'b.2', 'b.1', 'none.1', 'a.3', 'c.1'];

  async function two(): Promise<{
    wires: Wires;
    shards: Shard[];
    open: (slot: number, ...patterns: string[]) => Reader;
  }> {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    let agents = 0;
    const open = (slot: number, ...subscriptions: string[]): Reader => {
      const reader = new Reader();
      const { session } = shards[slot].sessions.open({
        ...HELLO,
        agentId: `subscriber-${agents++}`,
        subscriptions,
      });
      shards[slot].sessions.attach(session, reader);
      return reader;
    };
    return { wires, shards, open };
  }

  it('reach subscribers on both shards in order, each with its own topics', async () => {
    const { wires, shards, open } = await two();
    const subscribers = [
      { patterns: ['a.*', 'b.*'], slot: 0 },
      { patterns: ['a.*'], slot: 0 },
      { patterns: ['**'], slot: 1 },
      { patterns: ['b.*', 'c.*'], slot: 1 },
      { patterns: ['a.2'], slot: 1 },
    ].map(({ patterns, slot }) => ({ reader: open(slot, ...patterns), patterns }));
    const { session } = shards[0].sessions.open({ ...HELLO, agentId: 'publisher' });
    wires.run([0, 1]);
    for (let round = 0; round < 2; round++) {
      batch(shards[0], session, TOPICS);
      wires.run([0, 1]);
      for (const { reader, patterns } of subscribers) {
        const takes = (topic: string) =>
          patterns.some(
            (pattern) => pattern === '**' || topic === pattern || `${topic.split('.')[0]}.*` === pattern,
          );
        assert.deepEqual(reader.got.splice(0), expected(TOPICS, takes), patterns.join());
      }
    }
  });

  it('announce their topics to many subscribers only when they are sent', async () => {
    const { wires, shards, open } = await two();
    const readers = Array.from({ length: 40 }, (_, i) => open(i % 2, 'a.*'));
    const sessions = shards.flatMap(({ sessions }) => [...sessions.all()]);
    const { session } = shards[0].sessions.open({ ...HELLO, agentId: 'publisher' });
    wires.run([0, 1]);
    // The last topic of the second run is known, and the others are new.
    for (const topics of [['a.0'], ['a.1', 'a.2', 'a.0']]) {
      for (const { exchange } of shards) for (const topic of topics) exchange.routeOf(exchange.topic(topic)!);
      for (const reader of readers) reader.unsent = 1e9;
      batch(shards[0], session, topics);
      wires.run([0, 1]);
      assert.ok(sessions.every(({ lanes }) => lanes.control.bytes === 0));
      for (const reader of readers) reader.unsent = 0;
      for (const subscriber of sessions) subscriber.flush(0);
      for (const { got } of readers)
        assert.deepEqual(
          got.splice(0),
          expected(topics, () => true),
        );
    }
  });

  it('announce the topics of a backlog to a new connection only when they are sent', async () => {
    const { shards, open } = await two();
    open(0, '*.*').unsent = 1e9;
    const [subscriber] = shards[0].sessions.all();
    batch(shards[0], shards[0].sessions.open({ ...HELLO, agentId: 'publisher' }).session, TOPICS);
    const reader = new Reader();
    subscriber.attach(reader);
    assert.equal(subscriber.lanes.control.bytes, 0);
    subscriber.flush(0);
    assert.deepEqual(
      reader.got,
      expected(TOPICS, () => true),
    );
  });

  it('end before each topic whose large route is not known yet', async () => {
    const { wires, shards, open } = await two();
    for (let i = 0; i < 40; i++) open(i % 2, 'a.*');
    const { session } = shards[0].sessions.open({ ...HELLO, agentId: 'publisher' });
    for (const records of [3, 1]) {
      wires.run([0, 1]);
      batch(shards[0], session, ['a.1', 'a.2', 'a.3']);
      assert.equal(wires.queues[1].flat().filter(hasMessages).length, records);
    }
  });

  it('travel as one record if their subscribers are the same, otherwise as several', async () => {
    const { wires, shards, open } = await two();
    open(1, 'a.*', 'b.*');
    const { session } = shards[0].sessions.open({ ...HELLO, agentId: 'publisher' });
    wires.run([0, 1]);
    const records = (topics: string[]) => {
      batch(shards[0], session, topics);
      const messages = wires.queues[1][1].filter(hasMessages);
      wires.run([0, 1]);
      return messages.length;
    };
    assert.equal(records(['a.1', 'b.1', 'a.2', 'b.1']), 1);
    open(0, 'a.2');
    assert.equal(records(['a.1', 'b.1', 'a.2', 'b.1']), 3);
  });

  it('are counted by topic when they are lost', async () => {
    const block = makeBlock();
    const shard = makeShard(new Wires(), 0, 1, {}, block);
    await shard.start([]);
    const { session: subscriber } = shard.sessions.open({
      ...HELLO,
      agentId: 'subscriber',
      subscriptions: ['**'],
    });
    shard.sessions.attach(subscriber, new Reader());
    const { session } = shard.sessions.open({ ...HELLO, agentId: 'publisher' });
    shard.exchange.pool.held = shard.exchange.settings.totalBacklog;
    batch(shard, session, TOPICS);
    const rows = block.ledger
      .read()
      .map(({ root, counts }) => [root, counts[Reason.backlogGlobal]])
      .filter(([, count]) => count !== 0);
    const roots = TOPICS.map(topicRoot);
    assert.deepEqual(
      Object.fromEntries(rows),
      Object.fromEntries([...new Set(roots)].map((root) => [root, roots.filter((r) => r === root).length])),
    );
  });
});
