import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import { Encoding, FrameType, LANE_COUNT } from '../../../../../lib/wire/frame.js';
import { LiveOffsets } from '../../../../../lib/wire/past.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import type { Chunk } from '../../../../../shards/base/queues/chunks.js';
import { packOffset } from '../../../../../shards/live/routing/offsets.js';
import { Run } from '../../../../../shards/live/routing/run.js';
import { Counter, HELLO, makeShard, Wires } from '../../wires.js';

const SIZE = 4000;

/** Records the offset announced for each message, and the true one from its payload. */
class Reader extends Counter {
  readonly seen: [number, number][] = [];
  readonly offsets = new LiveOffsets();

  override send(chunk: { frames: number }): void {
    super.send(chunk);
    const { bytes, start, end } = chunk as Chunk;
    const reader = new BatchReader();
    reader.open(bytes, start, end, 1 << 20);
    while (reader.next() === Found.frame) {
      const { type, lane, payloadStart } = reader;
      if (type === FrameType.place) this.offsets.note(lane, bytes, payloadStart, reader.end);
      else if (type === FrameType.publish)
        this.seen.push([this.offsets.next(lane, 0), Buffer.from(bytes).readUInt32LE(payloadStart)]);
    }
  }
}

describe('the offsets of live messages', () => {
  it('stay correct when earlier messages expire or are shed (long)', async () => {
    const step = fc.record({
      lane: fc.nat(LANE_COUNT - 1),
      isKept: fc.boolean(),
      frames: fc.integer({ min: 1, max: 4 }),
      ttl: fc.constantFrom(undefined, 5, 50),
      wait: fc.constantFrom(0, 0, 0, 10),
      /** Further bytes that the agent asks for. */
      wants: fc.constantFrom(0, 0, 3000, 50_000),
    });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 150 }), (steps) => {
        const { exchange, sessions } = makeShard(new Wires(), 0, 1, { backlog: 128 * 1024 });
        const { session } = sessions.open(HELLO);
        const reader = new Reader();
        sessions.attach(session, reader);
        session.queue.wantsOffsets = true;
        session.pressure.shed();
        const from = exchange.senders.allot('b', 0)!;
        const writer = new FrameWriter(65_536);
        let { now } = exchange;
        let sendLimit = 0;
        let offset = 0;
        for (const { lane, isKept, frames, ttl, wait, wants } of steps) {
          const first = isKept ? offset + 1 : 0;
          // A message with a time to live is a run by itself.
          const run = Array.from({ length: ttl === undefined ? frames : 1 }, () => {
            const payload = Buffer.alloc(SIZE);
            payload.writeUInt32LE(isKept ? ++offset : 0);
            const extensions = { ttl };
            const fields = { topic: 't', sender: from.number, from: from.text, encoding: Encoding.bytes };
            return Buffer.from(writer.publish({ ...fields, lane, payload, extensions }));
          });
          const src = Buffer.concat(run);
          const offered = new Run().open(from, src, 0, src.length, run.length);
          offered.stamp = now;
          offered.offset = first === 0 ? 0 : packOffset(1, first);
          session.queue.offer(offered);
          now += wait;
          sendLimit += wants;
          session.window.sendLimit = sendLimit;
          session.flush(now);
        }
        session.window.sendLimit = Number.POSITIVE_INFINITY;
        while (!session.lanes.empty) session.flush(now);
        for (const [announced, actual] of reader.seen) assert.equal(announced, actual);
      }),
    );
  });

  for (const isKept of [false, true])
    it(`are ${isKept ? 'left to the replay' : 'known to be absent'} after a cut within a run`, () => {
      const shard = makeShard(new Wires(), 0, 1);
      shard.keeps = () => isKept;
      const { exchange, sessions } = shard;
      const { session } = sessions.open(HELLO);
      const from = exchange.senders.allot('b', 0)!;
      const fields = { topic: 't', sender: from.number, from: from.text, encoding: Encoding.bytes, lane: 3 };
      const frame = new FrameWriter(65_536).publish({ ...fields, payload: Buffer.alloc(SIZE) });
      const run = new Run().open(from, Buffer.concat([frame, frame]), 0, 2 * frame.length, 2);
      run.offset = isKept ? packOffset(1, 1) : 0;
      session.queue.wantsOffsets = true;
      session.queue.offer(run);
      session.lanes.take(1.5 * SIZE, exchange.now);
      const reader = Object.assign(new Reader(), { announces: true });
      sessions.attach(session, reader);
      session.flush(exchange.now);
      assert.deepEqual([reader.seen.length, reader.offsets.mayBeLost(3)], [1, isKept]);
    });
});
