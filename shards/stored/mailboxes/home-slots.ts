/** Hashes the names of mailboxes to the shards of a node. */

import { Placement } from '../../live/routing/placement.js';

export class HomeSlots {
  readonly #placement: Placement;

  /** A name whose shard is no candidate goes to the next candidate on the ring. */
  constructor(shards: number, isCandidate: (slot: number) => boolean = () => true) {
    this.#placement = new Placement(shards, { isLive: isCandidate, connections: () => 0 });
  }

  /** If the candidates are the active shards, an agent's own mailbox is on the shard of its connections. */
  ofName(mailbox: string): number {
    return this.#placement.place(mailbox.replace(/^agent:/, ''));
  }
}
