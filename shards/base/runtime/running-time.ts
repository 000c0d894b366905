/** A longer time (ms) between two periodic checks was a stall. */
const LONGEST_STEP = 500;

/** A clock that leaves out the stalls of this process, so that the process blames no other for them. */
export class RunningTime {
  now = 0;
  #last: number | null = null;

  /** Call this periodically with the monotonic time (ms). */
  advance(clock: number): number {
    this.now += Math.min(LONGEST_STEP, clock - (this.#last ?? clock));
    this.#last = clock;
    return this.now;
  }
}
