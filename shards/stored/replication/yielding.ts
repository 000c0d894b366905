/**
 * A damaged home, or a candidate that was a damaged copy, leaves its mailbox to the other keeper. It serves nobody and
 * proposes nothing, and the winner's announcement deletes it. control/placement.ts has the rule.
 */
import { nameOfCopy } from '../../live/control/consume-spec.js';
import { isCandidate, type MailboxNotice } from '../../live/control/mailbox-notice.js';
import {
  isAmong,
  type Keeper,
  nodeOf,
  type Placement,
  type Reach,
  yields,
} from '../../live/control/placement.js';
import type { Home } from '../mailboxes/home.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';

/** If a whole keeper lists all that it has, and shows no sign of the mailbox for this long (ms), the mailbox was removed. */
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

  applies({ notice }: Home, reach: Reach): boolean {
    return notice.placement !== undefined && yields(notice.placement, keeperOf(notice), reach);
  }

  /** Whether the home yields to a keeper without the mailbox. Call this periodically, so that it notices each sign. */
  wasRemoved(home: Home, reach: Reach, now: number): boolean {
    const { notice } = home;
    if (
      home.role.hasSuccessor ||
      !this.applies(home, reach) ||
      this.#otherMayHaveIt(notice.placement!, keeperOf(notice), reach)
    )
      this.#unseenSince.delete(home);
    else if (!this.#unseenSince.has(home)) this.#unseenSince.set(home, now);
    return now - (this.#unseenSince.get(home) ?? now) >= SIGN_WAIT;
  }

  #otherMayHaveIt(
    { name, id, home, copy, homeStore, copyStore }: Placement,
    keeper: Keeper,
    reach: Reach,
  ): boolean {
    const other = keeper === 'home' ? copy : home;
    if (!reach.hearsAll || !this.#table.isComplete || !isAmong(other, reach.listsAll ?? [])) return true;
    if (keeper === 'copy') {
      for (let ref = this.#table.named(name) ?? null; ref !== null; ref = ref.rival)
        if (ref.notice.placement?.id === id) return true;
      return false;
    }
    // No table lists a candidate, but it lists the copy that the candidate fills.
    const copies = [
      nameOfCopy({ name, copyOf: nodeOf(home), store: homeStore || undefined }),
      nameOfCopy({ name, copyOf: nodeOf(copy), store: copyStore }),
    ];
    return copies.some((sign) => this.#table.named(sign) !== undefined);
  }
}
