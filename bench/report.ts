/** Formats results as a table, and defines the JSON report. */
import type { Machine } from './machine.js';
import type { PairedRatio } from './paired.js';
import type { Figure, Result, Unit } from './scenario.js';

/** The exit codes of the bench. `bench/README.md` explains them. */
export const Exit = { ok: 0, failed: 1, usage: 2, slower: 3, interrupted: 130 } as const;

/** Increase it when the shape of the JSON changes. */
export const REPORT_VERSION = 3;

export interface Report {
  version: typeof REPORT_VERSION;
  machine: Machine;
  results: Result[];
  /** Scenarios that could not be run, and why. */
  refused: string[];
  /** Totals over the results of flowbus. Losses of other buses do not count. */
  lost: number;
  repeated: number;
}

export function makeReport(machine: Machine, results: Result[], refused: string[]): Report {
  const own = results.filter(({ bus }) => bus === 'flowbus' || bus === 'flowbus-live');
  return {
    version: REPORT_VERSION,
    machine,
    results,
    refused,
    lost: own.reduce((sum, { account }) => sum + account.lost, 0),
    repeated: own.reduce((sum, { account }) => sum + account.repeated, 0),
  };
}

/** True if messages were lost or repeated, or a scenario could not run. */
export function isFailure({ lost, repeated, refused }: Report): boolean {
  return lost + repeated + refused.length > 0;
}

/** The label of each figure in tables and charts. */
const LABELS: Readonly<Record<string, string>> = {
  delivered: 'delivered messages',
  published: 'published messages',
  cpuPerDelivery: 'broker CPU per delivery',
  cpuNear: "of which: the publisher's node",
  cpuFar: "of which: the subscriber's node",
  batch: 'frames per batch from agents',
  acrossShards: 'subscribers on another shard',
  shards: 'shard processes at the end',
  cpuMultiple: "broker CPU, as a multiple of the other's",
  timeMultiple: "P50, as a multiple of the other's",
  answeredInTime: 'answered within 1 s',
  answeredLate: 'answered later',
  unanswered: 'never answered',
  asked: 'requests',
  kills: 'shards killed',
  pauseElsewhere: 'longest pause of a client of another node',
  pauseThere: 'longest pause of the client of the node that is hit',
  slowest: 'slowest call',
  p50: 'latency P50',
  p95: 'latency P95',
  p99: 'latency P99',
  p999: 'latency P99.9',
  longTurns: 'cycles of more than 10 ms',
  max: 'latency max',
  jitter: 'jitter (mean change from one to the next)',
  requests: 'answers',
  cpuPerRequest: 'broker CPU per request',
  tasks: 'finished tasks',
  coldTasks: 'finished tasks in the first 3 s',
  cpuPerCall: 'CPU of all servers per call',
  time: 'time per call',
  cpuPerRecovered: 'broker CPU of the start, per message',
  cpuPerWrite: 'broker CPU per write',
  allCpuPerWrite: 'CPU per write, with the clients',
  cpuPerTask: 'broker CPU per task',
  allCpuPerTask: 'CPU of all processes per task',
  latenessP50: 'of which: sent late, P50',
  latenessP99: 'of which: sent late, P99',
  memoryEach: 'broker memory per agent',
  memoryBefore: 'broker memory without agents',
  connects: 'connects',
  cpuPerConnect: 'broker CPU per connect',
  broadcast: 'one message to all',
  broadcastRate: 'delivery rate of that message',
  heartbeat: 'heartbeats of all agents at once, last answer',
  heartbeatP50: 'heartbeat answers, P50',
  heartbeatP99: 'heartbeat answers, P99',
  cpuPerHeartbeat: 'broker CPU per heartbeat',
  silentCores: 'broker CPU while all agents are silent',
  heartbeatCores: 'broker CPU with a heartbeat per agent every 15 s',
  background: 'background delivered meanwhile',
  backgroundShed: 'background shed, reported as gaps',
  holds: 'times a publisher was held back',
  memory: 'broker memory',
  memoryStart: 'broker memory at the start',
  memoryMiddle: 'broker memory in the middle',
  memoryEnd: 'broker memory at the end',
  memoryGrowth: 'growth of broker memory',
  p99First: 'latency P99, first third',
  p99Last: 'latency P99, last third',
  cpu: 'broker CPU',
  missing: 'messages missing after a second',
  visitP50: 'visit of an agent, P50',
  visitP99: 'visit of an agent, P99',
  stored: 'stored messages',
  storedP50: 'until the publisher has its ack, P50',
  storedP95: 'until the publisher has its ack, P95',
  storedP99: 'until the publisher has its ack, P99',
  consumed: 'consumed messages',
  cpuPerPublish: 'broker CPU per publish',
  cpuPerConsume: 'broker CPU per message consumed',
  start: 'start of the broker',
  startEmpty: 'start of the broker with nothing stored',
  memoryFull: 'broker memory after recovery',
  deliveredWithout: 'without mailboxes',
  withMailboxes: 'with mailboxes, against without',
  join: 'all agree after a cold join',
  settle: 'all agree after the last change',
  dead: 'all know of a death',
  back: 'all agree after the node returns',
  heal: 'all agree after a partition heals',
  quiet: 'sent by a node per second, quiet',
  busy: 'sent by a node per second, while records change',
  cut: 'sent by a node in a partition of 15 s',
  memoryOfNode: 'memory of a node',
  memoryHome: 'private memory of the home',
  memoryCopy: 'private memory of the copy',
  memoryStandby: 'private memory of the standby',
  memoryNewHome: 'private memory of the new home, after the kill',
  memoryPeak: 'private memory of any node, at most',
  pause: 'from the kill to the ack of a new task',
  wakeAfterPause: 'from then until a sleep goes on that has ended meanwhile',
};

