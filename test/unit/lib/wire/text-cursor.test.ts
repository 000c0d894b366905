import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { TextCursor } from '../../../../lib/wire/text-cursor.js';

describe('The cursor in the text of a task', () => {
  it('gives each byte once and in order, whichever pieces are lost or repeated', async () => {
    const write = fc.record({
      size: fc.integer({ min: 1, max: 9 }),
      copies: fc.nat(2),
      isStored: fc.boolean(),
    });
    await fc.assert(
      fc.property(fc.array(write), fc.boolean(), (writes, namesPositions) => {
        const cursor = new TextCursor();
        const got: number[] = [];
        const take = (end: number, count: number): void => {
          for (let at = end - count; at < end; at++) got.push(at);
        };
        let [end, stored, n] = [0, 0, 0];
        for (const { size, copies, isStored } of [...writes, { size: 1, copies: 0, isStored: true }]) {
          end += size;
          for (let copy = 0; copy < copies; copy++) take(end, size - cursor.piece(end, size));
          if (!isStored) continue;
          const step = { kind: 'text', n: ++n, textEnd: namesPositions ? end : undefined } as const;
          take(end, end - stored - cursor.step(step, end - stored));
          stored = end;
        }
        assert.deepEqual(got, [...Array(end).keys()]);
      }),
    );
  });

  it('begins anew with each attempt, even if its begin has given way', () => {
    const cursor = new TextCursor(1, 5);
    const text = (n: number) => cursor.step({ kind: 'text', n, textEnd: 5 }, 5);
    assert.deepEqual([text(2), text(9)], [5, 0]);
    cursor.step({ kind: 'begin', n: 10 }, 0);
    assert.equal(text(11), 0);
  });
});
