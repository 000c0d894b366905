/** How many workers a mailbox needs. Supervisors and autoscalers follow this figure. */

export interface Demand {
  /** Waiting jobs that are due, and not known to wait for their key. */
  readonly ready: number;
  readonly inFlight: number;
  readonly consumers: readonly Capacity[];
  /** The prefetch of the last consumer that left. It stands in while there is none. */
  readonly lastPrefetch: number;
}

export interface Capacity {
  readonly prefetch: number;
  /** Its tasks that have subtasks. Such a task gives up its slot while it waits, and raises the prefetch by one. */
  readonly parents: number;
}

/** So many workers would run all jobs at once. */
export function workersNeeded({ ready, inFlight, consumers, lastPrefetch }: Demand): number {
  if (ready + inFlight === 0) return 0;
  // A consumer without prefetch takes nothing for now, which says nothing about a new worker.
  const slots = consumers.flatMap(({ prefetch, parents }) =>
    prefetch === 0 ? [] : Math.max(1, prefetch - parents),
  );
  const atOnce = slots.length === 0 ? lastPrefetch : slots.reduce((sum, one) => sum + one) / slots.length;
  const parents = consumers.reduce((sum, one) => sum + one.parents, 0);
  // A parent needs no slot, but its worker must stay.
  return Math.max(1, Math.ceil((ready + inFlight - parents) / atOnce));
}
