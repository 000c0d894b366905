/**
 * A damaged home, or a candidate that was a damaged copy, leaves its mailbox to the other keeper. It serves nobody and
 * proposes nothing, and the winner's announcement deletes it. control/placement.ts has the rule.
 */
import { nameOfCopy } from '../control/consume-spec.js';
import { isCandidate, type MailboxNotice } from '../control/mailbox-notice.js';
import { isAmong, type Keeper, nodeOf, type Placement, type Reach, yields } from '../control/placement.js';
import type { Home } from '../mailboxes/home.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';

/** A keeper that is present, and shows no sign of the mailbox for this long (ms), does not have it. */
const SIGN_WAIT = 60_000;

export function keeperOf(notice: MailboxNotice): Keeper {
  return isCandidate(notice) ? 'copy' : 'home';
}

export class Yielding {
  readonly #table: MailboxTable;
  /** Since when the other keeper has shown no sign (monotonic ms). */
  readonly #unseenSince = new WeakMap<Home, number>();

  constructor(table: MailboxTable) {
    this.#table = table;
  }

  /** Whether the home yields. Call this periodically while it does, so that it notices each sign of the other keeper. */
  applies(home: Home, reach: Reach, now: number): boolean {
    const { placement } = home.notice;
    if (placement === undefined) return false;
    const keeper = keeperOf(home.notice);
    if (!yields(placement, keeper, reach)) return false;
    if (!this.#unseenSince.has(home) || this.#otherMayHaveIt(placement, keeper, reach))
      this.#unseenSince.set(home, now);
    return now - this.#unseenSince.get(home)! < SIGN_WAIT;
  }

  #otherMayHaveIt(
    { name, home, copy, homeStore, copyStore }: Placement,
    keeper: Keeper,
    reach: Reach,
  ): boolean {
    if (
      !reach.hearsAll ||
      !this.#table.isComplete ||
      !isAmong(keeper === 'home' ? copy : home, reach.present)
    )
      return true;
    // No table lists a candidate, but it lists the copy that the candidate fills.
    const copies = [
      nameOfCopy({ name, copyOf: nodeOf(home), store: homeStore || undefined }),
      nameOfCopy({ name, copyOf: nodeOf(copy), store: copyStore }),
    ];
    return (keeper === 'home' ? copies : [name]).some((sign) => this.#table.named(sign) !== undefined);
  }
}
