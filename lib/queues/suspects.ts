/**
 * Messages that were in flight beside others at two or more crashes of consumers. Any of them may be the cause. So a consumer gets a suspect
 * alone, and nothing else until it is done. If it crashes then, the cause is known.
 */
import { isSuspect } from './attempts.js';
import type { Consumer } from './consumer.js';
import { EntryState, type MailboxEntry } from './mailbox-entry.js';

export class Suspects {
  readonly #all: Set<MailboxEntry>;

  constructor() {
    this.#all = new Set();
  }

  /** After `entry` has failed, or came into the mailbox with failures. */
  look(entry: MailboxEntry): void {
    if (isSuspect(entry)) this.#all.add(entry);
  }

  /** `entry` has left the mailbox. */
  forget(entry: MailboxEntry): void {
    this.#all.delete(entry);
  }

  /** Whether `consumer` may get one more message. While suspects wait, all consumers finish first what they have in hand. */
  admit({ inFlight, leases }: Consumer): boolean {
    if (this.#all.size === 0 || inFlight === 0) return true;
    if (this.#all.has(leases.head!)) return false;
    for (const { state } of this.#all) if (state === EntryState.ready) return false;
    return true;
  }
}
