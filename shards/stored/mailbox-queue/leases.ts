/**
 * A mailbox's messages in flight, each leased for a limited time, and the messages whose lease has expired.
 */

import { CountedMap } from '../../../lib/queues/counted-map.js';
import type { Fifo } from '../../../lib/queues/fifo.js';
import type { TimingWheel } from '../../base/queues/timing-wheel.js';
import type { Consumer } from './consumer.js';
import { EntryState, type MailboxEntry } from './mailbox-entry.js';
import { limitOf } from './tenant-limits.js';

export class Leases {
  /** By offset. The prefetch of the consumers bounds the size. Both maps are made on first use. */
  #held: CountedMap<number, MailboxEntry> | null = null;
  /**
   * Messages whose lease has expired at least once, by offset. The old consumer may still be working on them.
   */
  #overdue: Map<number, MailboxEntry> | null = null;
  readonly #wheel: TimingWheel<MailboxEntry>;

  constructor(wheel: TimingWheel<MailboxEntry>) {
    this.#wheel = wheel;
  }

  get size(): number {
    return this.#held?.size ?? 0;
  }

  get overdue(): number {
    return this.#overdue?.size ?? 0;
  }

  /** The message at `offset`, if `consumer` has it. */
  held(consumer: Consumer, offset: number): MailboxEntry | null {
    const entry = this.#held?.get(offset);
    return entry?.consumer === consumer && !consumer.isRequeueing ? entry : null;
  }

  /**
   * Whether a second delivery is on its way to `consumer`. It may start that one, so no other may get the
   * message.
   */
  isSentAgain(consumer: Consumer, offset: number): boolean {
    const entry = this.held(consumer, offset);
    return consumer.confirms && entry?.heir === consumer && !entry.isConfirmed;
  }

  /** The message at `offset`, if `consumer` let its lease expire. */
  late({ name }: Consumer, offset: number): MailboxEntry | null {
    const entry = this.#overdue?.get(offset);
    const had = entry?.attempts?.some(({ outcome, consumer }) => outcome === 'timeout' && consumer === name);
    return had ? entry! : null;
  }

  begin(entry: MailboxEntry, consumer: Consumer, due: number): void {
    entry.state = EntryState.leased;
    entry.consumer = consumer;
    entry.isConfirmed = false;
    consumer.gave();
    consumer.breaker.gave(entry.offset);
    consumer.inFlight++;
    consumer.inFlightBytes += entry.size;
    consumer.leases.append(entry);
    this.#held ??= new CountedMap();
    this.#held.add(entry.offset, entry);
    this.#wheel.add(entry, due);
    limitOf(entry)?.beginLease();
  }

  /**
   * Moves all leases of `before` to `consumer`, which has reconnected, and adds their messages to `owed`.
   * `entry.heir` records the move until the lease ends. The timers stay, because 10,000 new ones would take 10 ms.
   */
  pass(before: Consumer, consumer: Consumer, owed: Fifo<MailboxEntry>): void {
    for (let entry = before.leases.head; entry !== null; entry = entry.next) {
      entry.consumer = consumer;
      entry.heir = consumer;
      entry.repeated = true;
      entry.isConfirmed = false;
      owed.push(entry);
    }
    consumer.inherit(before);
  }

  renew(entry: MailboxEntry, due: number): void {
    this.#wheel.cancel(entry);
    this.#wheel.add(entry, due);
  }

  /** Lets no lease of `consumer` end before `due`. Its oldest lease ends exactly then. */
  extendAll({ leases }: Consumer, due: number): void {
    for (let entry = leases.head; entry !== null; entry = entry.next) if (entry.due < due) entry.due = due;
    if (leases.head !== null) this.renew(leases.head, due);
  }

  /** Ends the lease, and marks the message ready for another consumer. */
  end(entry: MailboxEntry): void {
    const consumer = entry.consumer!;
    consumer.noteEnded(entry);
    consumer.breaker.released(entry.offset);
    // Only the oldest lease of an absent consumer has the timer that ends the wait, see `extendAll`.
    if (consumer.left && entry === consumer.leases.head && entry.next !== null)
      this.renew(entry.next, entry.due);
    consumer.leases.remove(entry);
    entry.consumer = null;
    entry.heir = null;
    entry.repeated = true;
    entry.state = EntryState.ready;
    this.#held!.delete(entry.offset);
    this.#wheel.cancel(entry);
    limitOf(entry)?.endLease(entry);
  }

  /** The lease was over before its consumer was done. */
  ranOut(entry: MailboxEntry): void {
    this.#overdue ??= new Map();
    this.#overdue.set(entry.offset, entry);
  }

  /** The message has left the mailbox. */
  forget(entry: MailboxEntry): void {
    this.#overdue?.delete(entry.offset);
  }
}
