/**
 * A reading holds what an engine or a node has counted in some span of time. Readings can be added up, unlike the
 * rates and percentiles that `figuresOf` derives from them. They travel between nodes as JSON.
 */
import type { Figures, Latency, Reliability, ShardStats, Stored } from '../../../lib/telemetry/figures.js';
import { CELLS, upperEdge } from './histogram.js';

/** These add up, over time and over engines. */
const COUNTS = [
  'published',
  'publishedBytes',
  'networkBytes',
  /** Live messages that were routed, and assured messages that were stored. Each counts once. */
  'accepted',
  'liveDeliveries',
  'mailboxDeliveries',
  'redeliveries',
  'acks',
  'refused',
  'dropped',
  'deadLetters',
  'restarts',
  /** Seconds. */
  'unresponsive',
  'cpuSeconds',
] as const;
/** The number of samples, and the sums of the latencies (ms) and of their squares, weighted like the buckets. */
export const TIMING_NUMBERS = ['samples', 'latencySum', 'latencySquares'] as const;
/** These hold at the end of the span. */
const LEVELS = ['memory', 'connections'] as const;
/** These are rates per second. */
const PEAKS = ['peakMessages', 'peakBytes'] as const;

/** The order of these names is part of the history file's format. */
export const READING_NUMBERS = ['ms', ...COUNTS, ...TIMING_NUMBERS, ...LEVELS, ...PEAKS] as const;

type Numbers = Record<(typeof READING_NUMBERS)[number], number>;

export type Timings = Record<(typeof TIMING_NUMBERS)[number], number> & {
  /** Messages by bucket of latency, up to the last bucket that has any. */
  latency: number[];
};

export interface Reading extends Numbers, Timings {
  /** The timings of live messages alone. Absent without samples. */
  live?: Timings;
  /** The counts at the end of the span. Past minutes do not keep them. */
  stored?: Stored;
}

/** A bucket joins this many cells of a histogram, and spans at most an eighth of its value. */
export const CELLS_PER_BUCKET = 8;
export const BUCKETS = CELLS / CELLS_PER_BUCKET;

/** A node's answer to the query `stats`. */
export interface NodeWindow {
  readonly node: string;
  readonly reading: Reading;
  readonly shards: readonly ShardStats[];
}

/** A node's answer to the query `history`. A minute in which it did not run is null. */
export interface NodeMinutes {
  readonly node: string;
  readonly minutes: readonly (Reading | null)[];
}

/** One answer holds at most this many minutes. More might not fit into a record of a link. */
export const MINUTES_PER_PAGE = 30;

const ZEROS = Object.fromEntries(READING_NUMBERS.map((name) => [name, 0])) as Numbers;

export function emptyReading(): Reading {
  return { ...ZEROS, latency: [] };
}

export function noTimings(): Timings {
  return { samples: 0, latencySum: 0, latencySquares: 0, latency: [] };
}

export function addToBucket({ latency }: Pick<Timings, 'latency'>, bucket: number, messages: number): void {
  while (latency.length <= bucket) latency.push(0);
  latency[bucket] += messages;
}

function addTimings(sum: Timings, timings: Timings): void {
  for (const name of TIMING_NUMBERS) sum[name] += timings[name];
  for (const [bucket, messages] of timings.latency.entries()) addToBucket(sum, bucket, messages);
}

function addCounts(sum: Reading, reading: Reading): void {
  for (const name of COUNTS) sum[name] += reading[name];
  addTimings(sum, reading);
  if (reading.live === undefined) return;
  sum.live ??= noTimings();
  addTimings(sum.live, reading.live);
}

/** Extends `sum` by the span that follows it. */
export function append(sum: Reading, next: Reading): Reading {
  addCounts(sum, next);
  sum.ms += next.ms;
  for (const name of LEVELS) sum[name] = next[name];
  if (next.stored !== undefined) sum.stored = next.stored;
  for (const name of PEAKS) sum[name] = Math.max(sum[name], next[name]);
  return sum;
}

