/** Fits lines and tables into a terminal of any size. It leaves out the least important rows and columns. */
import CliTable from 'cli-table3';
import cliTruncate from 'cli-truncate';
import { escapeControl } from '../text.js';

/** In characters. Both may be infinite. */
export interface Size {
  readonly width: number;
  readonly height: number;
}

/** Lines that belong together. A short screen keeps the lines with the lowest ranks, over all blocks. */
export interface Block {
  /** One for each line, never falling. So a block loses its last lines first. */
  readonly ranks: readonly number[];
  /** Returns the first `count` lines. They may be too wide. */
  draw(count: number, width: number): string[];
}

/** The text may contain anything. The layout makes it safe, and then applies `paint`. */
export interface Painted {
  readonly text: string;
  readonly paint: (text: string) => string;
}

export type Text = string | Painted;

export interface Column<Row> {
  readonly head: string;
  readonly cell: (row: Row) => Text;
  readonly isNumber?: boolean;
}

export interface Table<Row> {
  /** The most important first. A narrow screen loses the last ones. */
  readonly columns: readonly Column<Row>[];
  readonly rows: readonly Row[];
  /** The number of rows that exist, if the broker has more than `rows`. Infinite if it is not known. */
  readonly total?: number;
  /** The heading has the rank of the first row. */
  readonly rank: (row: Row, index: number) => number;
  /** Returns a line to put below the row, if it needs one. */
  readonly note?: (row: Row) => Text | undefined;
  readonly paintHead: Painted['paint'];
}

const GAP = '  ';
/** A cell may take this fraction of the width, so that one long name does not displace all other columns. */
const CELL_FRACTION = 0.4;
const MIN_CELL = 12;

/** cli-table3 draws every part of a border that is not set to nothing. */
const BORDER_PARTS = [
  ...['top', 'top-mid', 'top-left', 'top-right', 'bottom', 'bottom-mid', 'bottom-left', 'bottom-right'],
  ...['left', 'left-mid', 'mid', 'mid-mid', 'right', 'right-mid'],
];
const NO_BORDERS = Object.fromEntries(BORDER_PARTS.map((part) => [part, '']));

export function arrange(blocks: readonly Block[], { width, height }: Size): string[] {
  const kept = blocks
    .flatMap((block) => block.ranks.map((rank) => ({ block, rank })))
    .sort((a, b) => a.rank - b.rank)
    .slice(0, height);
  return blocks.flatMap((block) => {
    const count = kept.filter((line) => line.block === block).length;
    return count === 0 ? [] : block.draw(count, width).map((line) => truncate(line, width));
  });
}

/** One line, whose pieces stand apart by a gap. */
export function line(rank: number, ...pieces: Text[]): Block {
  return { ranks: [rank], draw: () => [pieces.map((piece) => shown(piece)).join(GAP)] };
}

/** The table must have a row. */
export function table<Row>({ columns, rows, total = rows.length, rank, note, paintHead }: Table<Row>): Block {
  const lines = rows.flatMap((row, index) => {
    const own = { row, rank: rank(row, index), note: undefined };
    const below = note?.(row);
    return below === undefined ? [own] : [own, { ...own, note: below }];
  });
  return {
    ranks: [lines[0].rank, ...lines.map((one) => one.rank)],
    draw(count, width) {
      const kept = lines.slice(0, count - 1);
      const keptRows = kept.filter((one) => one.note === undefined).map(({ row }) => row);
      const heads = columns.map(({ head }) => head);
      if (keptRows.length < total)
        heads[0] += ` (${keptRows.length} of ${Number.isFinite(total) ? total : 'more'})`;
      const cellWidth = Math.max(MIN_CELL, Math.floor(width * CELL_FRACTION));
      const cells = keptRows.map((row) => columns.map(({ cell }) => shown(cell(row), cellWidth)));
      const [head, ...body] = aligned([heads, ...cells], columns, width);
      return [
        paintHead(head),
        ...kept.map((one) => (one.note === undefined ? body.shift()! : `${GAP}${shown(one.note)}`)),
      ];
    },
  };
}

/** Shows whole columns only, because a cut number would mislead. The first column always stays. */
function aligned(
  cells: readonly string[][],
  columns: readonly { isNumber?: boolean }[],
  width: number,
): string[] {
  const grid = new CliTable({
    chars: { ...NO_BORDERS, middle: GAP },
    style: { 'padding-left': 0, 'padding-right': 0, head: [], border: [] },
    colAligns: columns.map(({ isNumber }) => (isNumber ? 'right' : 'left')),
  });
  grid.push(...cells);
  const text = grid.toString();
  let end = -GAP.length;
  const tooWide = grid.options.colWidths.findIndex((columnWidth, index) => {
    end += GAP.length + columnWidth!;
    return index > 0 && end > width;
  });
  if (tooWide === -1) return text.split('\n').map((row) => row.trimEnd());
  return aligned(
    cells.map((row) => row.slice(0, tooWide)),
    columns,
    width,
  );
}

/** A pipe has an infinite width, which the library refuses. */
function truncate(text: string, width: number): string {
  return Number.isFinite(width) ? cliTruncate(text, width) : text;
}

/** Controls of the writing direction are replaced too. They would reverse the figures behind a name. */
function shown(text: Text, width = Number.POSITIVE_INFINITY): string {
  if (typeof text !== 'string') return text.paint(shown(text.text, width));
  return truncate(escapeControl(text).replace(/\p{Bidi_Control}/gu, '\ufffd'), width);
}
