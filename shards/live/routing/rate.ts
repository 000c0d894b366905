/**
 * Token buckets that the shards of a node share. A bucket's only shared state is the time until which it is
 * spent, on the machine's monotonic clock. A shard claims a block of tokens by moving that time on, and may use
 * the block once the clock reaches its start. So shards take turns, and most messages cost one subtraction.
 */
import { keyOf, type SharedNumbers } from '../../base/runtime/shared-numbers.js';

/** The table of `SharedNumbers` that holds the buckets. */
export const BUCKETS = 0;
/** An idle bucket saves the tokens of this many milliseconds. */
const BURST = 1000;
/** A block has the tokens of this many milliseconds, and at least one. */
const BLOCK = 20;

export class Bucket {
  /** The agent or type, such as "agent worker-7". */
  readonly owner: string;
  readonly unit: 'messages' | 'bytes' | 'connections';
  readonly perSecond: number;
  /** When the claimed tokens may be used (monotonic ms). */
  readyAt = 0;
  #tokens = 0;
  /** The end of this shard's last claim. It keeps the rate even if the shared table cannot be written. */
  #spentUntil = 0;
  readonly #numbers: SharedNumbers;
  readonly #key: number;

  constructor(numbers: SharedNumbers, owner: string, unit: Bucket['unit'], perSecond: number) {
    this.owner = owner;
    this.unit = unit;
    this.perSecond = perSecond;
    this.#numbers = numbers;
    // A changed rate gets a new bucket. Otherwise a debt from a low rate would outlast the change.
    this.#key = keyOf(`${owner} ${unit} ${perSecond}`);
  }

  /** When all claims have ended (monotonic ms). From then on the bucket is ready on every shard. */
  get freeAt(): number {
    return Math.max(this.#numbers.get(BUCKETS, this.#key), this.#spentUntil);
  }

  isReady(now: number): boolean {
    if (this.#tokens === 0) this.#claim(Math.ceil((this.perSecond * BLOCK) / 1000), now);
    return now >= this.readyAt;
  }

  /** Call it after `isReady`. A large message may overdraw the bucket, and the next one then waits longer. */
  spend(tokens: number, now: number): void {
    this.#tokens -= tokens;
    if (this.#tokens < 0) this.#claim(-this.#tokens, now);
  }

  /** Two shards that claim in the same microseconds may get the same block. */
  #claim(tokens: number, now: number): void {
    this.readyAt = Math.max(this.freeAt, now - BURST);
    this.#spentUntil = this.readyAt + (tokens * 1000) / this.perSecond;
    this.#numbers.set(BUCKETS, this.#key, this.#spentUntil);
    this.#tokens += tokens;
  }
}

/** The buckets that each message of an agent draws on. */
export class Rate {
  readonly buckets: readonly Bucket[];

  constructor(buckets: readonly Bucket[]) {
    this.buckets = buckets;
  }

  /** The bucket that the next message has to wait for, or null. */
  blocker(now: number): Bucket | null {
    const { buckets } = this;
    for (let i = 0; i < buckets.length; i++) if (!buckets[i].isReady(now)) return buckets[i];
    return null;
  }

  /** Pays for a message of `bytes`. Returns false, and pays nothing, if the message has to wait. */
  admit(bytes: number, now: number): boolean {
    if (this.blocker(now) !== null) return false;
    const { buckets } = this;
    for (let i = 0; i < buckets.length; i++) buckets[i].spend(buckets[i].unit === 'bytes' ? bytes : 1, now);
    return true;
  }
}

export const UNLIMITED = new Rate([]);
