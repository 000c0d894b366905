import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { BatchReader, Found } from '../../../../lib/wire/batch.js';
import {
  Encoding,
  Flag,
  FrameType,
  HEADER_SIZE,
  OFFSET_FLAGS,
  OFFSET_LANE,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  OFFSET_VERSION,
  writeU32,
} from '../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../lib/wire/writer.js';
import { byId } from '../../../support/by-id.js';

const LARGEST = 64 * 1024;
const writer = new FrameWriter(LARGEST);

function frame(topic = 'a.b', payload = Uint8Array.of(1, 2, 3)): Uint8Array {
  return writer.publish({ topic, sender: 7, from: 'me', lane: 2, encoding: Encoding.bytes, payload });
}

function outcome(bytes: Uint8Array, largest = LARGEST): string[] {
  const reader = new BatchReader();
  reader.open(bytes, 0, bytes.length, largest);
  const steps: string[] = [];
  for (let step = reader.next(); step !== Found.end; step = reader.next()) {
    steps.push(
      step === Found.frame ? 'frame' : `${step === Found.broken ? 'broken' : 'refused'} ${reader.error}`,
    );
  }
  return steps;
}

function changed(offset: number, ...bytes: number[]): Uint8Array {
  const bad = frame();
  bad.set(bytes, offset);
  return bad;
}

describe('BatchReader', () => {
  it('reads the fields of each frame of a batch', () => {
    const first = frame('one.two', Uint8Array.of(9));
    const second = frame('x', new Uint8Array(100));
    const batch = Buffer.concat([first, second]);
    const reader = new BatchReader();
    reader.open(batch, 0, batch.length, LARGEST);
    assert.equal(reader.next(), Found.frame);
    assert.deepEqual(
      [
        reader.start,
        reader.end,
        reader.type,
        reader.lane,
        reader.sender,
        reader.topicLength,
        reader.payloadSize,
      ],
      [0, first.length, FrameType.publish, 2, 7, 7, 1],
    );
    assert.equal(reader.next(), Found.frame);
    assert.deepEqual([reader.start, reader.end, reader.payloadSize], [first.length, batch.length, 100]);
    assert.equal(reader.next(), Found.end);
    assert.equal(reader.next(), Found.end);
  });

  it('stops reading the batch when the framing is broken', () => {
    assert.deepEqual(outcome(changed(0, 0x46, 0x4c, 0x4f, 0x58)), ['broken BAD_MAGIC']);
    assert.deepEqual(outcome(changed(OFFSET_VERSION, 2)), ['broken BAD_VERSION']);
    assert.deepEqual(outcome(frame().subarray(0, HEADER_SIZE - 1)), ['broken TRUNCATED']);
    assert.deepEqual(outcome(frame().subarray(0, HEADER_SIZE + 1)), ['broken TRUNCATED']);
    assert.deepEqual(outcome(frame('a', new Uint8Array(100)), 120), ['broken OVERSIZED']);
  });

  it('refuses false sizes: zero, short, negative as signed, beyond the batch', () => {
    const lie = (total: number, payload: number): string[] => {
      const bad = frame();
      writeU32(bad, OFFSET_TOTAL, total);
      writeU32(bad, OFFSET_PAYLOAD_SIZE, payload);
      return outcome(bad);
    };
    assert.deepEqual(lie(0, 0), ['broken BAD_SIZE']);
    assert.deepEqual(lie(39, 0), ['broken BAD_SIZE']);
    assert.deepEqual(lie(46, 0xffffffff), ['broken BAD_SIZE']);
    assert.deepEqual(lie(0xffffffff, 0xfffffff0), ['broken BAD_SIZE']);
    assert.deepEqual(lie(0x80000000, 3), ['broken OVERSIZED']);
    assert.deepEqual(lie(47, 4), ['broken TRUNCATED']);
    assert.deepEqual(lie(46, 2), ['broken BAD_SIZE']);
  });

  it('skips an invalid frame and continues', () => {
    for (const [bad, code] of [
      [changed(OFFSET_TYPE, 0), 'BAD_TYPE'],
      [changed(OFFSET_TYPE, 200), 'BAD_TYPE'],
      [changed(OFFSET_FLAGS, 128), 'BAD_FLAGS'],
      [changed(OFFSET_LANE, 5), 'BAD_FLAGS'],
      [changed(OFFSET_LANE, 4 << 3), 'BAD_FLAGS'],
      [changed(OFFSET_FLAGS, Flag.extensions), 'BAD_EXTENSION'],
    ] as const) {
      assert.deepEqual(outcome(Buffer.concat([bad, frame()])), [`refused ${code}`, 'frame']);
    }
  });

  it('reads the same frames with `nextAlike` as with `next` alone, whatever the headers', async () => {
    const sized = (size: number): Uint8Array => byId(frame('a.b', new Uint8Array(size)), 0x8000_0001, 'me');
    let alike = 0;
    const read = (batch: Uint8Array, takesShortcut: boolean): unknown[] => {
      const reader = new BatchReader();
      reader.open(batch, 0, batch.length, 60);
      const seen = [];
      for (let step = reader.next(); step !== Found.end; step = reader.next()) {
        seen.push({ ...reader, step });
        for (; step === Found.frame && takesShortcut && reader.nextAlike(); alike++)
          seen.push({ ...reader, step });
      }
      return seen;
    };
    const change = fc.tuple(fc.nat(), fc.nat(7));
    await fc.assert(
      fc.property(
        fc.array(fc.nat(21)),
        fc.array(change, { maxLength: 2 }),
        fc.nat(2),
        (sizes, changes, cut) => {
          const whole = Buffer.concat([0, ...sizes].map(sized));
          for (const [at, bit] of changes) whole[at % whole.length] ^= 1 << bit;
          const batch = whole.subarray(0, whole.length - cut);
          assert.deepEqual(read(batch, true), read(batch, false));
        },
      ),
      { numRuns: 2000 },
    );
    assert.ok(alike > 1000, `only ${alike} frames were alike`);
  });

  it('never leaves the batch, never throws and always ends, whatever the bytes', async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.tuple(fc.nat(400), fc.nat(255)), { maxLength: 8 }),
        fc.uint8Array({ maxLength: 200 }),
        (mutations, tail) => {
          const batch = Buffer.concat([frame(), frame('q.r.s', new Uint8Array(64)), tail]);
          for (const [at, value] of mutations) batch[at % batch.length] = value;
          const reader = new BatchReader();
          reader.open(batch, 0, batch.length, LARGEST);
          let last = 0;
          for (let step = reader.next(); step !== Found.end; step = reader.next()) {
            assert.ok(reader.start >= last && reader.end <= batch.length);
            if (step === Found.frame) {
              assert.ok(reader.end - reader.start >= HEADER_SIZE);
              assert.ok(reader.topicStart <= reader.extensionsStart);
              assert.ok(reader.extensionsStart <= reader.payloadStart);
              assert.ok(reader.payloadStart <= reader.end);
            }
            last = reader.end;
          }
        },
      ),
      { numRuns: 2000 },
    );
  });
});