/** Adds up the readings of engines or nodes that ran side by side. */
export function sumOf(readings: readonly Reading[]): Reading {
  const sum = emptyReading();
  for (const reading of readings) {
    addCounts(sum, reading);
    sum.ms = Math.max(sum.ms, reading.ms);
    for (const name of [...LEVELS, ...PEAKS]) sum[name] += reading[name];
    if (reading.stored === undefined) continue;
    const { backlog, deadLetters } = sum.stored ?? { backlog: 0, deadLetters: 0 };
    sum.stored = {
      backlog: backlog + reading.stored.backlog,
      deadLetters: deadLetters + reading.stored.deadLetters,
    };
  }
  return sum;
}

/** The figures of engines or nodes that ran side by side. Their spans may differ in length. */
export function figuresOf(readings: readonly Reading[]): Figures {
  const sum = sumOf(readings);
  const perSecond = (name: (typeof COUNTS)[number]): number =>
    readings.reduce(
      (rate, reading) => rate + (reading.ms === 0 ? 0 : (1000 * reading[name]) / reading.ms),
      0,
    );
  return {
    latency: latencyOf(sum),
    liveLatency: sum.live === undefined ? NOT_TIMED : latencyOf(sum.live),
    throughput: {
      messagesPerSecond: round(perSecond('published')),
      bytesPerSecond: round(perSecond('publishedBytes')),
      deliveriesPerSecond: round(perSecond('liveDeliveries') + perSecond('mailboxDeliveries')),
      peakThroughput: round(sum.peakMessages),
      peakBytesPerSecond: round(sum.peakBytes),
    },
    reliability: reliabilityOf(sum),
    resource: {
      cpuUtilization: round(perSecond('cpuSeconds')),
      memoryUsage: sum.memory,
      networkUtilization: round(perSecond('networkBytes')),
      connectionCount: sum.connections,
    },
  };
}

/** The sum for these nodes. Null if one of them does not report it, because a part would pass for the whole. */
export function storedOf(readings: readonly Reading[]): Stored | null {
  return readings.some(({ stored }) => stored === undefined) ? null : (sumOf(readings).stored ?? null);
}

export const NOT_TIMED: Latency = {
  p50: null,
  p95: null,
  p99: null,
  average: null,
  jitter: null,
  samples: 0,
};

function latencyOf({ latency, latencySum, latencySquares, samples }: Timings): Latency {
  const messages = latency.reduce((sum, count) => sum + count, 0);
  if (messages === 0) return NOT_TIMED;
  const average = latencySum / messages;
  return {
    p50: round(latencyAt(latency, 0.5 * messages)),
    p95: round(latencyAt(latency, 0.95 * messages)),
    p99: round(latencyAt(latency, 0.99 * messages)),
    average: round(average),
    jitter: round(Math.sqrt(Math.max(0, latencySquares / messages - average ** 2))),
    samples,
  };
}

/** The latency (ms) that `rank` messages stay below. Messages count as evenly spread within a bucket. */
function latencyAt(buckets: readonly number[], rank: number): number {
  let bucket = 0;
  let left = rank;
  while (bucket < buckets.length - 1 && left > buckets[bucket]) left -= buckets[bucket++];
  const low = upperEdge(bucket * CELLS_PER_BUCKET - 1);
  const high = upperEdge((bucket + 1) * CELLS_PER_BUCKET - 1);
  return (low + ((high - low) * left) / buckets[bucket]) / 1000;
}

function reliabilityOf(reading: Reading): Reliability {
  const { accepted, liveDeliveries, acks, refused, dropped, deadLetters, restarts } = reading;
  const errors = refused + dropped + deadLetters;
  // A span may see only one end of a message: a mailbox fills up, or a shard has only the subscribers. So
  // both ends are counted, and the larger count holds.
  const successes = Math.max(accepted - dropped - deadLetters, liveDeliveries + acks);
  const errorRate = errors === 0 ? 0 : errors / (errors + successes);
  const retryRate = reading.redeliveries === 0 ? 0 : reading.redeliveries / reading.mailboxDeliveries;
  return {
    // More digits, because one error in a million must not read as full success.
    successRate: Number((1 - errorRate).toFixed(9)),
    errorRate: Number(errorRate.toFixed(9)),
    retryRate: round(Math.min(1, retryRate)),
    errors,
    deadLetters,
    restarts,
  };
}

/** Keeps the whole part, and at least four significant digits. */
function round(value: number): number {
  return value >= 1000 ? Math.round(value) : Number(value.toPrecision(4));
}
