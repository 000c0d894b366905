/** The work that agents do, each kind beside its peer, in one table. */
import { Option } from 'commander';
import { installedBuses, runBeside, type Task } from '../beside.js';
import type { BusName } from '../buses/bus.js';
import { integer, names, runsFlag } from '../flags.js';
import { aligned, CPU_HEADS, cpuCell, formatSize, formatValue } from '../report.js';
import type { CommonOptions, Figure, FigureShape, Result, Run, Scenario } from '../scenario.js';
import { onStage, type Stage, withData } from '../stage.js';
import { PIECES_PER_SECOND, runStreams } from '../streams.js';
import { runPace } from './latency.js';
import { runRequests } from './request.js';
import { BURST, runLoad } from './throughput.js';

interface AgentsOptions extends CommonOptions {
  rows: readonly string[];
  streams: number;
}

const PEERS = {
  'nats-go': 'NATS, Go client',
  nats: 'NATS, nats.js',
  'flowbus-live': 'live messages on flowbus',
} as const satisfies Partial<Record<BusName, string>>;

/** One measurement. The table has a line for each of its `shown` figures. */
interface Work {
  /** Its name for `--rows`. */
  row: string;
  name: string;
  peer: keyof typeof PEERS;
  /** Seconds. With 0 the work measures a cold start, and `--warmup` does not apply. */
  warmup: number;
  shown: readonly FigureShape[];
  /** Further figures. The table shows only the CPU time among them. */
  more: readonly FigureShape[];
  /** Gives the servers a data directory. */
  stores?: boolean;
  run(stage: Stage, options: CommonOptions, index: number): Promise<Run>;
}

const KIB = 1024;
const SECONDS = 2;
/** Messages per second. */
const RATE = 10_000;

const rate = (name: string): FigureShape => ({ name, unit: 'per second' });
const time = (name: string): FigureShape => ({ name, unit: 'us' });
const CPU: FigureShape = { name: 'cpuPerDelivery', unit: 'ns' };

function oneToOne(payload: number, json: boolean): Pick<Work, 'shown' | 'more' | 'run'> {
  const load = { publishers: 1, subscribers: 1, payload, burst: BURST, topics: 1, json };
  return {
    shown: [rate('delivered')],
    more: [CPU],
    run: (stage, options, index) => runLoad(stage, load, options, index),
  };
}

function bytes(payload: number): Work {
  const name = `${formatSize(payload)} of bytes`;
  return { row: `bytes-${payload / KIB}k`, name, peer: 'nats-go', warmup: 2, ...oneToOne(payload, false) };
}

function json(payload: number): Work[] {
  const both = { row: `json-${payload / KIB}k`, peer: 'nats', warmup: 2 } as const;
  return [
    { ...both, name: `${formatSize(payload)} of JSON`, ...oneToOne(payload, true) },
    {
      ...both,
      name: `request with ${formatSize(payload)} of JSON`,
      shown: [time('p50')],
      more: [time('p99'), time('cpuPerRequest')],
      run: (stage, options, index) =>
        runRequests(stage, { outstanding: 1, payload, json: true }, options, index),
    },
  ];
}

function worksOf(streams: number): Work[] {
  return [
    ...[KIB, 4 * KIB, 16 * KIB].map(bytes),
    ...[2 * KIB, 16 * KIB].flatMap(json),
    { row: 'cold', name: '64 B from a cold start', peer: 'nats-go', warmup: 0, ...oneToOne(64, false) },
    {
      row: 'latency',
      name: `64 B at ${RATE}/s`,
      peer: 'nats',
      warmup: 5,
      shown: [time('p50'), time('p99')],
      more: [time('latenessP99'), CPU],
      run: (stage, options, index) => runPace(stage, { rate: RATE, payload: 64, load: 0 }, options, index),
    },
    {
      row: 'streams',
      name: `delay of text, ${streams} tasks at ${PIECES_PER_SECOND} pieces/s`,
      peer: 'flowbus-live',
      warmup: 3,
      shown: [time('p95')],
      more: [time('p50'), time('p99'), time('latenessP99'), CPU],
      stores: true,
      run: (stage, options) => runStreams(stage, streams, options),
    },
  ];
}

