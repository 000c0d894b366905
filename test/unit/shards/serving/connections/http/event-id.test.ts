import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { LANE_COUNT } from '../../../../../../lib/wire/frame.js';
import { HistoryCursor, MAX_SLOTS } from '../../../../../../lib/wire/past.js';
import { readEventId, writeEventId } from '../../../../../../shards/serving/connections/http/event-id.js';

const HISTORY = '00ff1a09c4d2b37e';

describe('event ids', () => {
  it('hold a history, a time, and one offset for each slot or each lane', () => {
    const position = new HistoryCursor();
    assert.equal(writeEventId({ cursor: position.encode(HISTORY), at: 36.9 }), `${HISTORY}.10`);
    position.advanceAll(0, 12);
    position.advanceAll(11, 7);
    position.advance(11, 4, 40);
    const id = writeEventId({ cursor: position.encode(HISTORY), at: 0 });
    assert.equal(id, `${HISTORY}.0.0-c.b-7-7-7-7-14`);
  });

  it('survive a round trip', async () => {
    const offset = fc.integer({ min: 1, max: 2 ** 47 });
    const reached = fc.array(fc.tuple(fc.nat(MAX_SLOTS - 1), fc.nat(LANE_COUNT - 1), offset), {
      maxLength: 100,
    });
    await fc.assert(
      fc.property(reached, fc.nat(2 ** 47), (steps, at) => {
        const position = new HistoryCursor();
        for (const step of steps) position.advance(...step);
        const cursor = position.encode(HISTORY);
        const id = writeEventId({ cursor, at });
        assert.ok(id.length < 8192 - 512, 'it fits into the headers of a request');
        assert.deepEqual(readEventId(id), { cursor, at });
      }),
    );
  });

  it('are refused when malformed', async () => {
    for (const text of [
      '',
      '5',
      HISTORY,
      `${HISTORY}.`,
      `${HISTORY.slice(1)}.0`,
      `${HISTORY}.0.`,
      `${HISTORY}.0.0`,
      `${HISTORY}.0.0-`,
      `${HISTORY}.0.0-1-1`,
      `${HISTORY}.0.0-1-1-1-1-1-1`,
      `${HISTORY}.0.1s-1`,
      `${HISTORY}.0.0-zzzzzzzzzzz`,
      `${HISTORY}.0${'.0-1'.repeat(MAX_SLOTS + 1)}`,
    ])
      assert.equal(readEventId(text), null, text);
    const part = fc.constantFrom('.', '-', '0', 'zz', 'A', HISTORY, ' ');
    const near = fc.array(part, { maxLength: 20 }).map((parts) => parts.join(''));
    await fc.assert(
      fc.property(fc.oneof(fc.string(), near), (text) => {
        const id = readEventId(text);
        if (id !== null) assert.ok(new HistoryCursor().read(id.cursor), text);
      }),
    );
  });
});
