/**
 * Picks the consumer for a mailbox's next message, and skips consumers that cannot take one now.
 *
 * `least-in-flight` picks the consumer with the fewest unacked messages, so fast consumers get more. Equals
 * take turns. `round-robin` picks each consumer in turn, so all get the same number.
 */
import type { Balance } from '../../../lib/wire/control.js';
import type { Consumer } from './consumer.js';
import type { MailboxEntry } from './mailbox-entry.js';

/** `least-in-flight` compares at most this many consumers, so a large group does not slow each message. */
export const COMPARED = 16;

export class Balancer {
  readonly consumers: Consumer[] = [];
  /** The index of the consumer that is next in turn. */
  #turn = 0;
  /** The index of the consumer picked last. Its turn ends only when it gets a message. */
  #picked = -1;

  add(consumer: Consumer): void {
    this.consumers.push(consumer);
  }

  /** Returns false for an unknown consumer. The others keep their turn. */
  remove(consumer: Consumer): boolean {
    const at = this.consumers.indexOf(consumer);
    if (at < 0) return false;
    this.consumers.splice(at, 1);
    if (at < this.#turn) this.#turn--;
    this.#picked = -1;
    return true;
  }

  /** The consumer for the next message. Null: no consumer can take one now. */
  pick(balance: Balance, now: number, isStandIn = false): Consumer | null {
    const { consumers } = this;
    const count = consumers.length;
    const compared = balance === 'round-robin' ? 1 : COMPARED;
    let best = -1;
    let seen = 0;
    for (let i = 0; i < count && seen < compared; i++) {
      const at = (this.#turn + i) % count;
      if ((isStandIn && !consumers[at].readsStandIns) || !consumers[at].mayTake(now)) continue;
      seen++;
      if (best < 0 || consumers[at].load < consumers[best].load) best = at;
    }
    if (best < 0) return null;
    this.#picked = best;
    return consumers[best];
  }

  /**
   * The available consumer for `entry` with the fewest messages in flight, or null. Skips `consumer`, and any
   * consumer that declined a message after `since`.
   */
  besides(consumer: Consumer, entry: MailboxEntry, now: number, since: number): Consumer | null {
    let best: Consumer | null = null;
    for (const other of this.consumers) {
      if (other === consumer || other.declinedAt > since || !other.mayTake(now) || !other.canRead(entry))
        continue;
      if (best === null || other.inFlight < best.inFlight) best = other;
    }
    return best;
  }

  /** Notes that `consumer` got a message. If it was the one picked, the turn moves on. */
  gave(consumer: Consumer): void {
    const picked = this.#picked;
    if (picked < 0 || this.consumers[picked] !== consumer) return;
    this.#picked = -1;
    this.#turn = picked + 1 >= this.consumers.length ? 0 : picked + 1;
  }
}
