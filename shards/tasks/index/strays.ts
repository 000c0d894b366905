/**
 * The messages with a brief mark that have come before their task's record. A moving mailbox sends its events before its
 * jobs, and a retry stores the new job behind the old events. They are all in the mailbox, so its limits bound them.
 */

import { EntryState, type MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Head, Mark } from '../../stored/marks/mark.js';

export interface Stray {
  readonly entry: MailboxEntry;
  readonly mark: Mark;
}

export class Strays {
  /** By address: the records of messages that have not come back from the journal, until all others have. */
  readonly lostHeads = new Map<string, Head>();
  /** By address, in the order of their arrival. */
  readonly #all = new Map<string, Stray[]>();

  get addresses(): string[] {
    return [...this.#all.keys()];
  }

  add(entry: MailboxEntry, mark: Mark): void {
    const { address } = mark.task;
    if (this.#all.get(address)?.push({ entry, mark }) === undefined)
      this.#all.set(address, [{ entry, mark }]);
  }

  /** Takes out the strays of this task, up to those of the given round. */
  take(address: string, round = Number.POSITIVE_INFINITY): Stray[] {
    const all = this.#all.get(address) ?? [];
    const later = all.filter(({ mark }) => (mark.round ?? 0) > round);
    if (later.length > 0) this.#all.set(address, later);
    else this.#all.delete(address);
    return all.filter(({ entry, mark }) => (mark.round ?? 0) <= round && entry.state !== EntryState.gone);
  }
}
