/**
 * The layout of a segment, as pure arithmetic. A segment is one file per node instance, which all its engines
 * map. The first engine brings the pages of the `commonSpans`, and each engine those of its `engineSpans`.
 *
 *        0 ┌──────────────────────────────┐
 *          │ header                       │ one line: version, sizes, lock of the last values
 *      128 ├──────────────────────────────┤
 *          │ engine 0: asleep flag, peers │ one line, written by its peers
 *          │ engine 1: …                  │
 *          ├──────────────────────────────┤
 *          │ metrics of engine 0          │ metricsBytes, rounded up to lines
 *          │ metrics of engine 1 …        │
 *          ├──────────────────────────────┤
 *          │ 0 → 1  urgent ring           │ 256 bytes of positions + urgentBytes
 *          │        bulk ring             │ 256 bytes of positions + bulkBytes
 *          │ 0 → 2  …                     │ every ordered pair of different engines
 *          │ 1 → 0  …                     │
 *          ├──────────────────────────────┤
 *          │ history                      │ a pool of historyBytes, and one block for each engine
 *          ├──────────────────────────────┤
 *          │ log of the last values       │ such a pool, of 2 MiB at most
 *          │ last values                  │ retainedBytes
 *          └──────────────────────────────┘
 */
import { MAX_RECORD, PoolLayout } from '../queues/history-pool.js';
import { ringSize } from '../queues/ring.js';

/** Two cache lines. Processors fetch lines in pairs, so false sharing also happens within a pair. */
export const LINE = 128;
export const HEADER_BYTES = LINE;
/** The offset of the lock of the last values in the header, see lock.ts. */
export const VALUES_LOCK = 64;
export const SEGMENT_VERSION = 4;

/** Slots are six bits of a sender number. */
export const MAX_ENGINES = 64;

const KIB = 1024;
const MIB = 1024 * KIB;
const MAX_BULK = 4 * MIB;
const MAX_URGENT = MIB;
const MAX_VALUE_LOG = 2 * MIB;
/** A record may have 128 KiB and a header, so 256 KiB is the least power of two that holds one. */
const MIN_RING = 256 * KIB;
/**
 * Rings shrink until the segment fits into this many bytes. The smallest rings of 64 engines take twice that.
 */
export const LARGE_SEGMENT = 1024 * MIB;
/** The fraction of free memory that a segment may take. Journals, sockets and heaps need the rest. */
export const FRACTION = 1 / 2;

export interface SegmentSizes {
  /** Engines, 1 to 64; their slots are 0 to engines - 1. */
  engines: number;
  /** For the metrics of one engine. 0 is allowed. */
  metricsBytes: number;
  /** Capacity of an urgent ring, a power of two. */
  urgentBytes: number;
  /** Capacity of a bulk ring, a power of two. */
  bulkBytes: number;
  /** Bytes for the history and for the last values of the node. A node without history has 0. */
  historyBytes: number;
  retainedBytes: number;
}

export interface SegmentNeeds {
  engines: number;
  metricsBytes: number;
  historyBytes: number;
  retainedBytes: number;
  /** Free bytes on the machine, see `roomForUnnamedFiles`. */
  free: number;
  /** The rings shrink until the segment fits into this many bytes. Default: `LARGE_SEGMENT`. */
  largest?: number;
}

/** A range of a segment's bytes, without `end`. */
export type Span = readonly [start: number, end: number];

function metricsStride(sizes: SegmentSizes): number {
  return Math.ceil(sizes.metricsBytes / LINE) * LINE;
}

function pairBytes(sizes: SegmentSizes): number {
  return ringSize(sizes.urgentBytes) + ringSize(sizes.bulkBytes);
}

function ringsOffset(sizes: SegmentSizes): number {
  return metricsOffset(sizes, sizes.engines);
}

export function historyOffset(sizes: SegmentSizes): number {
  return ringsOffset(sizes) + sizes.engines * (sizes.engines - 1) * pairBytes(sizes);
}

export function historyLayout({ engines, historyBytes }: SegmentSizes): PoolLayout {
  return new PoolLayout(engines, historyBytes);
}

export function valueLogOffset(sizes: SegmentSizes): number {
  return historyOffset(sizes) + historyLayout(sizes).bytes;
}

export function valueLogLayout({ engines, retainedBytes }: SegmentSizes): PoolLayout {
  return new PoolLayout(engines, Math.min(retainedBytes, MAX_VALUE_LOG), MAX_RECORD);
}

export function retainedOffset(sizes: SegmentSizes): number {
  return valueLogOffset(sizes) + valueLogLayout(sizes).bytes;
}

/** Bytes of the whole segment. */
export function segmentBytes(sizes: SegmentSizes): number {
  return retainedOffset(sizes) + sizes.retainedBytes;
}

