/**
 * A copy without a placement has no members that could vote. It belongs to a move, to a mailbox that is just being
 * created, or to a cluster whose nodes differ in `replicas`. So it waits for a home that is silent, however long. It
 * becomes the home only if that hands over, or no longer exists.
 */

import type { Strides } from '../../base/queues/chores.js';
import type { HomeRecord } from '../../live/control/consume-spec.js';
import { hasLostDisk, memberOf, type Reach } from '../../live/control/placement.js';
import type { Copy } from '../mailboxes/copy.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';

/** A node that is there lists its mailboxes within this time (ms). */
const LISTING_TIME = 60_000;

export class UnplacedCopies {
  /** The other nodes that have a connection. */
  connected: readonly string[] = [];
  readonly #table: MailboxTable;
  /** Each with the time since which its home is known to be missing (monotonic ms), or null. */
  readonly #copies = new Map<Copy, number | null>();

  constructor(table: MailboxTable) {
    this.#table = table;
  }

  get size(): number {
    return this.#copies.size;
  }

  get records(): HomeRecord[] {
    return [...this.#copies.keys()].flatMap((copy) => (isUnplaced(copy) ? copy.record : []));
  }

  /** Call this for each new or restored copy. */
  watch(copy: Copy): void {
    if (isUnplaced(copy)) this.#copies.set(copy, null);
  }

  /** Run this periodically. It calls `takeOver` for each copy whose home no longer exists. */
  *check(reach: Reach, now: number, takeOver: (copy: Copy) => void): Strides {
    for (const [copy, missingSince] of this.#copies) {
      const since = this.#isMissing(copy.record) ? (missingSince ?? now) : null;
      const home = memberOf(copy.record.copyOf!, copy.record.disk!);
      if (!isUnplaced(copy)) this.#copies.delete(copy);
      else if (hasLostDisk(home, reach) || now - (since ?? now) > LISTING_TIME) takeOver(copy);
      else this.#copies.set(copy, since);
      yield;
    }
  }

  /** The home's node lists no such home, or has passed the mailbox on. The mailboxes of a silent node stay listed. */
  #isMissing({ name, copyOf }: HomeRecord): boolean {
    const table = this.#table;
    const isKnown = this.connected.includes(copyOf!) || table.named(name) !== undefined;
    return table.isComplete && isKnown && table.namedOn(copyOf!, name) === undefined;
  }
}

function isUnplaced({ isEnded, record }: Copy): boolean {
  return !isEnded && record.placement === undefined;
}
