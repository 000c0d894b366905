/**
 * In a rolling deploy, a worker may refuse a job that another worker's code can run. The job then waits for a consumer
 * that has not refused it, however busy that is. A worker that connects again may have new code, and is a new consumer.
 */
import type { Consumer } from './consumer.js';
import type { MailboxEntry } from './mailbox-entry.js';

export class Refusals {
  /** By the offset of a job: the consumers that have refused it. */
  readonly #refusers = new Map<number, WeakSet<Consumer>>();
  readonly #waiting = new Set<MailboxEntry>();
  /** By consumer: the waiting jobs that it may get, oldest first. So an idle refuser costs no search. */
  readonly #queues = new Map<Consumer, Set<MailboxEntry>>();

  get hasWaiting(): boolean {
    return this.#waiting.size > 0;
  }

  /** The consumer that has the lease of `entry` has refused it. */
  add({ offset, consumer }: MailboxEntry): void {
    this.#refusers.getOrInsertComputed(offset, () => new WeakSet()).add(consumer!);
  }

  has({ offset }: MailboxEntry): boolean {
    return this.#refusers.has(offset);
  }

  isRefuser(consumer: Consumer, { offset }: MailboxEntry): boolean {
    return this.#refusers.get(offset)?.has(consumer) === true;
  }

  /** Whether the consumer may still run the job. A pause of its mailbox will end, but its drain will not. */
  isCandidate(consumer: Consumer, entry: MailboxEntry): boolean {
    return isStaying(consumer) && consumer.canRead(entry) && !this.isRefuser(consumer, entry);
  }

  hasCandidate(consumers: readonly Consumer[], entry: MailboxEntry): boolean {
    return consumers.some((consumer) => this.isCandidate(consumer, entry));
  }

  isWaiting(entry: MailboxEntry): boolean {
    return this.#waiting.has(entry);
  }

  /** Lets the job wait for a candidate. Call `review` first. */
  wait(entry: MailboxEntry): void {
    this.#waiting.add(entry);
    for (const [consumer, queue] of this.#queues) if (this.isCandidate(consumer, entry)) queue.add(entry);
  }

  endWait(entry: MailboxEntry): void {
    if (this.#waiting.delete(entry)) for (const queue of this.#queues.values()) queue.delete(entry);
  }

  /** The job has left its mailbox. */
  forget({ offset }: MailboxEntry): void {
    this.#refusers.delete(offset);
  }

  /** A waiting job, and a candidate that has room for it. The candidates take turns. */
  match(now: number): { entry: MailboxEntry; consumer: Consumer } | null {
    if (!this.hasWaiting) return null;
    for (const [consumer, queue] of this.#queues) {
      const [entry] = queue;
      if (entry === undefined || !consumer.mayTake(now)) continue;
      this.#queues.delete(consumer);
      this.#queues.set(consumer, queue);
      return { entry, consumer };
    }
    return null;
  }

  /** Follows the consumers that have come and gone. Returns the waiting jobs that have lost their last candidate. */
  review(consumers: readonly Consumer[]): MailboxEntry[] {
    const orphans = new Set<MailboxEntry>();
    for (const [consumer, queue] of this.#queues) {
      if (isStaying(consumer)) continue;
      this.#queues.delete(consumer);
      for (const entry of queue) if (!this.hasCandidate(consumers, entry)) orphans.add(entry);
    }
    for (const consumer of consumers)
      if (isStaying(consumer) && !this.#queues.has(consumer))
        this.#queues.set(
          consumer,
          new Set(this.#waiting.values().filter((one) => this.isCandidate(consumer, one))),
        );
    return [...orphans];
  }
}

function isStaying({ left, prefetch, isDismissed, isSuperseded }: Consumer): boolean {
  return !left && prefetch > 0 && !isDismissed && !isSuperseded;
}
