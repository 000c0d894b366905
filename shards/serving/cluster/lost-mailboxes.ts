/**
 * Damage may take whole mailboxes from a node, which then no longer lists them. They must stay known until their copies have
 * taken over. Otherwise their tasks would be unknown, and agents would create them again.
 */
import { type Reach, yields } from '../../live/control/placement.js';
import type { AbsentNotice } from './node-messages.js';

/** A node may learn of its damage only after it has listed its mailboxes. That takes far less than this (ms). */
const NEWS_WAIT = 10_000;

export class LostMailboxes {
  /** By the id of the placement, oldest first. The number of known mailboxes bounds them. */
  readonly #doubted = new Map<string, { readonly notice: AbsentNotice; readonly until: number }>();

  /** The mailbox was known on a node that may no longer have it. `notice.handle` is the handle on that node. */
  doubt(notice: AbsentNotice, now: number): void {
    if (notice.placement === undefined) return;
    this.#doubted.delete(notice.placement.id);
    this.#doubted.set(notice.placement.id, { notice, until: now + NEWS_WAIT });
  }

  /** Returns the lost mailboxes, as those of an absent node that has the name of the damaged member. */
  take(reach: Reach, now: number, isListed: (notice: AbsentNotice) => boolean): AbsentNotice[] {
    const lost: AbsentNotice[] = [];
    for (const [id, { notice, until }] of this.#doubted) {
      const placement = notice.placement!;
      const isDamaged = yields(placement, 'home', reach);
      if (isDamaged && !isListed(notice)) lost.push({ ...notice, node: placement.home });
      if (isDamaged || now > until) this.#doubted.delete(id);
    }
    return lost;
  }
}
