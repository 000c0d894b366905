/** The messages of a mailbox that consumers have in hand, each for so long, and those that somebody had for longer. */
import type { Consumer } from './consumer.js';
import { CountedMap } from './counted-map.js';
import { EntryState, type MailboxEntry } from './mailbox-entry.js';
import type { TimingWheel } from './timing-wheel.js';

export class Leases {
  /** By offset; as many as all consumers may have in flight. */
  readonly #held: CountedMap<number, MailboxEntry>;
  /** Those whose lease was over once, by offset: who had them then may still be at work on them. */
  readonly #overdue: Map<number, MailboxEntry>;
  readonly #wheel: TimingWheel<MailboxEntry>;

  constructor(wheel: TimingWheel<MailboxEntry>) {
    this.#held = new CountedMap();
    this.#overdue = new Map();
    this.#wheel = wheel;
  }

  get size(): number {
    return this.#held.size;
  }

  get overdue(): number {
    return this.#overdue.size;
  }

  /** The message at `offset`, if `consumer` has it. */
  held(consumer: Consumer, offset: number): MailboxEntry | null {
    const entry = this.#held.get(offset);
    return entry?.consumer === consumer ? entry : null;
  }

  /** Whether the message is on its way to `consumer` a second time. The consumer may begin with that delivery, so no other one may get it. */
  isSentAgain(consumer: Consumer, offset: number): boolean {
    const entry = this.held(consumer, offset);
    return consumer.confirms && entry?.heir === consumer && !entry.isConfirmed;
  }

  /** The message at `offset`, if `consumer` had it when its lease was over. */
  late({ name }: Consumer, offset: number): MailboxEntry | null {
    if (this.#overdue.size === 0) return null;
    const entry = this.#overdue.get(offset);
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
    this.#held.add(entry.offset, entry);
    this.#wheel.add(entry, due);
  }

  /** `consumer`, which has come back, has it instead of the one that it was before; `heir` of the entry says so until the lease ends. */
  pass(entry: MailboxEntry, consumer: Consumer): void {
    this.end(entry);
    this.begin(entry, consumer, entry.due);
    entry.heir = consumer;
  }

  renew(entry: MailboxEntry, due: number): void {
    this.#wheel.cancel(entry);
    this.#wheel.add(entry, due);
  }

  /** Its consumer has it no more, and it is ready for another one. */
  end(entry: MailboxEntry): void {
    const consumer = entry.consumer!;
    consumer.inFlight--;
    consumer.inFlightBytes -= entry.size;
    consumer.breaker.released(entry.offset);
    consumer.leases.remove(entry);
    entry.consumer = null;
    entry.heir = null;
    entry.repeated = true;
    entry.state = EntryState.ready;
    this.#held.delete(entry.offset);
    this.#wheel.cancel(entry);
  }

  /** The lease was over before its consumer was done. */
  ranOut(entry: MailboxEntry): void {
    this.#overdue.set(entry.offset, entry);
  }

  /** The message has left the mailbox. */
  forget(entry: MailboxEntry): void {
    this.#overdue.delete(entry.offset);
  }
}