function taskOf(work: Work, given: CommonOptions): Task {
  const warmup = work.warmup === 0 ? 0 : (given.warmup ?? work.warmup);
  const options = { ...given, warmup, seconds: given.seconds ?? SECONDS };
  return {
    name: work.name,
    conditions: { 'warm-up s': warmup, 'measured s': options.seconds },
    figures: [...work.shown, ...work.more],
    compared: work.shown.map(({ name, unit }) => ({ name, better: unit === 'per second' ? 'more' : 'less' })),
    without: [],
    run(setup, index) {
      const run = (data: string | null): Promise<Run> =>
        onStage({ ...setup, data }, (stage) => work.run(stage, options, index));
      return work.stores === true ? withData(run) : run(null);
    },
  };
}

function ratioCell({ median, min, max }: Figure): string {
  if (median === null) return 'unknown';
  const text = (ratio: number): string => (ratio < 0.1 ? ratio.toPrecision(2) : ratio.toFixed(2));
  return `${text(median)} (${text(min!)}–${text(max!)})`;
}

function rowsOf({ name, peer, shown }: Work, results: readonly Result[]): string[][] {
  const [ours, theirs, ratios] = results.filter((one) => one.case.split(': ')[0] === name);
  if (ours === undefined) return [];
  // Each result begins with the shown figures.
  return shown.map(({ name: figure, unit }, at) => [
    `${name}: ${unit === 'per second' ? 'rate' : figure.toUpperCase()}`,
    PEERS[peer],
    formatValue(ours.figures[at].median, unit),
    ...(theirs === undefined
      ? ['', '']
      : [formatValue(theirs.figures[at].median, unit), ratioCell(ratios.figures[at])]),
    ...[ours, theirs].map(cpuCell),
  ]);
}

function remarksOn({ bus, case: name, account, notes }: Result): string[] {
  const { expected, lost, repeated } = account;
  const loss = `${name} on ${bus}: ${lost} of ${expected} messages lost, ${repeated} repeated`;
  return lost + repeated === 0 ? notes : [loss, ...notes];
}

const ROWS = [...new Set(worksOf(0).map(({ row }) => row))];

export const agents: Scenario = {
  name: 'agents',
  summary: 'the work of agents in one table: large payloads, JSON, latency and streamed text, beside NATS',
  byDefault: true,
  flags: [
    new Option('--rows <list>', `rows to measure: ${ROWS.join(', ')}`)
      .argParser(names(ROWS))
      .default(ROWS, 'all'),
    new Option('--streams <n>', 'tasks that write text at once').argParser(integer(1, 10_000)).default(1000),
    runsFlag().default(3),
  ],
  async run(options: AgentsOptions, log) {
    const works = worksOf(options.streams).filter(({ row }) => options.rows.includes(row));
    const buses = new Set<BusName>(['flowbus', ...works.map(({ peer }) => peer)]);
    const missing: string[] = [];
    const [own, ...others] = await installedBuses([...buses], options, (text) => missing.push(text));
    const results: Result[] = [];
    for (const work of works) {
      const peers = others.filter(({ setup }) => setup.bus === work.peer);
      const measured = await runBeside('agents', taskOf(work, options), [own, ...peers], options.runs, log);
      if (peers.length === 0) measured[0].notes.push(...missing);
      results.push(...measured);
    }
    return results;
  },
  table(results, { streams, runs }: AgentsOptions) {
    const head = ['work', 'peer', 'flowbus', 'the peer', 'ratio (lowest–highest)', ...CPU_HEADS];
    const lines = [
      `runs: ${runs} · above 1, flowbus is ahead`,
      ...aligned([head, ...worksOf(streams).flatMap((work) => rowsOf(work, results))], 2),
      ...[...new Set(results.flatMap(remarksOn))].map((remark) => `note: ${remark}`),
    ];
    return ['agents', ...lines.map((line) => `  ${line}`.trimEnd())];
  },
};
