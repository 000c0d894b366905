/**
 * The answers of `GET /v1/stats` and `GET /v1/stats/history`. Both routes need `admin: "read"` for the whole
 * bus. The dashboard loads this file, so it imports nothing.
 */

/** The bounds and the default of `?window=` (ms). The parameter is a duration such as `5s` or `1m`. */
export const MIN_WINDOW = 1000;
export const MAX_WINDOW = 60 * 60_000;
export const DEFAULT_WINDOW = 60_000;

/** The history has one value for each minute of a day. */
export const MINUTE = 60_000;
export const HISTORY_MINUTES = 24 * 60;

/** Milliseconds from publisher to subscriber. The times are null if no message was sampled. */
export interface Latency {
  readonly p50: number | null;
  readonly p95: number | null;
  readonly p99: number | null;
  readonly average: number | null;
  /** The standard deviation. */
  readonly jitter: number | null;
  /** The number of deliveries that were timed. */
  readonly samples: number;
}

export interface Throughput {
  /** Messages that agents and HTTP clients published. */
  readonly messagesPerSecond: number;
  readonly bytesPerSecond: number;
  /** Messages handed to subscribers and consumers. */
  readonly deliveriesPerSecond: number;
  /** The messages of the busiest second. For a cluster, it is the sum of the peaks of its nodes. */
  readonly peakThroughput: number;
  /** The bytes of the busiest second, likewise. */
  readonly peakBytesPerSecond: number;
}

/** The rates are fractions from 0 to 1. Without traffic, `successRate` is 1 and the others are 0. */
export interface Reliability {
  /** One minus `errorRate`. */
  readonly successRate: number;
  /** The fraction of errors among all outcomes, good and bad. */
  readonly errorRate: number;
  /** The fraction of deliveries from mailboxes that repeat an earlier one. */
  readonly retryRate: number;
  /** Refused publishes, dropped live messages and new dead letters. */
  readonly errors: number;
  /** Messages that became dead letters. */
  readonly deadLetters: number;
  /** Engine processes that were replaced. */
  readonly restarts: number;
}

export interface Resource {
  /** Processor time per second. 1 is one whole core, so a node may exceed 1. */
  readonly cpuUtilization: number;
  /** Resident bytes at the end of the window. */
  readonly memoryUsage: number;
  /** Bytes of messages per second, in and out, to agents and to other nodes. */
  readonly networkUtilization: number;
  /** Open connections of agents at the end of the window. */
  readonly connectionCount: number;
}

export interface Figures {
  /** Of live messages, and of the wait in mailboxes. */
  readonly latency: Latency;
  /** Of live messages alone, so it describes the bus and not the work of its consumers. */
  readonly liveLatency: Latency;
  readonly throughput: Throughput;
  readonly reliability: Reliability;
  readonly resource: Resource;
}

/** What mailboxes and dead letters hold at the end of the window. */
export interface Stored {
  /** Messages in mailboxes that are due, and that no consumer has at the moment. */
  readonly backlog: number;
  readonly deadLetters: number;
}

/**
 *   active        serves agents
 *   standby       runs, but gets no new agents
 *   sleeping      has no process yet, because the node has not needed it
 *   unresponsive  is stuck or down: its event loop has not run for 3 s
 */
export type ShardState = 'active' | 'standby' | 'sleeping' | 'unresponsive';

export interface ShardStats extends Figures {
  readonly shard: number;
  readonly state: ShardState;
}

/** The figures of a node also cover its primary and its mesh engine. */
export interface NodeStats extends Figures {
  readonly node: string;
  /** The milliseconds that the figures cover. Beyond a minute, the window begins with a whole minute. */
  readonly covered: number;
  /** Null until the node has reported it. */
  readonly stored: Stored | null;
  readonly shards: readonly ShardStats[];
}

/** The answer of `GET /v1/stats?window=1m`. The figures change once a second. */
export interface Stats {
  /** The window that was asked for (ms). */
  readonly window: number;
  /** All of `nodes` together. `stored` is null if it is null for one of them. */
  readonly cluster: Figures & Pick<NodeStats, 'stored'>;
  /** The node that answered comes first. */
  readonly nodes: readonly NodeStats[];
  /** Nodes that are down or silent. */
  readonly missing: readonly string[];
}

/** One minute of the history. The fields mean the same as in `Figures`. */
export interface MinuteFigures extends Latency, Throughput, Reliability, Resource {
  /** The percentiles of `liveLatency`. */
  readonly liveP50: number | null;
  readonly liveP95: number | null;
  readonly liveP99: number | null;
  /** The nodes that ran in this minute. */
  readonly nodes: number;
  /** Seconds in which an engine was unresponsive, added up over the engines. */
  readonly unresponsive: number;
}

/**
 * The answer of `GET /v1/stats/history?window=24h&node=<name>`. `window` goes from `1m` to `24h`, the default.
 * Without `node`, the history is that of the cluster.
 */
export interface StatsHistory {
  /** The start of each minute (Unix ms), oldest first and without gaps. The last minute is still running. */
  readonly at: readonly number[];
  /** One column for each figure, as long as `at`. A minute in which no node ran has null in each column. */
  readonly series: { readonly [Name in keyof MinuteFigures]: readonly (number | null)[] };
  /** The nodes that the history covers. */
  readonly nodes: readonly string[];
  /** Nodes that are down or silent. */
  readonly missing: readonly string[];
}