export function labelOf(figure: string): string {
  return LABELS[figure] ?? figure;
}

/** At least three significant digits, without an exponent. */
function digits(value: number): string {
  const size = Math.abs(value);
  return value.toFixed(size >= 100 || value === 0 ? 0 : size >= 10 ? 1 : 2);
}

function perSecond(value: number): string {
  if (value >= 1e6) return `${digits(value / 1e6)} M/s`;
  return value >= 1e4 ? `${digits(value / 1e3)} k/s` : `${digits(value)} /s`;
}

function bytes(value: number): string {
  if (Math.abs(value) >= 1024 * 1024) return `${digits(value / (1024 * 1024))} MiB`;
  if (Math.abs(value) < 1024) return `${digits(value)} B`;
  return `${digits(value / 1024)} KiB`;
}

/** The exact size of a payload. */
export function formatSize(size: number): string {
  return size % 1024 === 0 ? `${size / 1024} KiB` : `${size} B`;
}

export function formatValue(value: number | null, unit: Unit): string {
  if (value === null) return 'unknown';
  switch (unit) {
    case 'count':
      return Number.isInteger(value) ? String(value) : digits(value);
    case 'ratio':
      return `${digits(value)} ×`;
    case 'percent':
      return `${value.toFixed(2)} %`;
    case 'per second':
      return perSecond(value);
    case 'ns':
      return `${digits(value)} ns`;
    case 'us':
      return `${digits(value)} µs`;
    case 'ms':
      return `${digits(value)} ms`;
    case 'bytes':
      return bytes(value);
    case 'bytes per minute':
      return `${bytes(value)}/min`;
    case 'cores':
      return `${digits(value)} cores`;
  }
}

/** The heads of two cells of `cpuCell`. */
export const CPU_HEADS = ['CPU of flowbus', 'CPU of the peer'];

/** The servers' CPU time for one unit of the work. Empty if the peer is not installed. */
export function cpuCell(result: Result | undefined): string {
  const figure = result?.figures.find(({ name }) => name.startsWith('cpuPer'));
  return figure === undefined ? '' : formatValue(figure.median, figure.unit);
}

/** The ratio, and the two ends of its interval. */
export function pairedCells(paired: PairedRatio | null): string[] {
  return [paired?.ratio, paired?.low, paired?.high].map((value) => formatValue(value ?? null, 'ratio'));
}

function rowOf({ name, unit, median, min, max, paired }: Figure): string[] {
  if (paired !== undefined) return [labelOf(name), ...pairedCells(paired)];
  return [labelOf(name), ...[median, min, max].map((value) => formatValue(value, unit))];
}

/** Aligns the first `labels` columns to the left, and the numbers to the right. */
export function aligned(rows: readonly string[][], labels = 1): string[] {
  const widths = rows[0].map((_, column) => Math.max(...rows.map((row) => row[column].length)));
  return rows.map((row) =>
    row
      .map((cell, column) => (column < labels ? cell.padEnd(widths[column]) : cell.padStart(widths[column])))
      .join('   '),
  );
}

export function machineLines(machine: Machine): string[] {
  const { cpu, cores, memoryBytes, system, node, date, commit, changed } = machine;
  const state = commit === null ? 'unknown' : `${commit}${changed ? ' with changes' : ''}`;
  return [
    `${cpu} · ${cores} ${cores === 1 ? 'core' : 'cores'} · ${bytes(memoryBytes)} · ${system}`,
    `Node ${node} · ${date} · commit ${state}`,
  ];
}

export function resultLines(result: Result): string[] {
  const { account } = result;
  const conditions = Object.entries(result.conditions).map(([name, value]) => `${name}: ${value}`);
  const runs = result.figures[0]?.runs.length ?? 0;
  const head =
    result.figures[0]?.paired === undefined ? ['median', 'min', 'max'] : ['ratio', '95 % from', 'to'];
  return [
    `${result.scenario} ${result.case}${result.bus === 'flowbus' ? '' : ` · ${result.bus}`}`.trim(),
    `  ${[...conditions, `runs: ${runs}`].join(' · ')}`,
    ...aligned([['', ...head], ...result.figures.map(rowOf)]).map((line) => `  ${line}`),
    ...(account.expected === 0
      ? []
      : [
          `  messages lost: ${account.lost} of ${account.expected}${account.repeated > 0 ? `, repeated: ${account.repeated}` : ''}`,
        ]),
    ...result.notes.map((note) => `  note: ${note}`),
  ];
}
