/** Keeps jobs from the agents that recovery routes around, and from all consumers of a paused mailbox. */

import { countVisits, type Strides } from '../../base/queues/chores.js';
import type { Consumer } from '../mailbox-queue/consumer.js';
import type { Home } from './home.js';
import type { Homes } from './homes.js';
import type { Mailboxes } from './mailboxes.js';

type Owner = Pick<Mailboxes, 'chores' | 'takeAway' | 'touch'>;

export class Withholding {
  readonly #homes: Homes;
  readonly #owner: Owner;
  #avoided: ReadonlySet<string> = new Set();
  #paused: ReadonlySet<string> = new Set();
  #awaitsOrders = false;

  constructor(homes: Homes, owner: Owner) {
    this.#homes = homes;
    this.#owner = owner;
  }

  /** Withholds all jobs until the next `set`. Consumers on other shards attach before a new shard has its orders. */
  awaitOrders(): void {
    this.#awaitsOrders = true;
  }

  /** Replaces the ids of the avoided agents, and the names of the paused mailboxes. */
  set(avoided: readonly string[], paused: readonly string[]): void {
    if (!this.#awaitsOrders && hasExactly(this.#avoided, avoided) && hasExactly(this.#paused, paused)) return;
    this.#awaitsOrders = false;
    this.#avoided = new Set(avoided);
    this.#paused = new Set(paused);
    this.#owner.chores.start('routing around agents', this.#applyToAll());
  }

  isPaused(mailbox: string): boolean {
    return this.#paused.has(mailbox);
  }

  /** Call this for each consumer that has attached. It may have inherited jobs from its last connection. */
  apply(home: Home, consumer: Consumer): void {
    const isAvoided = this.#avoided.has(consumer.name);
    const wasPaused = consumer.isPaused;
    consumer.isPaused = isAvoided || this.#awaitsOrders || this.isPaused(home.notice.name);
    if (wasPaused && !consumer.isPaused) this.#owner.touch(home);
    // Nobody else can take the jobs of an agent's own mailbox.
    if (!isAvoided || home.notice.kind === 'agent' || consumer.inFlight === 0) return;
    this.#owner.takeAway(home, consumer);
    // The ban would outlast the order.
    consumer.ban = null;
  }

  *#applyToAll(): Strides {
    for (const home of this.#homes.all()) {
      countVisits(home.consumers.size);
      for (const consumer of home.mailbox.knownConsumers) this.apply(home, consumer);
      yield;
    }
  }
}

function hasExactly(set: ReadonlySet<string>, names: readonly string[]): boolean {
  return set.size === new Set(names).size && names.every((name) => set.has(name));
}
