import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import {
  Encoding,
  Flag,
  FrameType,
  LANE_COUNT,
  OFFSET_FLAGS,
  OFFSET_TOTAL,
  readU32,
} from '../../../../../lib/wire/frame.js';
import { LiveOffsets, PLACE_FRAME } from '../../../../../lib/wire/past.js';
import { controlFrame, FrameWriter } from '../../../../../lib/wire/writer.js';
import type { SoughtTopic } from '../../../../../shards/base/queues/advance.js';
import { ChunkPool, HEADROOM } from '../../../../../shards/base/queues/chunks.js';
import { Lanes } from '../../../../../shards/base/queues/lanes.js';
import { JOB_KEY, topicKey } from '../../../../../shards/base/queues/topic-filter.js';
import { appendWithOffset, packOffset } from '../../../../../shards/live/routing/offsets.js';
import { RouteCopies } from '../../../../../shards/live/routing/route-copies.js';
import { Run } from '../../../../../shards/live/routing/run.js';

const LARGEST = 64 * 1024;
const SLOT = 3;
const TOPICS = ['a', 'b', 'c'];
const OWNER = { onExpired: () => assert.fail('nothing expires') };
const writer = new FrameWriter(LARGEST);
const reader = new BatchReader();

interface Sent {
  topic: string;
  lane: number;
  isValue: boolean;
  /** The history offset, or 0 for none. */
  place: number;
}

/** Messages whose payloads are their numbers, on their way through the lanes of one connection. */
class Line {
  readonly sent: Sent[] = [];
  readonly came: number[] = [];
  readonly #pool = new ChunkPool(LARGEST);
  readonly #lanes = new Lanes(this.#pool, OWNER);
  /** Another subscriber of the shared runs, which reads nothing until the end. */
  readonly #other = new Lanes(this.#pool, OWNER);
  readonly #sharedBytes: Buffer[] = [];
  readonly #copies = new RouteCopies(this.#pool);
  readonly #isPlaced: boolean;
  readonly #places = new LiveOffsets();
  #place = 1;

  constructor(isPlaced: boolean) {
    this.#isPlaced = isPlaced;
  }