export function asleepOffset(slot: number): number {
  return HEADER_BYTES + slot * LINE;
}

export function metricsOffset(sizes: SegmentSizes, slot: number): number {
  return asleepOffset(sizes.engines) + slot * metricsStride(sizes);
}

/** Where the ring `from` → `to` begins. Throws RangeError when there is no such ring. */
export function ringOffset(sizes: SegmentSizes, from: number, to: number, urgent: boolean): number {
  const { engines } = sizes;
  if (!(from >= 0 && from < engines && to >= 0 && to < engines) || from === to) {
    throw new RangeError(`no ring from engine ${from} to engine ${to} of ${engines}`);
  }
  const pair = from * (engines - 1) + (to < from ? to : to - 1);
  return ringsOffset(sizes) + pair * pairBytes(sizes) + (urgent ? 0 : ringSize(sizes.urgentBytes));
}

function slotsOf({ engines }: SegmentSizes): number[] {
  return Array.from({ length: engines }, (_, slot) => slot);
}

/** The offsets and layouts of the pools that are not turned off. */
function poolsOf(sizes: SegmentSizes): [offset: number, layout: PoolLayout][] {
  const pools: [number, PoolLayout][] = [
    [historyOffset(sizes), historyLayout(sizes)],
    [valueLogOffset(sizes), valueLogLayout(sizes)],
  ];
  return pools.filter(([, { bytes }]) => bytes > 0);
}

/** Where the block begins that an engine brings into a pool. These blocks are the pool's last. */
function firstBlockAt({ blocksAt, queued, blockBytes }: PoolLayout, slot: number): number {
  return blocksAt + (queued + slot) * blockBytes;
}

/** The spans that any engine may touch behind the header, whichever other engines have started. */
export function commonSpans(sizes: SegmentSizes): Span[] {
  // A reader of metrics learns from a block's first line that its engine has never run.
  const firstLine = Math.min(LINE, sizes.metricsBytes);
  return [
    [HEADER_BYTES, asleepOffset(sizes.engines)],
    ...slotsOf(sizes).map(
      (slot): Span => [metricsOffset(sizes, slot), metricsOffset(sizes, slot) + firstLine],
    ),
    ...poolsOf(sizes).map(([offset, pool]): Span => [offset, offset + firstBlockAt(pool, 0)]),
    [retainedOffset(sizes), segmentBytes(sizes)],
  ];
}

/**
 * The spans that come into use when engine `slot` joins the `started` ones. No process has written there yet.
 *
 * An engine looks at the positions of all its rings, but writes records only to engines that have started. So the
 * first engine of a pair brings the positions, and the second one the room for records.
 */
export function engineSpans(sizes: SegmentSizes, slot: number, started: ReadonlySet<number>): Span[] {
  const spans: Span[] = [[metricsOffset(sizes, slot), metricsOffset(sizes, slot + 1)]];
  for (const [offset, pool] of poolsOf(sizes))
    spans.push([offset + firstBlockAt(pool, slot), offset + firstBlockAt(pool, slot + 1)]);
  for (const peer of slotsOf(sizes)) {
    if (peer === slot) continue;
    for (const urgent of [true, false]) {
      const size = ringSize(urgent ? sizes.urgentBytes : sizes.bulkBytes);
      for (const ring of [ringOffset(sizes, slot, peer, urgent), ringOffset(sizes, peer, slot, urgent)])
        spans.push(started.has(peer) ? [ring + ringSize(0), ring + size] : [ring, ring + ringSize(0)]);
    }
  }
  return spans;
}

/**
 * Chooses the largest rings that fit into half of the free memory and into `largest`. A bulk ring has 256 KiB to
 * 4 MiB. An urgent ring has a quarter of that, but at least 256 KiB. If even the smallest rings do not fit, it
 * chooses those: most shards of a large machine never start, and their rings take no memory.
 */
export function sizeSegment(needs: SegmentNeeds): SegmentSizes {
  const { engines, metricsBytes, historyBytes, retainedBytes, free, largest = LARGE_SEGMENT } = needs;
  if (!Number.isInteger(engines) || engines < 1 || engines > MAX_ENGINES) {
    throw new RangeError(`engines must be 1 to ${MAX_ENGINES}, not ${engines}`);
  }
  const most = Math.min(free * FRACTION, largest);
  let bulkBytes = MAX_BULK;
  for (;;) {
    const urgentBytes = Math.min(Math.max(bulkBytes / 4, MIN_RING), MAX_URGENT);
    const sizes = { engines, metricsBytes, urgentBytes, bulkBytes, historyBytes, retainedBytes };
    if (segmentBytes(sizes) <= most || bulkBytes === MIN_RING) return sizes;
    bulkBytes /= 2;
  }
}
