/** Measures the longest pause, and the fraction of calls that succeed, when a fault hits one of three nodes. */
import { Option } from 'commander';
import { type BesideOptions, installedBuses } from '../beside.js';
import { DISK_FAULTS, FAULTS, type Fault } from '../failover/cluster.js';
import { canMount } from '../failover/disks.js';
import { integer, names, natsServersFlag, runsFlag } from '../flags.js';
import { aligned, formatValue } from '../report.js';
import { Role } from '../role.js';
import type { FailoverOperations } from '../roles/failover.js';
import {
  type FigureShape,
  type Result,
  type Run,
  resultOf,
  type Scenario,
  ScenarioRefused,
} from '../scenario.js';
import { credentialsOf, withData } from '../stage.js';

const SECONDS = 15;
const WARMUP = 2;
/** How long a run may take besides its measured time (ms). */
const TIMEOUT = 600_000;

interface FailoverOptions extends BesideOptions {
  faults: readonly Fault[];
  rate: number;
}

const FIGURES: readonly FigureShape[] = [
  { name: 'calls', unit: 'count' },
  { name: 'failed', unit: 'count' },
  { name: 'succeeded', unit: 'percent' },
  { name: 'pauseElsewhere', unit: 'ms' },
  { name: 'pauseThere', unit: 'ms' },
  { name: 'slowest', unit: 'ms' },
  { name: 'cpuPerCall', unit: 'us' },
];

/** Counts are sums over the runs, so that no median hides a failure. */
function rowOf({ case: name, bus, conditions, figures }: Result): string[] {
  const [calls, failed] = figures.map(({ runs }) => runs.reduce((sum: number, count) => sum + count!, 0));
  const fraction = formatValue(Math.floor((10_000 * (calls - failed)) / calls) / 100, 'percent');
  const times = figures
    .filter(({ unit }) => unit === 'ms')
    .map(({ median }) => (median === null ? 'no end' : `${(median / 1000).toFixed(2)} s`));
  const cpu = formatValue(figures.at(-1)!.median, 'us');
  return [name, `${bus} ${conditions.version}`, String(calls), String(failed), fraction, ...times, cpu];
}

export const failover: Scenario = {
  name: 'failover',
  summary: 'the longest pause and the fraction of calls that succeed when a node fails, beside JetStream',
  byDefault: false,
  flags: [
    runsFlag().default(1),
    new Option('--faults <list>', 'the faults to measure')
      .argParser(names(FAULTS))
      .default(FAULTS, FAULTS.join()),
    new Option('--rate <n>', 'total publishes per second').argParser(integer(30, 10_000)).default(200),
    natsServersFlag(),
  ],
  async run(options: FailoverOptions, log) {
    if (process.platform !== 'linux') throw new ScenarioRefused('failover needs the /proc of Linux.');
    const entrants = await installedBuses(['flowbus', 'jetstream'], options, log);
    const load = {
      rate: options.rate,
      warmup: options.warmup ?? WARMUP,
      seconds: options.seconds ?? SECONDS,
    };
    const limit = (load.warmup + load.seconds) * 1000 + TIMEOUT;
    const results: Result[] = [];
    const faults = options.faults.filter((fault) => fault !== 'full-disk' || canMount());
    if (faults.length < options.faults.length)
      log('failover full-disk: skipped, because mounting a disk needs root');
    for (const fault of faults)
      for (const { setup, version, label } of entrants) {
        if (setup.bus !== 'flowbus' && DISK_FAULTS.some((one) => one === fault)) continue;
        const runs: Record<string, Run>[] = [];
        while (runs.length < options.runs) {
          log(`failover ${fault}: ${label}, run ${runs.length + 1} of ${options.runs}`);
          await withData(async (folder) => {
            const plan = { setup, credentials: await credentialsOf(setup.bus, folder), fault, ...load };
            const role = await Role.start<FailoverOperations>('failover');
            runs.push(await role.ask('measure', plan, limit).finally(() => role.end()));
          });
        }
        const conditions = { version, 'publishes per s': load.rate, 'measured s': load.seconds };
        const what = { bus: setup.bus, scenario: 'failover', conditions, figures: FIGURES };
        for (const kind of Object.keys(runs[0]))
          results.push(
            resultOf(
              { ...what, case: `${fault}, ${kind}` },
              runs.map((run) => run[kind]),
            ),
          );
      }
    return results;
  },
  table(results, { runs }) {
    const head = ['', '', 'calls', 'failed', 'succeeded', 'pause elsewhere', 'pause there', 'slowest call'];
    const lines = [
      ...aligned([[...head, 'CPU per call'], ...results.map(rowOf)], 2),
      'A pause is the longest time without a success, for the client of the node that is hit (there) or of another.',
      ...results.flatMap(({ case: name, bus, notes }) =>
        notes.map((note) => `note: ${name}, ${bus}: ${note}`),
      ),
    ];
    return [
      `failover of the home or leader, of three nodes · runs: ${runs}`,
      ...lines.map((line) => `  ${line}`),
    ];
  },
};
