import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { ChunkPool, HEADROOM } from '../../../../../shards/base/queues/chunks.js';
import type { Lane } from '../../../../../shards/base/queues/lane.js';
import { Lanes } from '../../../../../shards/base/queues/lanes.js';
import { SharedFrames } from '../../../../../shards/base/queues/shared-frames.js';

const LARGEST = 64 * 1024;
const NORMAL = 2;
const writer = new FrameWriter(LARGEST);

function message(size: number, fill = 0, ttl?: number): Uint8Array {
  const payload = new Uint8Array(size).fill(fill);
  const fields = { topic: 't', sender: 1, from: 'me', lane: NORMAL, encoding: Encoding.bytes };
  return writer.publish({ ...fields, payload, extensions: { ttl } });
}

/** A frame with a `stamp` has a time to live. */
function share(stream: SharedFrames, all: Lanes[], frame: Uint8Array, lane = NORMAL, stamp = 0): void {
  const view = stream.add(lane, frame, 0, frame.length, 1);
  for (const lanes of all) lanes.share(lane, view, stamp !== 0, stamp);
  stream.release();
}

function chunksIn({ head }: Lane): number {
  let count = 0;
  for (let chunk = head; chunk !== null; chunk = chunk.next) count++;
  return count;
}

describe('SharedFrames', () => {
  let pool: ChunkPool;
  let streams: SharedFrames[];
  const newLanes = () => new Lanes(pool, { onExpired: () => {} });

  function take(lanes: Lanes, allowance = LARGEST, now = 0): Buffer {
    const chunk = lanes.take(allowance, now, LARGEST);
    if (chunk === null) return Buffer.alloc(0);
    const bytes = Buffer.from(chunk.bytes.subarray(chunk.start, chunk.end));
    // A socket writes its header there.
    chunk.bytes.fill(0xff, chunk.start - HEADROOM, chunk.start);
    pool.give(chunk);
    return bytes;
  }

  beforeEach(() => {
    pool = new ChunkPool(LARGEST);
    streams = [new SharedFrames(pool), new SharedFrames(pool)];
  });

  it('gives each lane its frames in order, however the lanes are filled and read', async () => {
    const step = fc.record({
      act: fc.constantFrom(0, 0, 1, 'own' as const, 'read' as const),
      who: fc.subarray([0, 1, 2]),
      size: fc.oneof(fc.nat(200), fc.nat(30_000)),
    });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 80, size: 'max' }), (steps) => {
        const all = [0, 1, 2].map(() => ({
          lanes: newLanes(),
          sent: [] as Uint8Array[],
          got: [] as Buffer[],
        }));
        for (const [i, { act, who, size }] of steps.entries()) {
          const some = who.map((index) => all[index]);
          const frame = message(size, i);
          for (const { lanes, sent, got } of some) {
            if (act === 'read') got.push(take(lanes, size));
            else sent.push(frame);
            if (act === 'own') lanes.append(NORMAL, frame, 0, frame.length, 1, false, 0);
          }
          if (typeof act === 'number')
            share(
              streams[act],
              some.map(({ lanes }) => lanes),
              frame,
            );
        }
        for (const { lanes, sent, got } of all) {
          while (!lanes.empty) got.push(take(lanes));
          assert.ok(Buffer.concat(got).equals(Buffer.concat(sent)));
          assert.equal(lanes.frames, 0);
        }
        assert.equal(pool.held, 0);
      }),
    );
  });

  it('lets a burst wait in a few views, and leave in one write', () => {
    const lanes = newLanes();
    for (let i = 0; i < 500; i++) share(streams[0], [lanes], message(10));
    assert.ok(chunksIn(lanes.lanes[NORMAL]) <= 3);
    assert.equal(take(lanes).length, 500 * message(10).length);
  });

  it('bounds the views of a stuck lane with two interleaved streams', () => {
    const lanes = newLanes();
    for (let i = 0; i < 10_000; i++) share(streams[i % 2], [lanes], message(10));
    assert.ok(chunksIn(lanes.lanes[NORMAL]) < 1000);
  });

  it('bounds the memory of a stuck lane with one message from each of many streams', () => {
    const lanes = newLanes();
    for (let i = 0; i < 2000; i++) share(new SharedFrames(pool), [lanes], message(2100));
    assert.ok(pool.held < 2 * lanes.bytes, `${pool.held} bytes`);
  });

  it('shares a long backlog of one stream', () => {
    const all = Array.from({ length: 20 }, newLanes);
    for (let i = 0; i < 4000; i++) share(streams[0], all, message(3000));
    assert.ok(pool.held < 2 * all[0].bytes, `${pool.held} bytes`);
  });

  it('shares a burst on two interleaved streams', () => {
    const all = Array.from({ length: 20 }, newLanes);
    for (let i = 0; i < 100; i++) share(streams[i % 2], all, message(10_000));
    assert.ok(pool.held < 2 * all[0].bytes, `${pool.held} bytes`);
  });

  it('keeps no other messages in memory for waiting critical ones', () => {
    const lanes = newLanes();
    for (let i = 0; i < 10; i++) {
      share(streams[0], [], message(50_000));
      share(streams[0], [lanes], message(10), 0);
    }
    assert.ok(pool.held < 4096, `${pool.held} bytes`);
  });

  it('lets each message expire by its own arrival time, in each lane', () => {
    const [early, late] = [newLanes(), newLanes()];
    const frames = [message(10, 1, 100), message(10, 2, 100)];
    share(streams[0], [early, late], frames[0], NORMAL, 1000);
    share(streams[0], [early, late], frames[1], NORMAL, 1050);
    assert.deepEqual(take(early, LARGEST, 1060), Buffer.concat(frames));
    assert.deepEqual(take(late, LARGEST, 1120), Buffer.from(frames[1]));
  });
});
