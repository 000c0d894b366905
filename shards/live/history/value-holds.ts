/**
 * A local agent's last value waits while older values of its topic are in flight. Behind a congested link that
 * would never end. So after a while the shard holds the other publishers of the topic, as a slow subscriber does.
 */
import type { Exchange } from '../routing/exchange.js';
import { Holds } from '../routing/holds.js';
import type { SenderId } from '../routing/sender-ids.js';

/** How long a value waits before the other publishers are held (ms). A hold refuses HTTP requests. */
const HOLD_AFTER = 1000;

interface Wait {
  readonly since: number;
  readonly holds: Holds;
  /** A value has waited since the last `check`. */
  isRecent: boolean;
}

export class ValueHolds {
  /** By topic. A connection waits for one topic at a time. */
  readonly #waits = new Map<string, Wait>();

  get isEmpty(): boolean {
    return this.#waits.size === 0;
  }

  /** Call each time that a local value has to wait. */
  waits(exchange: Exchange, topic: string): void {
    const wait = this.#waits.get(topic);
    if (wait !== undefined) wait.isRecent = true;
    else this.#waits.set(topic, { since: exchange.clock, holds: new Holds(exchange), isRecent: true });
  }

  /** Call for each value from another engine. `now` is in monotonic ms. */
  arrives(topic: string, from: SenderId, now: number): void {
    const wait = this.#waits.get(topic);
    if (wait === undefined || now - wait.since < HOLD_AFTER || wait.holds.has(from, topic)) return;
    wait.holds.add(from, topic);
  }

  release(topic: string): void {
    this.#waits.get(topic)?.holds.releaseAll();
    this.#waits.delete(topic);
  }

  /** Call periodically. Ends the waits of values whose agents have left. */
  check(): void {
    for (const [topic, wait] of this.#waits) {
      if (!wait.isRecent) this.release(topic);
      wait.isRecent = false;
    }
  }
}
