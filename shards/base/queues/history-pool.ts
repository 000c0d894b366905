/**
 * The blocks of shared memory that hold the rings of history-ring.ts. Each engine fills one block. Then it
 * swaps the full block for the oldest one of the node, whichever ring that belongs to. So one engine can use
 * the whole pool, and no engine waits for another.
 *
 *   ticket   one line: the number of swaps so far
 *   queue    the full blocks, in the order of the tickets
 *   rings    for each engine: one line of positions, then the table from its positions to blocks
 *   blocks   one for each position of the queue, and one for each engine
 */
import { LANE_COUNT } from '../../../lib/wire/frame.js';

const LINE = 128;
/** The largest record: a batch, the longest texts, header and footer. */
export const MAX_RECORD = 64 * 1024 + 576;

// The line of a ring as 32-bit words. Records before the head may be overwritten at any moment.
// Records before the tail are complete.
export const HEAD = 0;
export const TAIL = 1;
/** The block that the writer drew last. */
const DRAWN = 18;
// The same line as doubles. `HistoryRegion` describes them.
export const NEXT = 1;
export const GONE_AT = 2;
export const GONE = 3;
export const MISSED_AT = 8;

/**
 * A block begins with two words: its ring's slot + 1, and the position of its end. Its own GONE_AT and GONE
 * follow.
 */
export const BLOCK_HEADER = 64;
/**
 * In the queue and in DRAWN a block is its number + 1. Zero means the block that was there from the start.
 */
const NO_BLOCK = -1;

/** `capacity`: bytes of records in full blocks. `room`: bytes of records in one block, a multiple of 8. */
export class PoolLayout {
  readonly engines: number;
  readonly room: number;
  readonly queued: number;
  /** A block takes 2^shift positions of its ring. Padding covers the positions beyond its records. */
  readonly shift: number;
  readonly tableLength: number;
  readonly ringsAt: number;
  readonly ringBytes: number;
  readonly blocksAt: number;
  readonly blockBytes: number;
  readonly bytes: number;

  constructor(engines: number, capacity: number, room: number = Math.min(capacity, 4 * MAX_RECORD)) {
    this.engines = engines;
    this.room = room;
    this.queued = Math.ceil(capacity / room);
    this.shift = Math.ceil(Math.log2(room + 8));
    this.tableLength = 2 ** Math.ceil(Math.log2(this.queued + engines + 1));
    this.ringsAt = LINE + wholeLines(4 * this.queued);
    this.ringBytes = LINE + wholeLines(4 * this.tableLength);
    this.blocksAt = this.ringsAt + engines * this.ringBytes;
    this.blockBytes = wholeLines(BLOCK_HEADER + room + 8);
    this.bytes = capacity === 0 ? 0 : this.blocksAt + (this.queued + engines) * this.blockBytes;
  }
}

function wholeLines(bytes: number): number {
  return Math.ceil(bytes / LINE) * LINE;
}

export class HistoryPool {
  readonly layout: PoolLayout;
  readonly bytes: Uint8Array;
  readonly words: Int32Array;
  readonly doubles: Float64Array;
  /** The doubles as integers, for Atomics. Positive doubles keep their order. */
  readonly #bits: BigInt64Array;

  /** `offset`: a multiple of 8. Zeroed memory is an empty pool. */
  constructor(buffer: ArrayBuffer, offset: number, layout: PoolLayout) {
    this.layout = layout;
    this.bytes = new Uint8Array(buffer, offset, layout.bytes);
    this.words = new Int32Array(buffer, offset, layout.bytes >> 2);
    this.doubles = new Float64Array(buffer, offset, layout.bytes >> 3);
    this.#bits = new BigInt64Array(buffer, offset, layout.bytes >> 3);
  }

  /** The offset of the line of a ring. */
  ringAt(slot: number): number {
    return this.layout.ringsAt + slot * this.layout.ringBytes;
  }

  /** The offset of the block that holds a position of a ring. */
  blockAt(slot: number, position: number): number {
    return this.layout.blocksAt + this.words[this.#tableIndex(slot, position)] * this.layout.blockBytes;
  }

  /**
   * Moves the tail to `end`, the end of the writer's block, and swaps the block. A writer that dies in this
   * call costs the pool one block.
   */
  close(slot: number, end: number): void {
    const { words } = this;
    const ring = this.ringAt(slot) >> 2;
    const header = this.blockAt(slot, end - 1) >> 2;
    const full = words[this.#tableIndex(slot, end - 1)] + 1;
    words[header] = slot + 1;
    words[header + 1] = end;
    words[ring + DRAWN] = NO_BLOCK;
    Atomics.store(words, ring + TAIL, end);
    words[ring + DRAWN] = this.#swap(full);
  }

  /** Empties the drawn block and puts it at `position` of the ring. False: the pool has no block. */
  open(slot: number, position: number): boolean {
    const { words } = this;
    const { queued, engines } = this.layout;
    const drawn = (this.ringAt(slot) >> 2) + DRAWN;
    for (let i = 0; i < queued && words[drawn] === NO_BLOCK; i++) words[drawn] = this.#swap(NO_BLOCK);
    const block = words[drawn] === 0 ? queued + slot : words[drawn] - 1;
    if (block < 0 || block >= queued + engines) return false;
    this.#evict(this.layout.blocksAt + block * this.layout.blockBytes);
    Atomics.store(words, this.#tableIndex(slot, position), block);
    return true;
  }

  #tableIndex(slot: number, position: number): number {
    const { shift, tableLength } = this.layout;
    return ((this.ringAt(slot) + LINE) >> 2) + ((position >>> shift) & (tableLength - 1));
  }

  #swap(block: number): number {
    const index = (Atomics.add(this.words, 0, 1) >>> 0) % this.layout.queued;
    return Atomics.exchange(this.words, (LINE >> 2) + index, block) || index + 1;
  }

  /**
   * Takes the block at this offset out of its ring. Other engines may take other blocks of that ring at the
   * same time.
   */
  #evict(at: number): void {
    const { words } = this;
    const owner = words[at >> 2] - 1;
    if (owner < 0 || owner >= this.layout.engines) return;
    const ring = this.ringAt(owner);
    for (let i = GONE_AT; i < GONE + LANE_COUNT; i++) this.#raise((ring >> 3) + i, this.#bits[(at >> 3) + i]);
    const end = words[(at >> 2) + 1];
    const head = (ring >> 2) + HEAD;
    for (let seen = Atomics.load(words, head); ((end - seen) | 0) > 0;)
      seen = Atomics.compareExchange(words, head, seen, end);
    this.bytes.fill(0, at, at + BLOCK_HEADER);
  }

  #raise(index: number, to: bigint): void {
    for (let seen = Atomics.load(this.#bits, index); seen < to;)
      seen = Atomics.compareExchange(this.#bits, index, seen, to);
  }
}