  /** `topics`: the topics of a run of messages. A last value is sent alone. */
  put(lane: number, topics: readonly string[], isValue: boolean, isKept: boolean, size: number): void {
    const messages = isValue ? topics.slice(0, 1) : topics;
    const place = isKept && this.#isPlaced ? this.#place : 0;
    const run = Buffer.concat(
      messages.map((topic, i) => {
        const payload = new Uint8Array(4 + size);
        new DataView(payload.buffer).setUint32(0, this.sent.length, true);
        const frame = writer
          .publish({ topic, sender: 1, from: 'me', lane, encoding: Encoding.bytes, payload })
          .slice();
        if (isValue) frame[OFFSET_FLAGS] |= Flag.retain;
        this.sent.push({ topic, lane, isValue, place: place === 0 ? 0 : place + i });
        return frame;
      }),
    );
    if (place !== 0) this.#place += messages.length;
    if (isValue)
      for (let other = 0; other < LANE_COUNT; other++)
        if (other !== lane) this.#lanes.advance(other, sought(messages[0]), this.#isPlaced);
    const placed = new Run();
    placed.open(placed.from, run, 0, run.length, messages.length);
    placed.offset = place === 0 ? 0 : packOffset(SLOT, place);
    const isShared = this.sent.length % 6 < 3;
    if (isShared) placed.copies = this.#copies;
    if (this.#isPlaced) appendWithOffset(this.#lanes, placed);
    else placed.appendTo(this.#lanes);
    if (!isShared) return;
    const shared = this.#copies.withOffsets.current ?? this.#copies.plain.current!;
    this.#other.share(0, shared, false, 0);
    this.#sharedBytes.push(Buffer.from(shared.bytes.subarray(shared.start, shared.end)));
    this.#copies.release();
  }

  /** Queues a deliver frame. `passes`: the jobs of its lane then move ahead. */
  putTask(lane: number, passes: boolean): void {
    const number = this.sent.push({ topic: 'task', lane, isValue: false, place: 0 }) - 1;
    const frame = controlFrame(FrameType.deliver, number, Encoding.bytes);
    this.#lanes.append(lane, frame, 0, frame.length, 0, false, 0);
    if (!passes) return;
    this.#lanes.advance(lane, { keys: [JOB_KEY], isOne: () => true, isWhole: true }, this.#isPlaced);
    const { bytes, end } = this.#lanes.ahead.tail!;
    assert.deepEqual([...bytes.subarray(end - frame.length, end)], [...frame]);
  }

  /** Sends some of the queue. Returns false when it is empty. */
  take(budget: number): boolean {
    const chunk = this.#lanes.take(budget, 0, LARGEST);
    if (chunk === null) return false;
    let messages = 0;
    reader.open(chunk.bytes, chunk.start, chunk.end, LARGEST);
    while (reader.next() === Found.frame) {
      const { bytes, payloadStart, end, lane } = reader;
      if (reader.type === FrameType.place) {
        assert.ok(this.#places.note(lane, bytes, payloadStart, end));
        continue;
      }
      if (reader.type === FrameType.deliver) {
        this.came.push(reader.sequence);
        continue;
      }
      const number = readU32(bytes, payloadStart);
      const place = this.#places.next(lane, 0);
      if (this.#isPlaced) assert.equal(place, this.sent[number].place, `the place of message ${number}`);
      this.came.push(number);
      messages++;
    }
    assert.equal(chunk.frames, messages);
    // A socket writes its header there.
    chunk.bytes.fill(0xff, chunk.start - HEADROOM, chunk.start);
    this.#pool.give(chunk);
    return true;
  }

  check(): void {
    for (const expected of this.#sharedBytes) {
      const view = this.#other.take(expected.length, 0)!;
      assert.deepEqual(view.bytes.subarray(view.start, view.end), expected, 'a shared run was changed');
      this.#pool.give(view);
    }
    assert.equal(this.#pool.held, 0);
    assert.deepEqual([this.#lanes.bytes, this.#lanes.frames, this.#lanes.since], [0, 0, null]);
    assert.deepEqual(
      [...this.came].sort((a, b) => a - b),
      [...this.sent.keys()],
    );
    for (const topic of [...TOPICS, 'task']) {
      this.#assertOrder((one) => one.topic === topic && one.isValue);
      for (let lane = 0; lane < LANE_COUNT; lane++)
        this.#assertOrder((one) => one.topic === topic && one.lane === lane);
    }
  }

  #assertOrder(isMeant: (one: Sent) => boolean): void {
    const those = this.came.filter((number) => isMeant(this.sent[number]));
    assert.deepEqual(
      those,
      [...those].sort((a, b) => a - b),
    );
  }
}

function sought(topic: string): SoughtTopic {
  return { keys: [topicKey(Buffer.from(topic))], isOne: (bytes, at) => topicAt(bytes, at) === topic };
}

function topicAt(bytes: Uint8Array, at: number): string {
  const one = new BatchReader();
  one.open(bytes, at, at + readU32(bytes, at + OFFSET_TOTAL), LARGEST);
  assert.equal(one.next(), Found.frame);
  return Buffer.from(bytes.subarray(one.topicStart, one.extensionsStart)).toString();
}

describe('last values that move ahead of a later value in another lane', () => {
  const put = fc.record({
    lane: fc.nat(LANE_COUNT - 1),
    topics: fc.array(fc.constantFrom(...TOPICS), { minLength: 1, maxLength: 4 }),
    isValue: fc.boolean(),
    isKept: fc.boolean(),
    size: fc.oneof(fc.nat(50), fc.nat(9000)),
  });
  const task = fc.record({ lane: fc.nat(LANE_COUNT - 1), passes: fc.boolean() });
  const take = fc.record({ budget: fc.integer({ min: 50, max: 20_000 }) });

  it('take earlier messages of their topic along, and keep all history offsets beside jobs that pass (long)', async () => {
    await fc.assert(
      fc.property(
        fc.boolean(),
        fc.array(fc.oneof({ weight: 3, arbitrary: put }, take, task), { maxLength: 80 }),
        (isPlaced, steps) => {
          const line = new Line(isPlaced);
          for (const step of steps) {
            if ('budget' in step) line.take(step.budget);
            else if ('passes' in step) line.putTask(step.lane, step.passes);
            else line.put(step.lane, step.topics, step.isValue, step.isKept, step.size);
          }
          while (line.take(LARGEST));
          line.check();
        },
      ),
      { numRuns: 2000, seed: 7 },
    );
  });

  it('do not pass a value whose version has left on a link to a node', () => {
    const lanes = new Lanes(new ChunkPool(LARGEST), { onExpired: () => {} });
    const [first] = ['first', 'second'].map((topic) => {
      const fields = { topic, sender: 1, from: 'me', lane: 2, encoding: Encoding.bytes };
      const frame = writer.publish({ ...fields, payload: new Uint8Array(1) }).slice();
      frame[OFFSET_FLAGS] |= Flag.retain;
      const run = new Run();
      run.open(run.from, frame, 0, frame.length).offset = packOffset(SLOT, 1);
      appendWithOffset(lanes, run);
      return Buffer.from(frame);
    });
    lanes.take(PLACE_FRAME, 0);
    lanes.advance(2, sought('second'), false);
    const { bytes, start } = lanes.take(LARGEST, 0)!;
    assert.deepEqual(bytes.subarray(start, start + first.length), first);
  });

  it('leave messages on other topics behind', () => {
    const line = new Line(false);
    line.put(3, ['b'], false, false, 0);
    line.put(3, ['a'], true, false, 0);
    line.put(3, ['b'], false, false, 0);
    line.put(0, ['a'], true, false, 0);
    while (line.take(LARGEST));
    assert.deepEqual(line.came, [1, 3, 0, 2]);
  });

  it('are found without copying unrelated chunks', () => {
    const pool = new ChunkPool(LARGEST);
    const lanes = new Lanes(pool, { onExpired: () => {} });
    const put = (topic: string, size: number): void => {
      const payload = new Uint8Array(size);
      const frame = writer.publish({
        topic,
        sender: 1,
        from: 'me',
        lane: 2,
        encoding: Encoding.bytes,
        payload,
      });
      if (topic === 'a') frame[OFFSET_FLAGS] |= Flag.retain;
      lanes.append(2, frame, 0, frame.length, 1, false, 0);
    };
    for (let i = 0; i < 40; i++) put('b', 9000);
    put('a', 0);
    let copied = 0;
    pool.give = () => copied++;
    lanes.advance(2, sought('a'), false);
    assert.equal(lanes.frames, 41);
    assert.equal(copied, 0);
  });

  it('are found among 60,000 messages by looking at only a few (long)', () => {
    const lanes = new Lanes(new ChunkPool(LARGEST), { onExpired: () => {} });
    const fields = {
      sender: 1,
      from: 'me',
      lane: 2,
      encoding: Encoding.bytes,
      payload: new Uint8Array(8),
      retain: true,
    };
    for (let i = 0; i < 60_000; i++) {
      const frame = writer.publish({ ...fields, topic: `t.${i}` });
      lanes.append(2, frame, 0, frame.length, 1, false, 0);
    }
    let looks = 0;
    for (let i = 0; i < 100; i++) {
      const topic = sought(`t.${i * 600}`);
      topic.keys.includes = (key) => ++looks > 0 && key === topic.keys[0];
      lanes.advance(2, topic, false);
    }
    assert.equal(lanes.ahead.frames, 100);
    assert.ok(looks > 100 && looks < 100 * 3000, `${looks}`);
  });

  it('keep the arrival time of each expiring message', () => {
    const lanes = new Lanes(new ChunkPool(LARGEST), { onExpired: () => {} });
    const fields = {
      sender: 1,
      from: 'me',
      lane: 2,
      encoding: Encoding.bytes,
      payload: new Uint8Array(8),
      retain: true,
    };
    for (const [i, topic] of ['b', 'a', 'c', 'a', 'b'].entries()) {
      const frame = writer.publish({ ...fields, topic, extensions: { ttl: 100 } });
      lanes.append(2, frame, 0, frame.length, 1, true, i + 1);
    }
    lanes.advance(2, sought('a'), false);
    const stamps: number[] = [];
    for (const lane of [lanes.ahead, lanes.lanes[2]])
      for (; lane.bytes > 0; lane.skip()) stamps.push(lane.peekStamp());
    assert.deepEqual(stamps, [2, 4, 1, 3, 5]);
  });
});
