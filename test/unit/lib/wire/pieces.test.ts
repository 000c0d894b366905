import assert from 'node:assert/strict';
import { Encoding } from '../../../../lib/wire/frame.js';
import { areLabelledPieces, labelOf, takePieces, unpackPieces } from '../../../../lib/wire/pieces.js';
import { utf8 } from '../../../../lib/wire/text.js';

const TO = 'capability:review';
const label = labelOf(`${'0'.repeat(20)}@${TO}`, 'rün');
const piece = (text: string, signature?: string) => ({
  textEnd: 2 ** 40,
  encoding: Encoding.text,
  signature,
  data: utf8(text),
});

describe('packed pieces of text', () => {
  it('come back as they were, with or without a signature', () => {
    for (const one of [piece('ä'.repeat(300)), piece('b', 'ab'.repeat(64))]) {
      const { data } = takePieces(TO, [{ ...one, label }], 0).body;
      assert.deepEqual(unpackPieces(data, label.length), [one]);
    }
  });

  it('leave the rest for the next call when the room is used up', () => {
    const pieces = ['a', 'b', 'c'].map((text) => ({ ...piece(text), label }));
    const size = label.length + 13;
    assert.equal(takePieces(TO, pieces, 3 * size - 1).body.data.length, 2 * size);
    assert.deepEqual(pieces, [{ ...piece('c'), label }]);
  });

  it('are refused when they are cut anywhere', () => {
    const { data } = takePieces(TO, [{ ...piece('text'), label }], 0).body;
    assert.equal(areLabelledPieces(data), true);
    for (let end = 1; end < data.length; end++) assert.equal(areLabelledPieces(data.subarray(0, end)), false);
    assert.throws(() => unpackPieces(data, label.length, data.length - 1), { code: 'BAD_CONTROL' });
  });
});
