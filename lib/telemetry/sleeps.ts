/** A sleep is no work, even before its task is suspended. Browsers load this file. */
import type { TaskEvent } from '../wire/task.js';
import { isBookkeeping, isWake } from './checkpoint-labels.js';

type Timed = Pick<TaskEvent, 'kind' | 'at' | 'checkpoint' | 'usage'> & { readonly from?: string | undefined };

/**
 * Adds an event `suspended` after each sleep. An event `resumed` follows at the sleep's end, or where the next event began,
 * because a handler may work beside a sleep.
 */
export function withSleeps<S extends Timed>(all: readonly S[], now: number): S[] {
  const events = all.filter((event) => !isBookkeeping(event));
  return events.flatMap((event, i) => {
    const until = event.checkpoint?.until;
    if (until === undefined || isWake(event)) return event;
    const next: S | undefined = events[i + 1];
    const nextAt = next ? next.at - (next.usage?.ms ?? next.checkpoint?.ms ?? 0) : now;
    const asleep = [event, { ...event, kind: 'suspended' }];
    if (nextAt < until && (next === undefined || next.kind === 'suspended')) return asleep;
    return [...asleep, { ...event, kind: 'resumed', at: Math.max(event.at, Math.min(until, nextAt)) }];
  });
}
