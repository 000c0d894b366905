/**
 * Chooses the shard of a new mailbox. A job that crosses shards wakes a second process, so the first mailboxes
 * stay on the shards that run anyway. Mailboxes never move with the load, so further ones start further shards.
 *
 * The hash of a name ranks all shards, and the first *candidate* wins. Engines learn of a new shard at different
 * moments, so they may disagree. Still no two shards create one mailbox:
 *
 * - A shard creates a mailbox only if its own choice is itself. Otherwise it names the shard to ask instead.
 * - A shard that has started stays a candidate, even while it is down. Of two shards that know each other, only
 *   the one with the higher rank can choose itself.
 * - A new shard creates nothing before the earlier ones have listed their mailboxes (`MailboxTable.isComplete`).
 *   They do that after its greeting, so it knows all that they created without knowing it.
 *
 * In a cluster the gateway asks, and may pass shard 0 over. cluster/new-homes.ts says why that is safe.
 */

import type { Sleepers } from '../../live/routing/sleepers.js';
import { HomeSlots } from './home-slots.js';
import type { MailboxTable } from './mailbox-table.js';

/**
 * The node takes one more shard for this many mailboxes. A larger number saves processes, but more mailboxes
 * share one core if they get busy later.
 */
export const MAILBOXES_PER_SHARD = 4;

export class HomeChoice {
  readonly #shards: number;
  readonly #sleepers: Sleepers;
  readonly #table: Pick<MailboxTable, 'countIn'>;
  readonly #ofCandidates: HomeSlots;
  /** The number of shards that the node's mailboxes ask for. */
  #wanted = 1;
  #sparesFirst = false;

  constructor(shards: number, sleepers: Sleepers, table: Pick<MailboxTable, 'countIn'>) {
    this.#shards = shards;
    this.#sleepers = sleepers;
    this.#table = table;
    this.#ofCandidates = new HomeSlots(shards, (slot) => this.#isCandidate(slot));
  }

  /** The shard may sleep, see `Sleepers.whenAwake`. With `sparesFirst`, shard 0 is chosen only if no other has started. */
  slotFor(name: string, sparesFirst = false): number {
    this.#sparesFirst = sparesFirst;
    let mailboxes = 0;
    for (let slot = 0; slot < this.#shards; slot++) mailboxes += this.#table.countIn(slot);
    this.#wanted = 1 + Math.floor(mailboxes / MAILBOXES_PER_SHARD);
    return Math.max(0, this.#ofCandidates.ofName(name));
  }

  /** A sleeping shard counts if it is wanted, unless it has found no room in shared memory. */
  #isCandidate(slot: number): boolean {
    if (slot === 0) return !this.#sparesFirst;
    return !this.#sleepers.has(slot) || (slot < this.#wanted && this.#sleepers.hostFor(slot) === slot);
  }
}
