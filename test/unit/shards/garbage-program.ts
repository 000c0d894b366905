/**
 * Measures how much two linked shards allocate for live batches of two lengths. `chaos/garbage.test.ts` runs it.
 * It needs `--expose-gc`, and a young generation so large that nothing is collected during a measurement. That
 * generation then grows by exactly the allocated bytes.
 */
import { PerformanceObserver } from 'node:perf_hooks';
import { getHeapSpaceStatistics } from 'node:v8';
import { makeConfig } from '../../../lib/config/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import { withoutToken } from '../../../lib/security/identity.js';
import { Encoding } from '../../../lib/wire/frame.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import type { LinkOut, LinkReader, Links, RecordKind } from '../../../shards/base/links/links.js';
import { RingReader, type RingSink, RingWriter, ringSize } from '../../../shards/base/queues/ring.js';
import { C } from '../../../shards/base/telemetry/counters.js';
import { Taps } from '../../../shards/serving/admin/taps.js';
import { Shard } from '../../../shards/serving/shard.js';
import { privateSegment } from '../../support/segments.js';
import { frameOf } from './cluster.js';
import { contextOf, cycle, FakeClient } from './fake-client.js';
import { historyAndValues, makeBlock } from './wires.js';

/** The lengths of the two batches, in messages. */
const SHORT = 8;
const LONG = 256;

const RING = 1024 * 1024;
const LANE = 2;
const PAYLOAD = 'x'.repeat(64);
const PUBLISHER = 'publisher';
/** Batches per measurement. There are enough to give rare work, such as credit, its true share. */
const BATCHES = 400;
/** Rounds of warm-up, so that V8 has finished compiling. */
const WARMUP = 10;
const ROUNDS = 3;

/** Each subscriber is a shard and a pattern. The publisher is on shard 0. */
interface Case {
  subscribers: readonly [number, string][];
  topics: readonly string[];
  /** The rights of all agents. */
  grant?: Grant;
  /** Opens a tap with this pattern on the publisher's shard. It stays open, so its case comes last. */
  tap?: string;
}

const ONE = ['one.topic'];
const SEVERAL = Array.from({ length: 8 }, (_, i) => `many.${i}`);
const CASES = {
  'one subscriber': { subscribers: [[0, 'one.topic']], topics: ONE },
  'three subscribers': {
    subscribers: ['one.topic', 'one.*', '**'].map((pattern) => [0, pattern]),
    topics: ONE,
  },
  'a subscriber on another shard': { subscribers: [[1, 'one.topic']], topics: ONE },
  'eight topics in turn, with a subscriber on each shard': {
    subscribers: [0, 1].map((slot) => [slot, 'many.*']),
    topics: SEVERAL,
  },
  'the same, with rights': {
    subscribers: [0, 1].map((slot) => [slot, 'many.*']),
    topics: SEVERAL,
    grant: { publish: ['many.*', '!many.secret'], subscribe: ['many.*'] },
  },
  'eight topics under a tap': { subscribers: [[0, 'many.*']], topics: SEVERAL, tap: 'many.*' },
} as Record<string, Case>;

export interface Measured {
  /** The bytes allocated per batch, and per additional message. */
  perBatch: number;
  perMessage: number;
  delivered: number;
  expected: number;
}

/** The rings from one worker to the other, without doorbells. The test decides when they are read. */
class RingWire implements LinkOut, RingSink {
  readonly #from: number;
  readonly #writers: readonly [RingWriter, RingWriter];
  readonly #readers: readonly [RingReader, RingReader];
  #urgent: boolean;
  reader: LinkReader | null;

  constructor(from: number) {
    const size = ringSize(RING);
    const memory = new ArrayBuffer(2 * size);
    this.#from = from;
    this.#writers = [new RingWriter(memory, 0, RING), new RingWriter(memory, size, RING)];
    this.#readers = [new RingReader(memory, 0, RING), new RingReader(memory, size, RING)];
    this.#urgent = false;
    this.reader = null;
  }

  write(
    urgent: boolean,
    kind: RecordKind,
    stamp: number,
    src: Uint8Array,
    start: number,
    end: number,
  ): boolean {
    return this.#writers[urgent ? 0 : 1].write(kind, stamp, src, start, end);
  }

