/**
 * A stopping home tells its copy which consumers hold its tasks. When the copy takes over, those tasks wait for
 * their consumers. Otherwise each restart of a node would run them twice.
 */
import { Consumer } from '../../../lib/queues/consumer.js';
import type { Mailbox } from '../../../lib/queues/mailbox.js';
import type { Lease } from '../../control/consume-spec.js';

/** A stopping shard sends at most this many requests, with this many leases each. Further tasks are redelivered. */
export const MAX_LEASE_REQUESTS = 1024;
export const LEASES_PER_REQUEST = 128;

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
      const consumer = this.#byName.get(name) ?? new Consumer(0, name, 0);
      this.#byName.set(name, consumer);
      this.#byOffset.set(offset, consumer);
    }
  }

  holderOf(offset: number): Consumer | undefined {
    return this.#byOffset.get(offset);
  }
}
