/**
 * A node that is to leave its cluster for good: the mailboxes that live here go to other nodes, each as a whole copy that takes over. Meanwhile a mailbox hands
 * out nothing, so that nobody gets again what he is at work on, and what comes is refused for the moment in which it changes its home.
 */

import type { Steps } from '../../lib/chores.js';
import type { Exchange } from '../exchange.js';
import type { Home, HomeOffice } from '../mailboxes/home.js';
import type { Homes } from '../mailboxes/homes.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import { encodeTalk } from '../talk.js';
import type { Copies } from './copies.js';
import type { Replication } from './replication.js';

/** So long a mailbox waits for acks of what its consumers have (ms); then they get it again, flagged, from its next home. */
const PATIENCE = 5000;
/** Mailboxes on their way at a time. */
const MOST = 64;

export class Retiring {
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #office: Pick<HomeOffice, 'touch'>;
  readonly #homes: Homes;
  readonly #copies: Copies;
  readonly #replication: Replication;
  #isOn: boolean;
  /** Since when they hand out nothing (monotonic ms). */
  readonly #resting: WeakMap<Home, number>;

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    homes: Homes,
    copies: Copies,
    replication: Replication,
    office: Pick<HomeOffice, 'touch'>,
  ) {
    this.#exchange = exchange;
    this.#table = table;
    this.#office = office;
    this.#homes = homes;
    this.#copies = copies;
    this.#replication = replication;
    this.#isOn = false;
    this.#resting = new WeakMap();
  }

  /** Mailboxes and copies on all shards of this node. It is at least 1 while a shard has not told of its own. */
  get left(): number {
    const { slot, shards } = this.#exchange.settings;
    let left = this.#homes.size + this.#copies.size;
    for (let other = 0; other < shards; other++)
      if (other !== slot) left += this.#table.countIn(other) || Number(!this.#table.hasHeard(other));
    return left;
  }

  /** Somebody asks this shard: so it tells all workers of the node. */
  tell(): void {
    const bytes = encodeTalk({ t: 'retire' });
    for (const peer of this.#exchange.peers) peer?.tell(bytes);
    this.begin();
  }

  begin(): void {
    if (this.#isOn) return;
    this.#isOn = true;
    this.#copies.retire();
    this.#exchange.tick();
  }

  /** Now and then. */
  check(): void {
    if (this.#isOn) this.#exchange.chores.background('retiring', this.#handOverSome());
  }

  *#handOverSome(): Steps {
    let left = MOST;
    for (const home of this.#homes.all()) {
      if (home.isOutranked) this.#resting.delete(home);
      else if (!home.isRestoring && !home.isShut) {
        this.#step(home);
        if (--left === 0) return;
      }
      yield;
    }
  }

  #step(home: Home): void {
    const { replica, mailbox } = home;
    if (replica === null) this.#replication.begin(home);
    if (replica === null || home.isHandedOver) return;
    if (!replica.isWhole) {
      // The node that was to have it may be gone for good.
      if (home.isResting) this.#office.touch(home);
      home.isResting = false;
      this.#resting.delete(home);
      return;
    }
    const { clock } = this.#exchange;
    const since = this.#resting.get(home) ?? clock;
    this.#resting.set(home, since);
    home.isResting = true;
    if (mailbox.inFlight === 0 || clock - since > PATIENCE) this.#replication.handOver(replica);
  }
}
