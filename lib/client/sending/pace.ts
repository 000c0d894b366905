/** Knows whether publishes of this agent wait at the broker for its rate. The broker says so in `paced` frames. */
export class Pace {
  /** How many waits have begun. */
  waits = 0;
  /** When the last wait ended (monotonic ms). Infinity while one lasts. */
  until = Number.NEGATIVE_INFINITY;

  get isWaiting(): boolean {
    return this.until === Number.POSITIVE_INFINITY;
  }

  /** The end of the connection ends a wait too. */
  heard(isWaiting: boolean): void {
    if (isWaiting === this.isWaiting) return;
    if (isWaiting) this.waits++;
    this.until = isWaiting ? Number.POSITIVE_INFINITY : performance.now();
  }

  /** The broker's queue is empty for a moment before each new credit, so one look at `isWaiting` says little. */
  hasWaitedWithin(milliseconds: number): boolean {
    return performance.now() - this.until < milliseconds;
  }
}
