/** Adds up how long workers spend on the tasks of one mailbox. */

import type { TaskEvent } from '../../../lib/wire/task.js';
import type { CapabilityUsage } from '../../base/telemetry/usage.js';

/** The milliseconds of the attempt that began at `startedAt`, without its suspensions and its waits for answers. */
export function workTimeOf(events: readonly Pick<TaskEvent, 'kind' | 'at'>[], startedAt: number): number {
  let worked = 0;
  let since: number | null = startedAt;
  let isSuspended = false;
  for (const { kind, at } of events) {
    if (at < startedAt) continue;
    isSuspended = kind === 'suspended' || (isSuspended && kind !== 'resumed');
    if (kind === 'begin' || kind === 'resumed' || (kind === 'answer' && !isSuspended)) since ??= at;
    else if ((kind === 'question' || kind === 'suspended' || kind === 'done') && since !== null) {
      worked += at - since;
      since = null;
    }
  }
  return worked;
}

export class WorkClock {
  readonly #since = Date.now();
  #tasks = 0;
  #sum = 0;
  #squares = 0;

  add(ms: number): void {
    const log = Math.log(Math.max(1, ms));
    this.#tasks++;
    this.#sum += log;
    this.#squares += log ** 2;
  }

  read(): CapabilityUsage['done'] {
    if (this.#tasks === 0) return undefined;
    const short = (sum: number): number => Number(sum.toFixed(3));
    return { since: this.#since, times: [this.#tasks, short(this.#sum), short(this.#squares)] };
  }
}
