/** Draws the waterfall of a run with characters. */
import { showDuration } from '../../lib/telemetry/format.js';
import { type RunRow, type Span, timesOf, titleOf, type Waterfall } from '../../lib/telemetry/run.js';

const WIDTH = 30;
const MARKS: Readonly<Record<Span['phase'], string>> = {
  waiting: '·',
  working: '█',
  model: '▒',
  asking: '?',
  failed: 'x',
};

function barOf({ spans }: RunRow, { from, to }: Waterfall): string {
  const cells = Array<string>(WIDTH).fill(' ');
  const cellOf = (at: number): number =>
    Math.max(0, Math.min(WIDTH - 1, Math.floor((WIDTH * (at - from)) / (to - from))));
  for (const span of spans) cells.fill(MARKS[span.phase], cellOf(span.from), cellOf(span.to) + 1);
  return cells.join('');
}

/** The cells of a table. It is empty if the task has nothing below it. */
export function treeOf(waterfall: Waterfall): string[][] {
  const { rows, from, to } = waterfall;
  if (rows.length === 1) return [];
  return [
    ['', 'STATE', 'WAITED', 'WORKED', `0${showDuration(to - from).padStart(WIDTH - 1)}`, ''],
    ...rows.map((row) => [
      `${'  '.repeat(row.depth)}${titleOf(row)}${row.shown === 0 ? ' +' : ''}`,
      row.kind === 'task' ? (row.record?.state ?? '-') : '',
      ...timesOf(row),
      barOf(row, waterfall),
      [row.isSlow && 'slowest', row.differs && 'the replay differs here', row.note]
        .filter(Boolean)
        .join(', '),
    ]),
  ];
}
