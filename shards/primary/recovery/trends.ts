/**
 * The series behind a node's forecasts, and the words of its warnings. Each sample counts as one minute, so no clock
 * takes part, and the time in which the node was down is left out. `Trends` is plain data, and is stored as JSON.
 */
import { HISTORY_MINUTES } from '../../../lib/telemetry/figures.js';
import { showDuration, showPercent } from '../../../lib/telemetry/format.js';
import type { Finding } from '../../../lib/telemetry/recovery.js';
import type { WorkTimes } from '../../base/telemetry/usage.js';
import { archiveFilling, type Filling, filling, NEARLY_FULL } from './filling.js';
import { addTimes, BATCH_MINUTES, BATCH_TASKS, type Slowing, slowing } from './slowing.js';

export const MAX_LEVELS = 36;
export const MAX_PACES = 64;
const MAX_BATCHES = HISTORY_MINUTES / BATCH_MINUTES;
/** Mailboxes compete for a series by their highest level of these minutes, so a sawtooth keeps its past. */
const RANKED_MINUTES = 90;
/** A capability without a new batch for so many minutes loses its warning, and may lose its series. */
const IDLE_MINUTES = 12 * 60;
const NO_TIMES: WorkTimes = [0, 0, 0];

export interface Level {
  readonly kind: 'mailbox' | 'journal' | 'archive' | 'disk' | 'connections';
  readonly name: string;
  readonly level: number;
}

export interface Sample {
  /** A mailbox that is missing counts as empty. */
  readonly levels: readonly Level[];
  /** By capability: the tasks that were done since the last sample. */
  readonly done: ReadonlyMap<string, WorkTimes>;
}

interface LevelSeries extends Omit<Level, 'level'> {
  readonly levels: number[];
  warning: Filling | null;
}

interface PaceSeries {
  readonly name: string;
  readonly batches: WorkTimes[];
  /** The batch that is being filled, and its age. */
  next: WorkTimes;
  minutes: number;
  warning: Slowing | null;
}

export interface Trends {
  levels: LevelSeries[];
  paces: PaceSeries[];
}

export function addSample(trends: Trends, { levels, done }: Sample): void {
  trends.levels = withLevels(trends.levels, levels);
  for (const name of done.keys()) admit(trends.paces, name);
  for (const series of trends.paces) addDone(series, done.get(series.name) ?? NO_TIMES);
}

function withLevels(known: readonly LevelSeries[], levels: readonly Level[]): LevelSeries[] {
  const keyOf = ({ kind, name }: Omit<Level, 'level'>): string => `${kind} ${name}`;
  const now = new Map(levels.map((one) => [keyOf(one), one.level]));
  const all = new Map(known.map((series) => [keyOf(series), series]));
  for (const { kind, name } of levels)
    if (!all.has(keyOf({ kind, name })))
      all.set(keyOf({ kind, name }), { kind, name, levels: [], warning: null });
  for (const [key, series] of all) {
    if (series.levels.push(Number((now.get(key) ?? 0).toFixed(6))) > HISTORY_MINUTES) series.levels.shift();
    const rule = series.kind === 'archive' ? archiveFilling : filling;
    series.warning = rule(series.levels, series.warning);
  }
  const rank = ({ kind, levels, warning }: LevelSeries): number =>
    kind !== 'mailbox' || warning !== null ? 2 : Math.max(...levels.slice(-RANKED_MINUTES));
  return [...all.values()].sort((a, b) => rank(b) - rank(a)).slice(0, MAX_LEVELS);
}

function admit(paces: PaceSeries[], name: string): void {
  if (paces.some((series) => series.name === name)) return;
  const at =
    paces.length < MAX_PACES ? paces.length : paces.findIndex(({ minutes }) => minutes > IDLE_MINUTES);
  if (at >= 0) paces[at] = { name, batches: [], next: NO_TIMES, minutes: 0, warning: null };
}

function addDone(series: PaceSeries, times: WorkTimes): void {
  series.next = addTimes(series.next, times);
  if (++series.minutes >= BATCH_MINUTES && series.next[0] >= BATCH_TASKS) {
    if (series.batches.push(series.next) > MAX_BATCHES) series.batches.shift();
    series.next = NO_TIMES;
    series.minutes = 0;
  }
  series.warning = series.minutes > IDLE_MINUTES ? null : slowing(series.batches, series.warning);
}

const ADVICE: Record<Level['kind'], string> = {
  mailbox: 'Add consumers, slow down its publishers, or raise mailboxMessages and mailboxSize.',
  journal: 'Add consumers to the largest mailboxes (see "flowbus mailbox"), or raise journalSize.',
  archive:
    'A full archive deletes read results early, and then refuses new tasks. It takes at most half of the free disk, so free space there, or raise archiveSize.',
  disk: 'Free space on the disk of dataDir, or enlarge it.',
  connections:
    'Look for a program that leaks connections, add a node, or raise maxConnections and ulimit -n.',
};

/** The open warnings. `interval` is the time between two samples (ms). */
export function findingsOf({ levels, paces }: Trends, interval: number): Finding[] {
  return [...levels.flatMap((series) => whenFull(series, interval)), ...paces.flatMap(howSlow)];
}

function whenFull({ kind, name, levels, warning }: LevelSeries, interval: number): Finding[] {
  if (warning === null) return [];
  const level = Math.min(1, levels.at(-1)!);
  const [who, fate] =
    kind === 'connections'
      ? [`Node ${name}`, 'reaches its limit of connections']
      : [kind === 'mailbox' ? `Mailbox ${name}` : `The ${kind} of ${name}`, 'is full'];
  const isFull = warning.left === 0 || (level >= NEARLY_FULL && warning.left < 1);
  const when = isFull ? 'now' : `in ${showDuration(warning.left * interval)}`;
  return [
    {
      subject: { kind: kind === 'archive' ? 'node' : kind, name },
      why: `${who} ${fate} ${when}. It is at ${showPercent(level)}.`,
      what: ADVICE[kind],
    },
  ];
}

function howSlow({ name, warning }: PaceSeries): Finding[] {
  if (warning === null) return [];
  const [recent, usual] = [Math.exp(warning.recent), Math.exp(warning.usual)];
  const why = `The tasks of capability ${name} take ${(recent / usual).toFixed(1)} times as long as they used to: ${showDuration(recent)} instead of ${showDuration(usual)}.`;
  const what =
    'Check what has changed: the workers, the model or service that they call, or the size of the tasks.';
  return [{ subject: { kind: 'capability', name }, why, what }];
}
