/** A sleep is no work, even before its task is suspended. Browsers load this file. */
import type { Step } from '../wire/task.js';
import { isBookkeeping, isWake } from './checkpoint-labels.js';

type Timed = Pick<Step, 'kind' | 'at' | 'checkpoint' | 'usage'> & { readonly from?: string | undefined };

/**
 * Adds a step `suspended` after each sleep. A step `resumed` follows at the sleep's end, or where the next step began,
 * because a handler may work beside a sleep.
 */
export function withSleeps<S extends Timed>(all: readonly S[], now: number): S[] {
  const steps = all.filter((step) => !isBookkeeping(step));
  return steps.flatMap((step, i) => {
    const until = step.checkpoint?.until;
    if (until === undefined || isWake(step)) return step;
    const next: S | undefined = steps[i + 1];
    const nextAt = next ? next.at - (next.usage?.ms ?? next.checkpoint?.ms ?? 0) : now;
    const asleep = [step, { ...step, kind: 'suspended' }];
    if (nextAt < until && (next === undefined || next.kind === 'suspended')) return asleep;
    return [...asleep, { ...step, kind: 'resumed', at: Math.max(step.at, Math.min(until, nextAt)) }];
  });
}
