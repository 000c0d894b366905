/**
 * Counts the bytes of a shard's pool against the limit of the node, and against each client's portion of it. The
 * requests of one HTTP client reach all shards, so each shard publishes its counts for the others.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { keyOf, type SharedNumbers } from '../../base/runtime/shared-numbers.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUCKETS } from '../../live/routing/rate.js';

export interface PayloadLimits {
  readonly maxMessage: number;
  readonly payloadPool: number;
}

/** One client may fill this part of the pool. */
const FRACTION = 1 / 4;
/** A payload counts as at least this many bytes, which bounds their number. */
const LEAST_BYTES = 16 * 1024;
/** A shard keeps up to this part of a client's portion for its next payloads. Counting anew reads the counts of all shards. */
const SPARE = 1 / 32;
/** The account of all clients together. No client has this name. */
const ALL = '';
const SHORT_OF_MEMORY =
  'The node is near its memory limit, and takes few large payloads at a time. Send this one later, or give the node more memory.';

export class PoolRoom {
  readonly #exchange: Exchange;
  readonly #numbers: SharedNumbers;
  readonly #size: number;
  readonly #portion: number;
  readonly #maxMessage: number;
  /** Urgent payloads have room for one largest more, so they do not wait for the slow readers of others. */
  readonly #urgentPortion: number;
  /** The bytes on this shard, by account. */
  readonly #used = new Map<string, number>();
  /** The bytes of `#used` that no payload takes now, by client. */
  readonly #spare = new Map<string, number>();

  constructor(exchange: Exchange, numbers: SharedNumbers, { maxMessage, payloadPool }: PayloadLimits) {
    this.#exchange = exchange;
    this.#numbers = numbers;
    this.#size = payloadPool;
    this.#maxMessage = maxMessage;
    this.#portion = Math.max(maxMessage, Math.floor(payloadPool * FRACTION));
    this.#urgentPortion = this.#portion + maxMessage;
  }

  /** Call this periodically. Returns the bytes of this shard's payloads. */
  settle(): number {
    for (const [owner, bytes] of this.#spare) this.#count(owner, -bytes);
    this.#spare.clear();
    return this.#used.get(ALL) ?? 0;
  }

  /** Returns the function that gives the bytes back. Further calls of it do nothing. Throws POOL_FULL. */
  take(owner: string, size: number, isUrgent = false): () => void {
    let bytes = Math.max(size, LEAST_BYTES);
    const spare = this.#spare.get(owner) ?? 0;
    if (spare >= bytes && !this.#exchange.memory.isShort) this.#spare.set(owner, spare - bytes);
    else this.#takeOfNode(owner, bytes, isUrgent);
    return () => {
      const kept = (this.#spare.get(owner) ?? 0) + bytes;
      if (kept <= this.#portion * SPARE) this.#spare.set(owner, kept);
      else this.#count(owner, -bytes);
      bytes = 0;
    };
  }

  #takeOfNode(owner: string, bytes: number, isUrgent: boolean): void {
    // A shard writes before it reads. Of two shards that want the last room, at least one sees the other.
    this.#count(owner, bytes);
    const isOverPortion = this.#usedOnNode(owner) > (isUrgent ? this.#urgentPortion : this.#portion);
    // An upload does not say whether it is a result. Results must go on, so one largest payload always fits.
    const { isShort } = this.#exchange.memory;
    if (!isOverPortion && this.#usedOnNode(ALL) <= (isShort ? this.#maxMessage : this.#size)) return;
    this.#count(owner, -bytes);
    if (this.#spare.size > 0) {
      this.settle();
      this.#takeOfNode(owner, bytes, isUrgent);
      return;
    }
    if (isShort) throw new FlowbusError('POOL_FULL', SHORT_OF_MEMORY);
    const text = `Large payloads of ${owner} wait for their readers, and fill its portion of payloadPool (${this.#portion} bytes). Send this one later.`;
    throw new FlowbusError('POOL_FULL', isOverPortion ? text : undefined);
  }

  #count(owner: string, change: number): void {
    const { slot, incarnation } = this.#exchange.settings;
    for (const account of [owner, ALL]) {
      const bytes = (this.#used.get(account) ?? 0) + change;
      if (bytes === 0) this.#used.delete(account);
      else this.#used.set(account, bytes);
      this.#numbers.set(BUCKETS, keyOfCount(account, slot, incarnation), bytes);
    }
  }

  #usedOnNode(account: string): number {
    let used = this.#used.get(account) ?? 0;
    for (const peer of this.#exchange.peers)
      if (peer?.listening)
        used += this.#numbers.get(BUCKETS, keyOfCount(account, peer.slot, peer.incarnation));
    return used;
  }
}

/** With the incarnation in the key, the counts of a killed shard end with it. */
function keyOfCount(account: string, slot: number, incarnation: number): number {
  return keyOf(`pool ${slot} ${incarnation} ${account}`);
}
