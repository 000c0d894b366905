/**
 * Keeps a removed mailbox known for a while, in case it has moved. The new home's notice may arrive after the
 * old home's removal. A publisher must not get an ack in between, because the mailbox would miss the message.
 */
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';

/** A tombstone lasts this long (ms). */
const MAX_AGE = 10_000;

interface Tombstone {
  since: number;
  /**
   * The mailbox's node knows another home. Or the node was given up and returned without the mailbox, so a
   * copy is about to take over.
   */
  readonly hasMoved: boolean;
}

export class Tombstones {
  readonly #table: MailboxTable;
  /** Removed remote mailboxes that the shards still know, by local handle. */
  readonly #foreign = new Map<number, Tombstone>();
  /** Removed local mailboxes that have another home, with the time of removal. */
  readonly #own = new Map<number, number>();

  constructor(table: MailboxTable) {
    this.#table = table;
  }

  /** A mailbox was removed from this node. `now` is monotonic ms. */
  leave(handle: number, now: number): void {
    const name = this.#table.find(handle)?.notice.name ?? '';
    this.#table.remove(handle);
    this.#own.delete(handle);
    if (this.#table.named(name) !== undefined) this.#own.set(handle, now);
  }

  hasMoved(handle: number): boolean {
    return this.#own.has(handle);
  }

  /** A mailbox was removed from another node. See `Tombstone` for `hasMoved`. */
  told(handle: number, hasMoved: boolean, now: number): void {
    this.#foreign.set(handle, { since: now, hasMoved });
  }

  /**
   * Yields each handle that may now be forgotten, and null for every other stride. `knowsCluster` says whether
   * every live node has reported its mailboxes. While `isCutOff` from some node, the new home may be there.
   */
  *due(now: number, knowsCluster: () => boolean, isCutOff: boolean): Generator<number | null> {
    for (const [handle, since] of this.#own) {
      if (now - since <= MAX_AGE) break;
      this.#own.delete(handle);
      yield null;
    }
    for (const [handle, tombstone] of this.#foreign) {
      if (isCutOff && tombstone.hasMoved) tombstone.since = now;
      const { since, hasMoved } = tombstone;
      const stays = now - since < MAX_AGE && this.#isOnlyHome(handle) && (hasMoved || !knowsCluster());
      if (!stays) this.#foreign.delete(handle);
      yield stays ? null : handle;
    }
  }

  /** Whether the mailbox takes publishes and has no other known home. */
  #isOnlyHome(handle: number): boolean {
    const ref = this.#table.find(handle);
    if (ref === undefined || ref.notice.kind === 'copy') return false;
    return ref.rival === null && this.#table.named(ref.notice.name) === ref;
  }
}
