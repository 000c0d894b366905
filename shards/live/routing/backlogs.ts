/** The memory for all backlogs. Stuck subscribers must not use it up, or healthy ones would lose messages. */

import { type Chores, LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { ChunkPool } from '../../base/queues/chunks.js';
import { type LimitTables, Pool } from '../../base/runtime/node-limits.js';
import { releasePages } from '../../base/runtime/release-pages.js';

/** Memory is tight when less than this fraction is free. */
const TIGHT = 1 / 8;
/** While memory is tight, one backlog may take this fraction of the free memory. */
const TIGHT_FRACTION = 1 / 32;
/**
 * Once half of the memory is used, a backlog counts as full at this fraction of the free memory. It is far
 * below `TIGHT_FRACTION`, where messages are dropped, because publishers cannot stop at once.
 */
const FAIR_PORTION = TIGHT_FRACTION / 8;
/** Every backlog may grow to this size as long as any memory is free. */
export const SMALL_BACKLOG = 64 * 1024;

type Sessions = () => Iterable<{ readonly queue: { shedIfStuck(): boolean } }>;

export class Backlogs {
  /** The node is short of memory, whatever the backlogs take. */
  isShort = false;
  readonly #chunks: ChunkPool;
  readonly #pool: Pool;

  constructor(size: number, limitTables: LimitTables, chunks: ChunkPool) {
    this.#chunks = chunks;
    this.#pool = new Pool(size, limitTables, 'backlogs');
    // Release the memory that this slot's previous process had reserved.
    this.#pool.settle(this.#pool.block);
  }

  /** Bytes that the node has left. */
  get room(): number {
    return this.#pool.room(this.#chunks.held);
  }

  get #isHalfFree(): boolean {
    return this.room > this.#pool.size / 2;
  }

  get #isTight(): boolean {
    return this.room < this.#pool.size * TIGHT;
  }

  get #shedsStuck(): boolean {
    return this.isShort || this.#isTight;
  }

  /** Whether a backlog may grow to `bytes`, which may take one more chunk. */
  allows(bytes: number, isEvictable: boolean): boolean {
    if (
      bytes > SMALL_BACKLOG &&
      (isEvictable ? this.#shedsStuck : this.#isTight && bytes > this.room * TIGHT_FRACTION)
    )
      return false;
    return this.#pool.covers(this.#chunks.held + this.#chunks.largest);
  }

  /**
   * How many times each byte counts in a backlog of `bytes` that holds publishers from `high` on. The weight is
   * above 1 when the fair portion is below `high`, because the limits of all backlogs may exceed the memory.
   */
  weightOf(bytes: number, high: number): number {
    if (bytes <= SMALL_BACKLOG || this.#isHalfFree) return 1;
    return Math.ceil(high / Math.max(SMALL_BACKLOG, this.room * FAIR_PORTION));
  }

  /** Whether other queues may borrow more. Half of the memory stays for subscribers. */
  get canLend(): boolean {
    return !this.isShort && this.#isHalfFree && this.#pool.covers(this.#chunks.held);
  }

  /** Counts `bytes` of another queue as used. A negative number returns them. */
  lend(bytes: number): void {
    this.#chunks.held += bytes;
  }

  /** Called periodically. Returns unused blocks to the node, and unused chunks to the system. */
  check(chores: Chores, sessions: Sessions = () => []): void {
    this.#settle();
    chores.background('releasing chunks', this.#releasing());
    if (this.#shedsStuck) chores.background('shedding stuck backlogs', this.#shedding(sessions));
  }

  *#releasing(): Strides {
    for (const { bytes } of this.#chunks.surplus(this.isShort)) {
      releasePages(bytes);
      yield;
    }
  }

  /** While memory is tight, stuck sessions drop a little each, in rounds. */
  *#shedding(sessions: Sessions): Strides {
    for (let hasShed = true; hasShed;) {
      hasShed = false;
      for (const session of sessions()) {
        if (!this.#shedsStuck) return;
        if (session.queue.shedIfStuck()) {
          hasShed = true;
          this.#settle();
          yield LONG_STRIDE;
        } else yield;
      }
    }
  }

  /** One spare block keeps light traffic away from the shared table. */
  #settle(): void {
    this.#pool.settle(this.#chunks.held + Math.max(0, Math.min(this.#pool.block, this.room)));
  }
}
