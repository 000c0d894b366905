/**
 * Counts the work of one task under load, from the ask until it is in the archive, so that no feature makes tasks
 * dearer unnoticed. It measures no time.
 *
 * With FLOWBUS_COUNTS=1 it prints all counts beside their budgets, and a table that can replace `COUNTS`.
 */
import assert from 'node:assert/strict';
import { type Counts, type Load, Rig } from './cost-rig.js';

/** Each load has a column in `COUNTS`. */
const LOADS: Record<string, Load & { title: string }> = {
  plain: { title: 'a plain task', kind: 'plain', homes: [0] },
  durable: {
    title: 'a durable task with retry, labels, a tenant and checkpoints',
    kind: 'durable',
    homes: [0],
  },
  // Agents that call only one mailbox may move to its shard.
  apart: { title: 'plain tasks of which half are on another shard', kind: 'plain', homes: [0, 1] },
};

/** The counts of one task, on Node 20. Later versions allocate less. Each agent makes two JSON calls for the payloads. */
const COUNTS = `
count                     plain   durable     apart
frames                     7.03     15.04      7.05
frameBytes                 9111     10727      9113
journalMessages            2.01      6.00      2.02
journalRecords             4.21     12.24      4.29
journalBytes               4545      5847      4552
shard.jsonCalls            0.01      1.02      0.01
shard.statements           0.05      0.05      0.07
shard.allocatedBytes      51412    105304     66183
thread.jsonCalls           0.00      0.00      0.01
thread.statements          0.05      0.14      0.07
thread.allocatedBytes      2914      4671      2970
worker.jsonCalls           2.00      8.00      2.00
worker.allocatedBytes     27443    134052     31326
asker.jsonCalls            2.00      3.00      2.00
asker.allocatedBytes      30022     33706     30391
`;

/** A tenth of a count near zero is less than what one check of a shard, or one collection, adds to a round. */
const LEAST_MARGIN = { calls: 0.05, allocatedBytes: 600 };
/** Chance only adds work, such as a sweep of the archive. So a round over budget is repeated, and the best one decides. */
const MOST_ROUNDS = 3;
const IS_PRINTING = Boolean(process.env.FLOWBUS_COUNTS);

const [[, ...COLUMNS], ...LINES] = COUNTS.trim()
  .split('\n')
  .map((line) => line.trim().split(/ +/));
const NAMES = LINES.map(([name]) => name as keyof Counts);

/** Zero for a load that has no column yet. */
function entered(load: string, name: keyof Counts): number {
  return Number(LINES[NAMES.indexOf(name)].slice(1)[COLUMNS.indexOf(load)] ?? 0);
}

function budgetOf(load: string, name: keyof Counts): number {
  const count = entered(load, name);
  return (
    count + Math.max(count / 10, LEAST_MARGIN[name.endsWith('allocatedBytes') ? 'allocatedBytes' : 'calls'])
  );
}

/** Empty if the count is fine. A counter that has lost its hook counts too little, or nothing. */
function faultOf(load: string, name: keyof Counts, count: number): string {
  if (count > budgetOf(load, name)) return 'over budget';
  return count >= entered(load, name) / 2 - LEAST_MARGIN.calls
    ? ''
    : 'under half: repair the counter, or enter the gain';
}

/** The least of the rounds may have been lucky, and would make a budget too tight. */
function medianOf(counts: number[]): number {
  return counts.toSorted((a, b) => a - b)[counts.length >> 1];
}

function tableOf(lines: (string | number)[][]): string {
  const textOf = (cell: string | number): string =>
    typeof cell === 'string' ? cell : cell.toFixed(cell < 100 ? 2 : 0);
  const padded = (cell: string | number, column: number): string =>
    column === 0 ? textOf(cell).padEnd(21) : ` ${textOf(cell).padStart(9)}`;
  return lines.map((cells) => cells.map(padded).join('').trimEnd()).join('\n');
}

describe('The work of a task under load', function () {
  this.timeout(120_000);
  const rig = new Rig();
  const measured = new Map<string, Counts[]>();

  before(() => rig.start());
  after(async () => {
    await rig.stop();
    if (!IS_PRINTING) return;
    const loads = Object.keys(LOADS);
    const lineOf = (name: keyof Counts): number[] =>
      loads.map((load) => medianOf(measured.get(load)?.map((round) => round[name]) ?? [entered(load, name)]));
    console.log(`\n${tableOf([['count', ...loads], ...NAMES.map((name) => [name, ...lineOf(name)])])}`);
  });

  for (const [load, { title, ...shape }] of Object.entries(LOADS))
    it(`stays within its budgets for ${title}`, async () => {
      const countRound = await rig.prepare(shape);
      const rounds = [await countRound()];
      const least = (name: keyof Counts): number => Math.min(...rounds.map((round) => round[name]));
      const isOver = (): boolean => NAMES.some((name) => least(name) > budgetOf(load, name));
      while (rounds.length < MOST_ROUNDS && (IS_PRINTING || isOver())) rounds.push(await countRound());
      measured.set(load, rounds);

      const faults = NAMES.map((name) => faultOf(load, name, least(name)));
      const report = tableOf([
        [load, 'counted', 'entered', 'budget'],
        ...NAMES.map((name, i) => [name, least(name), entered(load, name), budgetOf(load, name), faults[i]]),
      ]);
      assert.ok(faults.join('') === '', `FLOWBUS_COUNTS=1 prints a new table for this file.\n${report}\n`);
      if (IS_PRINTING) console.log(`\n${report}`);
    });
});
