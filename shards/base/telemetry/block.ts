/**
 * The telemetry block holds everything that one engine counts, in a fixed layout. The blocks of a node lie
 * end to end in shared memory. Only the engine writes its block. Every process reads all blocks directly, so
 * a stuck engine cannot block a scrape. When an engine is killed, its successor keeps counting in the same
 * block.
 *
 *   offset      size
 *        0         4   stamp: a hash of the layout; another value means unused, or another version
 *        4         4   incarnations that have attached
 *        8        56   unused
 *       64       768   counters and gauges, 96 doubles            counters.ts
 *      832       768   errors by code, 96 doubles                 in the order of ERRORS
 *     1600  n × 10760   histograms, each 1,345 doubles             histogram.ts
 *     then     40968   drop ledger: 256 roots × 16 reasons        ledger.ts
 *     then      8192   slow agents, by name                       slow-agents.ts
 *     then     32768   fullest mailboxes, and capabilities        usage.ts
 *     then      2560   why work is refused                        obstacles.ts
 *     then          …   to a whole page
 */

import { ERRORS, type ErrorCode } from '../../../lib/errors.js';
import type { Obstacle } from '../../../lib/mesh.js';
import { JsonCell } from '../../../lib/telemetry/json-cell.js';
import { SLOW_BYTES, type SlowAgent, SlowTable, worstOf } from '../../../lib/telemetry/slow-agents.js';
import { crc32 } from '../../../lib/wire/checksum.js';
import { C, COUNTER_CELLS, COUNTER_NAMES, GAUGE_CELLS } from './counters.js';
import { HISTOGRAM_CELLS, Histogram } from './histogram.js';
import { LEDGER_BYTES, Ledger, REASON_NAMES } from './ledger.js';
import { joinObstacles, OBSTACLE_BYTES, type ShardObstacles } from './obstacles.js';
import { USAGE_BYTES, type Usage } from './usage.js';

/** The histograms, in the order of the layout. */
export const HISTOGRAM_NAMES = ['doorToSocket', 'loopDelay', 'latency', 'liveLatency'] as const;
export type HistogramName = (typeof HISTOGRAM_NAMES)[number];

/** The error codes, in the order of their cells. */
export const ERROR_CODES = Object.keys(ERRORS) as ErrorCode[];
const ERROR_CELL = new Map<ErrorCode, number>(ERROR_CODES.map((code, cell) => [code, cell]));
/** Leaves spare cells, so that a new error code does not move the layout. */
export const ERROR_CELLS = 192;

const PAGE = 4096;
const COUNTERS_OFFSET = 64;
const ERRORS_OFFSET = COUNTERS_OFFSET + COUNTER_CELLS * 8;
const HISTOGRAMS_OFFSET = ERRORS_OFFSET + ERROR_CELLS * 8;
const LEDGER_OFFSET = HISTOGRAMS_OFFSET + HISTOGRAM_NAMES.length * HISTOGRAM_CELLS * 8;
const SLOW_OFFSET = LEDGER_OFFSET + LEDGER_BYTES;
const USAGE_OFFSET = SLOW_OFFSET + SLOW_BYTES;
const OBSTACLES_OFFSET = USAGE_OFFSET + USAGE_BYTES;
/** Bytes of one block. */
export const TELEMETRY_BYTES = Math.ceil((OBSTACLES_OFFSET + OBSTACLE_BYTES) / PAGE) * PAGE;

const STAMP = 0;
const INCARNATIONS = 1;

/** Hashes everything that gives a cell its meaning, so any change to a table changes the stamp. */
const LAYOUT_STAMP = ((): number => {
  const meaning = JSON.stringify([
    TELEMETRY_BYTES,
    COUNTER_NAMES.map((name) => [name, C[name]]),
    ERROR_CODES,
    HISTOGRAM_NAMES,
    HISTOGRAM_CELLS,
    REASON_NAMES,
    LEDGER_BYTES,
    SLOW_BYTES,
  ]);
  const bytes = new TextEncoder().encode(meaning);
  // A stamp of zero would match uninitialised memory.
  return crc32(bytes, 0, bytes.length, 0) | 1;
})();

/** Locates the block of one engine for readers. */
export interface BlockRegion {
  /** The engine's name in metrics: `0`, `1` … for the shards, `mesh`, `primary`. */
  readonly worker: string;
  readonly buffer: ArrayBufferLike;
  /** The start of the block, a multiple of 8. */
  readonly offset: number;
}

/** Gives access to the blocks of a node. */
export interface TelemetryReader {
  /** Returns one region per engine, in a stable order. A region may be uninitialised. */
  blocks(): readonly BlockRegion[];
}

export class TelemetryBlock {
  /** Indexed by `C`. */
  readonly counters: Float64Array;
  /** Indexed like ERROR_CODES. */
  readonly errors: Float64Array;
  /**
   * Samples the time from a frame's arrival at this node until it is written to the subscriber's socket. It
   * is named after its metric, `flowbus_door_to_socket_seconds`.
   */
  readonly doorToSocket: Histogram;
  /** How late the event loop ran its timers. */
  readonly loopDelay: Histogram;
  /** The time from publisher to subscriber. Each sample counts for the messages that it stands for. */
  readonly latency: Histogram;
  /** The samples of `latency` that are not a wait in a mailbox. */
  readonly liveLatency: Histogram;
  readonly ledger: Ledger;
  readonly slow: SlowTable;
  readonly usage: JsonCell<Usage>;
  readonly obstacles: JsonCell<ShardObstacles>;

