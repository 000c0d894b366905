/**
 * Counts the work of one task, one piece of live text and one checkpoint under load, so that no feature makes them
 * dearer unnoticed. It measures no time.
 *
 * With FLOWBUS_COUNTS=1 it prints all counts beside their budgets, and a table that can replace `COUNTS`.
 */
import assert from 'node:assert/strict';
import { checkpoints, type Load, pieces, wholeTasks } from './cost-loads.js';
import { type Counts, type Layout, Rig } from './cost-rig.js';

/** One full batch of the archive. */
const BATCH = 512;

/** Each load has a column in `COUNTS`. */
const RIGS: { where: string; layout: Layout; loads: Record<string, Load & { title: string }> }[] = [
  {
    where: 'one node',
    layout: { nodes: 1, shards: 2 },
    loads: {
      plain: {
        title: 'a plain task',
        ...wholeTasks({ kind: 'plain', homes: [0], size: BATCH, upTo: 'archive' }),
      },
      durable: {
        title: 'a durable task with retry, labels, a tenant and checkpoints',
        ...wholeTasks({ kind: 'durable', homes: [0], size: BATCH / 2, upTo: 'archive' }),
      },
      // Agents that call only one mailbox may move to its shard.
      apart: {
        title: 'plain tasks of which half are on another shard',
        ...wholeTasks({ kind: 'plain', homes: [0, 1], size: BATCH, upTo: 'archive' }),
      },
      checkpoint: { title: 'a checkpoint', ...checkpoints(8) },
      piece: { title: 'a piece of live text, with half of the followers on another shard', ...pieces(32) },
    },
  },
  {
    where: 'three nodes',
    layout: { nodes: 3, shards: 1 },
    loads: {
      // What a copy writes for archived tasks depends on timing. So all rounds together stay under one batch.
      cluster: {
        title: 'a plain task with a copy, whose home, worker and asker are on different nodes (long)',
        ...wholeTasks({ kind: 'plain', homes: [0], size: BATCH / 4, upTo: 'result' }),
      },
    },
  },
];

/** The counts of one task, checkpoint or piece. Each agent makes two JSON calls for the payloads of a task. */
const COUNTS = `
count                      plain    durable      apart checkpoint      piece    cluster
frames                      7.02      13.02       7.04       2.00       1.02       7.02
frameBytes                  9034       9977       9036        275        135       9034
journalMessages             3.00       6.00       3.00       1.00       0.00       6.00
journalRecords              6.15      12.17       6.15       1.00       0.00       6.39
journalBytes                4755       5810       4757        314       0.00       9377
shard.jsonCalls             0.01       1.02       0.01       0.00       0.02       0.11
shard.statements            0.05       0.10       0.07       0.00       0.00       0.30
shard.allocatedBytes       48085      79582      57963       8423       1601     131000
thread.jsonCalls            0.00       0.01       0.01       0.00       0.00       0.00
thread.statements           1.03       4.06       1.05       0.00       0.00       0.00
thread.allocatedBytes       2914       4731       3012      15.50       4.01      65.64
worker.jsonCalls            2.00       5.00       2.00       1.00       0.02       2.00
worker.allocatedBytes      20319      69535      20487      12290       1080      20717
asker.jsonCalls             2.00       3.00       2.00       0.00       0.00       2.00
asker.allocatedBytes       23694      28036      24360       6.24       2260      24011
`;

/** For a whole round. A tenth of a count near zero is less than what one check of a shard, or one collection, adds. */
const LEAST_MARGIN = { calls: 25, allocatedBytes: 300_000 };
/**
 * Chance adds work, such as a sweep of the archive. It also hides allocations, since the counter misses memory that is
 * freed outside a collection. So a round with a fault is repeated, and each count must be right in one of the rounds.
 */
const MOST_ROUNDS = 3;
const IS_PRINTING = Boolean(process.env.FLOWBUS_COUNTS);

const [[, ...COLUMNS], ...LINES] = COUNTS.trim()
  .split('\n')
  .map((line) => line.trim().split(/ +/));
const LOADS: Record<string, Load> = Object.assign({}, ...RIGS.map(({ loads }) => loads));
const NAMES = LINES.map(([name]) => name as keyof Counts);

/** Zero for a load that has no column yet. */
function entered(load: string, name: keyof Counts): number {
  return Number(LINES[NAMES.indexOf(name)].slice(1)[COLUMNS.indexOf(load)] ?? 0);
}

function leastMarginOf(load: string, name: keyof Counts): number {
  return LEAST_MARGIN[name.endsWith('allocatedBytes') ? 'allocatedBytes' : 'calls'] / LOADS[load].size;
}

function budgetOf(load: string, name: keyof Counts): number {
  const count = entered(load, name);
  return count + Math.max(count / 10, leastMarginOf(load, name));
}

/** Empty if the count is fine. A counter that has lost its hook counts too little, or nothing. */
function faultOf(load: string, name: keyof Counts, count: number): string {
  if (count > budgetOf(load, name)) return 'over budget';
  return count >= entered(load, name) / 2 - leastMarginOf(load, name)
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
    column === 0 ? textOf(cell).padEnd(21) : ` ${textOf(cell).padStart(10)}`;
  return lines.map((cells) => cells.map(padded).join('').trimEnd()).join('\n');
}

describe('The work under load', function () {
  this.timeout(120_000);
  /** By load: the sums of its rounds. */
  const measured = new Map<string, Partial<Counts>[]>();
  const countsOf = (load: string, name: keyof Counts): number[] =>
    measured.get(load)?.map((sums) => (sums[name] ?? 0) / LOADS[load].size) ?? [entered(load, name)];

  after(() => {
    if (!IS_PRINTING) return;
    const loads = Object.keys(LOADS);
    const lines = NAMES.map((name) => [name, ...loads.map((load) => medianOf(countsOf(load, name)))]);
    console.log(`\n${tableOf([['count', ...loads], ...lines])}`);
  });

  async function checkBudgets(rig: Rig, load: string): Promise<void> {
    const countRound = await LOADS[load].prepare(rig);
    const rounds = [await countRound()];
    measured.set(load, rounds);
    const best = (name: keyof Counts): number => {
      const counts = countsOf(load, name);
      return counts.find((count) => faultOf(load, name, count) === '') ?? medianOf(counts);
    };
    const hasFault = (): boolean => NAMES.some((name) => faultOf(load, name, best(name)) !== '');
    while (rounds.length < MOST_ROUNDS && (IS_PRINTING || hasFault())) rounds.push(await countRound());

    const faults = NAMES.map((name) => faultOf(load, name, best(name)));
    const report = tableOf([
      [load, 'counted', 'entered', 'budget'],
      ...NAMES.map((name, i) => [name, best(name), entered(load, name), budgetOf(load, name), faults[i]]),
    ]);
    assert.ok(faults.join('') === '', `FLOWBUS_COUNTS=1 prints a new table for this file.\n${report}\n`);
    if (IS_PRINTING) console.log(`\n${report}`);
  }

  for (const { where, layout, loads } of RIGS)
    describe(`on ${where}`, () => {
      let rig: Rig;
      before(() => {
        rig = new Rig(layout);
        return rig.start();
      });
      after(() => rig.stop());

      for (const [load, { title }] of Object.entries(loads))
        it(`stays within its budgets for ${title}`, () => checkBudgets(rig, load));
    });
});
