import assert from 'node:assert/strict';
import truncate from 'cli-truncate';
import * as fc from 'fast-check';
import { arrange, type Block, line, table } from '../../../../ops/cli/top/layout.js';

function agents(names: readonly string[]): Block {
  return table({
    columns: [
      { head: 'NAME', cell: (name) => name },
      { head: 'LENGTH', cell: (name) => String(name.length), isNumber: true },
      { head: 'STATE', cell: () => 'ok' },
    ],
    rows: names,
    rank: (_, index) => 1 + 2 * index,
    note: (name) => (name === 'ada' ? 'a note' : undefined),
    paintHead: (text) => text,
  });
}

describe('the layout of flowbus top', () => {
  const blocks = [line(0, 'title'), agents(['ada', '日本語', 'grace']), line(2, 'foot')];

  it('aligns wide characters, and puts a note below its row', () => {
    assert.deepEqual(arrange(blocks, { width: Number.POSITIVE_INFINITY, height: Number.POSITIVE_INFINITY }), [
      'title',
      'NAME    LENGTH  STATE',
      'ada          3  ok',
      '  a note',
      '日本語       3  ok',
      'grace        5  ok',
      'foot',
    ]);
  });

  it('drops whole columns and the lines with the highest ranks, and counts the rows that stay', () => {
    assert.deepEqual(arrange(blocks, { width: 27, height: 5 }), [
      'title',
      'NAME (1 of 3)  LENGTH',
      'ada                 3',
      '  a note',
      'foot',
    ]);
  });

  it('cuts a long name, so that the other columns stay', () => {
    assert.equal(
      arrange([agents(['x'.repeat(99)])], { width: 30, height: 2 })[1],
      'xxxxxxxxxxx…      99  ok',
    );
  });

  it('fits any text into any size, without control characters', async () => {
    const nasty = fc.constantFrom('\x1b[2J', '\n', '\x9b', '\u202e', '日', '👩‍🚀', 'e\u0301', 'a');
    const names = fc.array(fc.string({ unit: nasty }), { minLength: 1, maxLength: 3 });
    const side = fc.integer({ min: 1, max: 40 });
    await fc.assert(
      fc.property(names, side, side, (rows, width, height) => {
        const lines = arrange([line(0, ...rows), agents(rows)], { width, height });
        assert.equal(lines.length, Math.min(height, rows.length + 2));
        for (const one of lines) {
          assert.equal(truncate(one, width), one);
          assert.doesNotMatch(one, /[\p{Cc}\p{Bidi_Control}]/u);
        }
      }),
    );
  });
});
