/**
 * The new connections of a port with TLS, until a shard has time for their handshakes. They wait in one queue, so
 * shards that start during a burst take their part of it.
 */
import { Fifo } from '../../../lib/queues/fifo.js';
import type { PendingConnection } from '../../base/runtime/socket-handle.js';

/** Their data stays in the kernel, so each costs one descriptor. */
const MAX_WAITING = 16_384;
/** A shard's own queue is filled to this length, every REFILL_INTERVAL ms. Agents that move wait behind it. */
export const HANDSHAKES_AHEAD = 16;
const REFILL_INTERVAL = 5;
/**
 * The waiting connections that justify one more shard. A short burst is over before a shard has started, so a
 * few count only once the queue has lasted for LASTING ms.
 */
const PER_SHARD = { atOnce: 256, lasting: 8 };
const LASTING = 250;

export class HandshakeQueue {
  readonly #waiting = new Fifo<PendingConnection>();
  readonly #offer: (pending: PendingConnection) => boolean;
  #timer: NodeJS.Timeout | undefined;
  #since = 0;

  /** `offer` returns false if no shard has time for the connection now. */
  constructor(offer: (pending: PendingConnection) => boolean) {
    this.#offer = offer;
  }

  get size(): number {
    return this.#waiting.length;
  }

  /** The number of shards that the waiting connections could keep busy. */
  get shardsWanted(): number {
    const isLasting = performance.now() - this.#since > LASTING;
    return 1 + Math.floor(this.size / (isLasting ? PER_SHARD.lasting : PER_SHARD.atOnce));
  }

  /** Returns false if the queue is full. */
  add(pending: PendingConnection): boolean {
    if (this.size >= MAX_WAITING) return false;
    if (this.size === 0 && this.#offer(pending)) return true;
    this.#waiting.push(pending);
    if (this.#timer === undefined) this.#since = performance.now();
    this.#timer ??= setInterval(() => this.refill(), REFILL_INTERVAL);
    return true;
  }

  refill(): void {
    while (this.size > 0 && this.#offer(this.#waiting.first()!)) this.#waiting.shift();
    if (this.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }
}
