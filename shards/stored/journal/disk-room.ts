/**
 * The room of a journal on its disk. A job leaves with a tiny record, but a task must write its events and its result
 * before it frees anything, and then compaction needs space too. So the journals of a node never take new work into
 * the last quarter of the space that they have. As free space shrinks, these things happen in turn:
 *
 * 1. Compaction starts early, finished tasks begin to be evicted, and begun tasks go before new ones.
 * 2. New messages and tasks are refused.
 * 3. Running tasks keep only their latest text, and their events wait for compaction.
 */

import { freeBytesIn } from '../../../lib/config/disk.js';
import type { Pool } from '../../base/runtime/node-limits.js';
import type { Segments } from './segments.js';

/** The free fractions of the space at which the three stages begin. */
const SHORT = 1 / 2;
const FULL = 1 / 4;
const CRAMPED = 1 / 8;
/** A little before stage 2, unread results are evicted, and then the journal warns. */
const FREE_FOR_UNREAD = 0.3;
const NEARLY_FULL = 0.28;
/** Finished tasks keep this fraction all the same, so that askers get the results of the tasks that drain the disk. */
const FOR_FINISHED = 1 / 16;
/** Space comes back a segment at a time, so each shard divides a small disk into this many. */
const SEGMENTS = 32;
const MIN_SEGMENT = 256 * 1024;
/** Events leave this many bytes for the records that remove messages. */
const FOR_REMOVALS = 256 * 1024;
/** A disk with fewer free bytes is full, however little the journals hold. */
const LEAST_FREE = 8 * 1024 * 1024;
/** Each byte that the journal is asked to write may evict this many. Another program that fills the disk evicts none. */
const EVICTED_PER_BYTE = 4;

export class DiskRoom {
  readonly #dir: string;
  readonly #segments: Segments;
  readonly #pool: Pool;
  /** The free bytes as last measured, and the bytes that this journal has added since. */
  #measured = Number.MAX_SAFE_INTEGER;
  #spent = 0;
  /** The bytes of finished tasks that may still be evicted, and all their bytes at the last question. */
  #evictable = 0;
  #finishedBytes = 0;

  constructor(dir: string, segments: Segments, pool: Pool) {
    this.#dir = dir;
    this.#segments = segments;
    this.#pool = pool;
  }

  get #free(): number {
    return this.#measured - this.#spent;
  }

  /** The bytes that the journals could have: the free ones, the node's messages, and this journal's garbage. */
  get #space(): number {
    const { garbage, liveBytes } = this.#segments;
    return this.#free + garbage + this.#pool.size - this.#pool.room(liveBytes);
  }

  get isNearlyFull(): boolean {
    return this.#free < this.#space * NEARLY_FULL;
  }

  /** The disk refuses new work, or is about to. */
  get isFull(): boolean {
    return this.isNearlyFull || this.#free < LEAST_FREE;
  }

  get isCramped(): boolean {
    return this.#free < this.#space * CRAMPED;
  }

  /** Whether this many more bytes would leave the disk before the first stage. */
  canSpare(bytes: number): boolean {
    return this.#free + this.#segments.garbage - bytes >= this.#space * SHORT;
  }

  /** The bytes of new work that it takes before the second stage. */
  get room(): number {
    return this.#free - this.#space * FULL;
  }

  /** The size at which a new segment is due. */
  get segmentSize(): number {
    return Math.min(this.#segments.size, Math.max(MIN_SEGMENT, this.#space / SEGMENTS / this.#pool.shards));
  }

  /** Whether the disk needs the garbage back, and has room to rewrite the oldest segment. */
  get wantsCompaction(): boolean {
    const { count, garbage } = this.#segments;
    const free = this.#free;
    if (count < 2 || free >= this.#space * SHORT) return false;
    return garbage > free / 4 / this.#pool.shards && this.canRewriteOldest;
  }

  get canRewriteOldest(): boolean {
    return this.#segments.oldest.liveBytes < this.#free / 2;
  }

  /** Whether one of the shard's finished tasks must be evicted. They have `bytes` in all. `isRead`: it was read. */
  mustEvictFinished(bytes: number, isRead: boolean): boolean {
    const space = this.#space;
    const isShort = this.#free + this.#segments.garbage < space * (isRead ? SHORT : FREE_FOR_UNREAD);
    this.#evictable = isShort ? this.#evictable - Math.max(0, this.#finishedBytes - bytes) : 0;
    this.#finishedBytes = bytes;
    return this.#evictable > 0 && bytes > (space * FOR_FINISHED) / (this.isCramped ? this.#pool.shards : 1);
  }

  /** Whether a new message or task of `size` bytes fits. */
  takesWork(size: number): boolean {
    this.#evictable += EVICTED_PER_BYTE * size;
    return size <= this.room;
  }

  /** Whether an event fits. It needs its size twice, because compaction may have to write it again. */
  takesEvent(size: number): boolean {
    this.#evictable += EVICTED_PER_BYTE * size;
    const free = this.#free;
    // Events could outrun compaction, and take the space that it needs.
    if (this.wantsCompaction && free - size < this.#space * CRAMPED) return false;
    return 2 * size + FOR_REMOVALS <= free;
  }

  /** Not even a small event fits. */
  get isExhausted(): boolean {
    return this.#free < 2 * FOR_REMOVALS;
  }

  spend(bytes: number): void {
    this.#spent += bytes;
  }

  /** Call this after a write. The other shards spend too, so it measures more often as space shrinks. */
  wrote(): void {
    if (this.#spent > this.#measured / 32 / this.#pool.shards) this.measure();
  }

  measure(): void {
    try {
      this.#measured = freeBytesIn(this.#dir);
      this.#spent = 0;
    } catch {
      // The estimate stays. A disk that is broken refuses the next write.
    }
  }
}