  constructor(buffer: ArrayBufferLike, offset: number) {
    this.counters = new Float64Array(buffer, offset + COUNTERS_OFFSET, COUNTER_CELLS);
    this.errors = new Float64Array(buffer, offset + ERRORS_OFFSET, ERROR_CELLS);
    this.doorToSocket = new Histogram(histogramCells(buffer, offset, 'doorToSocket'));
    this.loopDelay = new Histogram(histogramCells(buffer, offset, 'loopDelay'));
    this.latency = new Histogram(histogramCells(buffer, offset, 'latency'));
    this.liveLatency = new Histogram(histogramCells(buffer, offset, 'liveLatency'));
    this.ledger = new Ledger(buffer, offset + LEDGER_OFFSET);
    this.slow = new SlowTable(buffer, offset + SLOW_OFFSET);
    this.usage = new JsonCell(buffer, offset + USAGE_OFFSET, USAGE_BYTES);
    this.obstacles = new JsonCell(buffer, offset + OBSTACLES_OFFSET, OBSTACLE_BYTES);
  }

  /** Counts one error that was reported to a client. */
  countError(code: ErrorCode): void {
    // Every code has a cell: ERROR_CODES are the keys of the table that defines the type.
    this.errors[ERROR_CELL.get(code)!] += 1;
  }
}

/** Returns the cells of one histogram of a block. */
export function histogramCells(buffer: ArrayBufferLike, offset: number, name: HistogramName): Float64Array {
  const start = offset + HISTOGRAMS_OFFSET + HISTOGRAM_NAMES.indexOf(name) * HISTOGRAM_CELLS * 8;
  return new Float64Array(buffer, start, HISTOGRAM_CELLS);
}

/**
 * Makes this process the only writer of the block at `offset`, a multiple of 8. Counters, histograms and the
 * ledger continue from the values of the previous process. Gauges and all lists are reset.
 * Memory with another stamp is cleared first.
 */
export function attachBlock(buffer: ArrayBufferLike, offset = 0): TelemetryBlock {
  const head = new Int32Array(buffer, offset, 2);
  const fresh = Atomics.load(head, STAMP) !== LAYOUT_STAMP;
  if (fresh) new Uint8Array(buffer, offset, TELEMETRY_BYTES).fill(0);
  const block = new TelemetryBlock(buffer, offset);
  for (const cell of GAUGE_CELLS) block.counters[cell] = 0;
  block.ledger.open();
  block.slow.write([]);
  block.usage.write(null);
  block.obstacles.write(null);
  block.counters[C.startedAt] = Date.now() / 1000;
  block.counters[C.beatAt] = block.counters[C.startedAt];
  if (!fresh) block.counters[C.restarts] += 1;
  head[INCARNATIONS] += 1;
  // Write the stamp last, so that no reader sees a half-initialised block.
  Atomics.store(head, STAMP, LAYOUT_STAMP);
  return block;
}

/** Returns a block for reading, or null if no engine of this version has attached to it. */
export function readBlock(region: BlockRegion): TelemetryBlock | null {
  const { buffer, offset } = region;
  if (buffer.byteLength < offset + TELEMETRY_BYTES) return null;
  if (Atomics.load(new Int32Array(buffer, offset, 1), 0) !== LAYOUT_STAMP) return null;
  return new TelemetryBlock(buffer, offset);
}

/** By engine: the blocks that are in use. */
export function blocksOf(reader: TelemetryReader): Map<string, TelemetryBlock> {
  const blocks = new Map<string, TelemetryBlock>();
  for (const region of reader.blocks()) {
    const block = readBlock(region);
    if (block !== null) blocks.set(region.worker, block);
  }
  return blocks;
}

/** Why the shards of a node refuse work. */
export function obstaclesOf(reader: TelemetryReader): Obstacle[] {
  return joinObstacles(
    reader.blocks().flatMap((region) => readBlock(region)?.obstacles.read()?.obstacles ?? []),
  );
}

/** The worst slow agents of a node. */
export function slowAgentsOf(reader: TelemetryReader): SlowAgent[] {
  return worstOf(reader.blocks().flatMap((region) => readBlock(region)?.slow.read() ?? []));
}

/** The blocks of `workers`, which lie end to end from `offset` on in one shared segment. */
export class SharedTelemetry implements TelemetryReader {
  private readonly regions: readonly BlockRegion[];

  constructor(buffer: ArrayBufferLike, offset: number, workers: readonly string[]) {
    this.regions = workers.map((worker, slot) => ({
      worker,
      buffer,
      offset: offset + slot * TELEMETRY_BYTES,
    }));
  }

  blocks(): readonly BlockRegion[] {
    return this.regions;
  }
}
