/**
 * A home whose node stops or retires tells its copy which consumers hold its jobs. When the copy takes over,
 * those jobs wait for their consumers. Otherwise they would start on a second consumer.
 */

import type { Lease } from '../../live/control/consume-spec.js';
import { Consumer } from '../mailbox-queue/consumer.js';
import type { Mailbox } from '../mailbox-queue/mailbox.js';

/**
 * A copy takes at most this many requests, with this many leases each. A stopping shard sends no more than that
 * for all its mailboxes, and further jobs are redelivered.
 */
export const MAX_LEASE_REQUESTS = 1024;
export const LEASES_PER_REQUEST = 128;
/** Connected consumers follow a mailbox to its new node within this time (ms). */
export const FOLLOW_WAIT = 5000;

/**
 * Whether all jobs in flight can move without running twice. The new home sends each to its consumer again. The
 * SDK recognises such a repeat, but a JSON client may not.
 */
export function canPassLeases({ inFlight, knownConsumers }: Mailbox): boolean {
  return (
    inFlight <= MAX_LEASE_REQUESTS * LEASES_PER_REQUEST &&
    knownConsumers.every((consumer) => consumer.confirms || consumer.inFlight === 0)
  );
}

export function leasesOf({ knownConsumers }: Mailbox): Lease[] {
  const found: Lease[] = [];
  for (const { name, leases } of knownConsumers)
    for (let entry = leases.head; entry !== null; entry = entry.next)
      found.push({ offset: entry.offset, consumer: name });
  return found;
}

/** The leases that a copy has been told of. */
export class PassedLeases {
  readonly #byName = new Map<string, Consumer>();
  readonly #byOffset = new Map<number, Consumer>();
  #requests = 0;

  add(leases: readonly Lease[]): void {
    if (++this.#requests > MAX_LEASE_REQUESTS) return;
    for (const { offset, consumer: name } of leases) {
      const consumer = this.#byName.getOrInsertComputed(name, () => new Consumer(0, name, 0));
      this.#byOffset.set(offset, consumer);
    }
  }

  holderOf(offset: number): Consumer | undefined {
    return this.#byOffset.get(offset);
  }
}
