import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Unanswered } from '../../../../lib/client/sending/send-queue.js';
import { Encoding, Flag, LANE_NORMAL, OFFSET_FLAGS, readU32, writeU32 } from '../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../lib/wire/writer.js';

/** A frame that carries its number in the payload and, if it is assured, in its id. */
const FRAME = 40 + 1 + 7 + 4;

describe('Unanswered', () => {
  const writer = new FrameWriter(4096);
  const open = new Set<number>();
  const idOf = (b: Uint8Array, at: number): number => readU32(b, at);
  const make = (limit: number): Unanswered =>
    new Unanswered(limit, (b, start, end) => end - start === 4 && open.has(idOf(b, start)));

  function batch(numbers: readonly number[], isAssured: (number: number) => boolean): Uint8Array {
    const frames = numbers.map((number) => {
      const payload = new Uint8Array(4);
      writeU32(payload, 0, number);
      const assured = isAssured(number);
      const extensions = assured ? { messageId: payload } : { key: 'abcd' };
      const rest = { encoding: Encoding.bytes, lane: LANE_NORMAL, sender: 1, from: 'me' };
      return writer.publish({ topic: 't', payload, assured, extensions, ...rest });
    });
    return new Uint8Array(Buffer.concat(frames));
  }

  it('returns the unacked messages in order and marked as repeated, whichever were acked', async () => {
    const step = fc.record({ size: fc.integer({ min: 1, max: 20 }), answered: fc.array(fc.nat(60)) });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 30 }), fc.nat(4), (steps, live) => {
        open.clear();
        const unanswered = make(1024 * 1024);
        let count = 0;
        for (const { size, answered } of steps) {
          const numbers = Array.from({ length: size }, () => ++count);
          const isAssured = (number: number) => number % 5 > live;
          for (const number of numbers.filter(isAssured)) open.add(number);
          const bytes = batch(numbers, isAssured);
          unanswered.add(bytes, 0, bytes.length);
          bytes.fill(0);
          for (const back of answered) open.delete(count - back);
        }
        const taken = unanswered.take();
        assert.deepEqual(
          taken.map(({ bytes, used }) => idOf(bytes, used - 4)),
          [...open],
        );
        assert.ok(taken.every(({ bytes, sent }) => (bytes[sent + OFFSET_FLAGS] & Flag.repeated) !== 0));
        assert.deepEqual(unanswered.take(), []);
      }),
    );
  });

  it('forgets the oldest beyond its limit', () => {
    open.clear();
    const unanswered = make(10 * FRAME);
    for (let number = 1; number <= 25; number++) {
      open.add(number);
      const bytes = batch([number], () => true);
      assert.equal(bytes.length, FRAME);
      unanswered.add(bytes, 0, bytes.length);
    }
    assert.equal(unanswered.take().length, 10);
  });
});