  flush(): void {
    for (const writer of this.#writers) writer.publish();
  }

  onRecord(kind: number, stamp: number, src: Uint8Array, start: number, end: number): void {
    this.reader!.onRecord(this.#from, this.#urgent, kind as RecordKind, stamp, src, start, end);
  }

  onRoom(): void {}

  /** Lets the other worker read the flushed records. Returns false if there were none. */
  deliver(): boolean {
    this.#urgent = true;
    const urgent = this.#readers[0].read(this, RING);
    this.#urgent = false;
    const bulk = this.#readers[1].read(this, RING);
    if (urgent + bulk === 0) return false;
    this.reader!.onBatchEnd();
    return true;
  }
}

const config = makeConfig({ shards: 2, node: 'n' });
/** Indexed by the writing worker. */
const wires = [new RingWire(0), new RingWire(1)];
const segment = privateSegment(2);
const blocks = wires.map(makeBlock);
const shards = wires.map((out, slot) => {
  const links: Links = {
    to: () => out,
    start: async (reader) => {
      wires[1 - slot].reader = reader;
    },
    readAhead: () => false,
    drain: () => {},
    close: async () => {},
  };
  const boot = { slot, workers: 2, incarnation: 1, clockOffset: 0, node: 'n', config };
  return new Shard(
    boot,
    links,
    blocks[slot],
    () => {},
    () => {},
    ...historyAndValues(slot, segment),
  );
});
const collections: PerformanceEntry[] = [];

function carry(): void {
  for (const { exchange } of shards) exchange.endCycle();
  while (wires[0].deliver() || wires[1].deliver());
}

function join(slot: number, agentId: string, patterns: string[], grant?: Grant): Promise<FakeClient> {
  const context = contextOf(shards[slot], slot, config);
  const authorise = async () => ({ ...withoutToken(agentId), grant: grant ?? null });
  return FakeClient.join({ ...context, authorise }, agentId, patterns, carry);
}

/** Publishes each topic twice to give it an id, then builds a batch that uses those ids. */
function batchOf(publisher: FakeClient, topics: readonly string[], length: number): Buffer {
  const { sender } = publisher.welcome!;
  const rest = {
    sender,
    from: PUBLISHER,
    lane: LANE,
    encoding: Encoding.text,
    payload: Buffer.from(PAYLOAD),
  };
  for (const topic of [...topics, ...topics])
    publisher.receive(new FrameWriter(config.maxPayload).publish({ topic, ...rest }));
  const frames = Array.from({ length }, (_, i) => {
    const topic = topics[i % topics.length];
    return frameOf(publisher.topicIds.get(topic)!, topic, sender, PUBLISHER, LANE, PAYLOAD);
  });
  return Buffer.concat(frames);
}

/** Sends the batch many times, one per cycle, from the publisher's connection to the subscribers' sockets. */
function feed({ connection }: FakeClient, batch: Buffer): void {
  for (let i = 0; i < BATCHES; i++) {
    connection.alive();
    connection.receive(batch, true);
    carry();
  }
}

/** The bytes in the young generation. The old generation grows in whole pages, so it cannot be measured. */
function young(): number {
  return getHeapSpaceStatistics().find((space) => space.space_name === 'new_space')!.space_used_size;
}

/** The bytes allocated per batch. NaN if V8 ran a collection meanwhile. */
async function allocated(publisher: FakeClient, batch: Buffer): Promise<number> {
  global.gc!();
  // The observer hears of a collection one cycle later.
  await cycle();
  await cycle();
  collections.length = 0;
  const before = young();
  feed(publisher, batch);
  const bytes = young() - before;
  await cycle();
  await cycle();
  return collections.length === 0 ? bytes / BATCHES : Number.NaN;
}

async function measure({ subscribers, topics, grant, tap }: Case): Promise<Measured> {
  if (tap !== undefined) {
    const wanted = { pattern: tap, agent: null, lane: null, conversation: null };
    new Taps(shards[0].exchange, shards[0].sessions).answer({ op: 'tap', id: '', wanted, replyPrefix: null });
  }
  const clients: FakeClient[] = [];
  for (const [slot, pattern] of subscribers)
    clients.push(await join(slot, `subscriber-${clients.length}`, [pattern], grant));
  const publisher = await join(0, PUBLISHER, [], grant);
  const batches = [SHORT, LONG].map((length) => batchOf(publisher, topics, length));
  carry();
  clients.push(publisher);
  for (const client of clients) client.blind = true;
  for (let round = 0; round < WARMUP; round++) {
    for (const batch of batches) feed(publisher, batch);
    await cycle();
  }
  const delivered = () => blocks.reduce((sum, { counters }) => sum + counters[C.deliveriesOut], 0);
  const before = delivered();
  const least = [Infinity, Infinity];
  for (let round = 0; round < ROUNDS; round++)
    for (const [i, batch] of batches.entries())
      least[i] = Math.min(least[i], await allocated(publisher, batch));
  const measured = {
    perBatch: least[0],
    perMessage: (least[1] - least[0]) / (LONG - SHORT),
    delivered: delivered() - before,
    expected: ROUNDS * BATCHES * (SHORT + LONG) * subscribers.length,
  };
  for (const client of clients) client.leave();
  carry();
  return measured;
}

new PerformanceObserver((list) => collections.push(...list.getEntries())).observe({ entryTypes: ['gc'] });
await Promise.all(shards.map((shard) => shard.start([])));
const results: Record<string, Measured> = {};
for (const [name, what] of Object.entries(CASES)) results[name] = await measure(what);
process.stdout.write(JSON.stringify(results));
