/** Measures shared state by the paired method, beside NATS's key-value store, which flushes as often as flowbus. */
import { mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import { Option } from 'commander';
import { type BesideOptions, comparedBy, installedBuses, type PairedTask, runBeside } from '../beside.js';
import type { Fsync } from '../buses/bus.js';
import { names, natsServersFlag, runsFlag } from '../flags.js';
import { alternate, roundsIn } from '../paired.js';
import type { SharerOperations, Sharing } from '../roles/sharer.js';
import type { CommonOptions, FigureShape, Result, Scenario } from '../scenario.js';
import { onStages, type Stage, withData } from '../stage.js';
import { contestantOf, runOf } from './tasks.js';

/** Seconds in which a contestant runs. */
const SECONDS = 3;
const WARMUP = 5;
/** How long the last writes may take after the run (ms). */
const TIMEOUT = 60_000;
const AGENTS = 30;
/** The releases of nats-server without `sync_interval: always`. */
const NEVER_FLUSHES = /^2\.\d\./;

const ROWS = {
  counter: { name: `${AGENTS} agents add to one counter`, keys: 0, outstanding: 1, payload: 0 },
  keys: { name: `${AGENTS} agents write to different keys`, keys: 10_000, outstanding: 8, payload: 100 },
} as const;
type RowName = keyof typeof ROWS;
const ROW_NAMES = Object.keys(ROWS) as RowName[];
const FSYNCS: readonly Fsync[] = ['always', 'interval'];

const FIGURES: FigureShape[] = [
  { name: 'writes', unit: 'per second' },
  { name: 'cpuPerWrite', unit: 'us' },
  { name: 'allCpuPerWrite', unit: 'us' },
];

interface StateOptions extends BesideOptions {
  rows: readonly RowName[];
  fsync: readonly Fsync[];
}

async function sharersOn(stage: Stage, sharing: Sharing) {
  const role = await stage.role<SharerOperations>('sharer');
  await role.ask('connect', { bus: stage.bus, url: stage.urls[0], count: AGENTS });
  return contestantOf(stage, {
    begin: () => role.ask('begin', sharing),
    take: () => role.ask('take', null),
    finish: () => role.ask('finish', sharing, TIMEOUT),
  });
}

function caseOf(row: RowName, fsync: Fsync, { seconds, warmup }: CommonOptions): PairedTask {
  const { name, ...sharing } = ROWS[row];
  const [measured, warm] = [seconds ?? SECONDS, warmup ?? WARMUP];
  return {
    name: `${name}, ${fsync === 'always' ? 'a' : 'no'} flush before each ack`,
    conditions: { 'in flight': AGENTS * sharing.outstanding, 'warm-up s': warm, 'measured s': measured },
    figures: FIGURES,
    compared: FIGURES.map(comparedBy),
    without: [],
    runPaired: (setups) =>
      withData((folder) => {
        const storing = setups.map((setup) => ({
          ...setup,
          fsync,
          syncsAlways: fsync === 'always',
          data: mkdtempSync(join(folder, setup.bus)),
        }));
        return onStages(storing, async (stages) => {
          const all = [];
          for (const stage of stages) all.push(await sharersOn(stage, sharing));
          const bursts = await alternate(all, roundsIn(warm) + roundsIn(measured));
          await Promise.all(all.map((sharers) => sharers.finish()));
          return bursts.map((own) => {
            const { values, ...run } = runOf(own, warm);
            const { tasks: writes, cpuPerTask: cpuPerWrite, allCpuPerTask: allCpuPerWrite } = values;
            return { ...run, values: { writes, cpuPerWrite, allCpuPerWrite } };
          });
        });
      }),
  };
}

export const state: Scenario = {
  name: 'state',
  summary: "shared state beside NATS's key-value store: one counter, and different keys",
  byDefault: true,
  flags: [
    new Option('--rows <list>', `the work: ${ROW_NAMES.join(', ')}`)
      .argParser(names(ROW_NAMES))
      .default(ROW_NAMES, 'all'),
    new Option('--fsync <list>', `when both servers flush: ${FSYNCS.join(', ')}`)
      .argParser(names(FSYNCS))
      .default(FSYNCS, 'both'),
    natsServersFlag(),
    runsFlag().default(3),
  ],
  async run(options: StateOptions, log) {
    const missing: string[] = [];
    const entrants = await installedBuses(['flowbus', 'jetstream'], options, (text) => missing.push(text));
    const flushing = entrants.filter(
      ({ setup, version }) => setup.bus === 'flowbus' || !NEVER_FLUSHES.test(version),
    );
    if (flushing.length < entrants.length)
      missing.push(
        'nats-server flushes before an ack only from 2.10 on. Name a later one with --nats-servers.',
      );
    const results: Result[] = [];
    for (const row of options.rows)
      for (const fsync of options.fsync) {
        const equals = fsync === 'always' ? flushing : entrants;
        results.push(...(await runBeside('state', caseOf(row, fsync, options), equals, options.runs, log)));
      }
    results[0].notes.push(...missing);
    return results;
  },
};
