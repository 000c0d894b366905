import assert from 'node:assert/strict';
import { deflateSync } from 'node:zlib';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { writeJson } from '../../../../../lib/wire/json-text.js';
import { type Past, PastKind } from '../../../../../lib/wire/past.js';
import { MAX_INLINE_SIZE, noticeOf, STAND_IN_BODY, standInValue } from '../../../../../lib/wire/stand-in.js';
import type { TaskAnswer } from '../../../../../lib/wire/task.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import {
  cycleBytesAfter,
  pastMessageOf,
  TEXT_CYCLE_BYTES,
} from '../../../../../shards/serving/connections/json-message.js';
import { eventsAsJson } from '../../../../../shards/stored/payloads/json-content.js';

const TEXT = 'x'.repeat(40_000);
const PACKED = deflateSync(TEXT);

function inline(packed: Uint8Array, size: number) {
  return { encoding: Encoding.text, size, length: packed.length, isPacked: true, packed };
}

function received(packed: Uint8Array, size: number) {
  const standIn = inline(packed, size);
  const frame = new FrameWriter(65_536).publish({
    ...{ topic: 'a', lane: 2, sender: 1, from: 'b', sequence: 1 },
    ...{
      encoding: Encoding.json,
      payload: noticeOf(standIn),
      extensions: { standIn: standInValue(standIn) },
    },
  });
  const past = { kind: PastKind.retained, topic: 'a', from: 'b', start: 0, end: frame.length } as Past;
  return JSON.parse(writeJson(pastMessageOf(frame, past)));
}

describe('packed payloads as JSON', () => {
  it('unpacks a payload that lies in its stand-in', () => {
    const { data, payload, error } = received(PACKED, TEXT.length);
    assert.deepEqual([data, payload, error], [TEXT, undefined, undefined]);
  });

  it('keeps the notice of a damaged payload, and says what is wrong', () => {
    for (const [packed, size, code] of [
      [PACKED.subarray(0, -1), TEXT.length, 'BAD_PACKING'],
      [PACKED, TEXT.length + 1, 'BAD_PACKING'],
      [PACKED, TEXT.length - 1, 'PAYLOAD_TOO_LARGE'],
      [PACKED, 0, 'PAYLOAD_TOO_LARGE'],
      [deflateSync(Buffer.alloc(MAX_INLINE_SIZE + 1)), MAX_INLINE_SIZE + 1, 'PAYLOAD_TOO_LARGE'],
    ] as const) {
      const { data, error } = received(packed, size);
      assert.deepEqual([data.flowbus, error], ['packed payload', code]);
    }
  });

  it('gives a connection fewer frames in a cycle while they unpack to much', () => {
    cycleBytesAfter(1);
    received(PACKED, TEXT.length);
    assert.ok(cycleBytesAfter(250) < 250);
    assert.equal(cycleBytesAfter(250), TEXT_CYCLE_BYTES);
  });

  it('ends a page of packed steps early, where the next read goes on', () => {
    const data = standInValue(inline(PACKED, TEXT.length));
    const steps = [2, 4, 6].map((n) => ({ n, kind: 'note', encoding: STAND_IN_BODY, data }));
    const pageOf = (count: number) =>
      eventsAsJson({
        task: { to: 'agent:a' },
        steps: steps.slice(0, count),
        after: 7,
      } as unknown as TaskAnswer);
    assert.deepEqual([pageOf(3).steps.map((step) => step.data), pageOf(3).after], [[TEXT, TEXT], 4]);
    assert.equal(pageOf(2).after, 7);
  });
});
