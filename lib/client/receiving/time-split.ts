/**
 * Divides the time of a busy agent between jobs and live messages, so that neither starves the other.
 *
 * - A job without `prefetch` is invited to a slot, and passes the backlog. The backlog then goes first for as
 *   long as the job took.
 * - Jobs with `prefetch` wait in the backlog. When live messages have had `TURN` more time than jobs, about
 *   as much work in jobs moves to its front.
 *
 * All times are monotonic milliseconds.
 */

const TURN = 1000;

export class TimeSplit {
  private backlogFirstUntil = 0;
  /** Null while no live message waits. */
  private jobsAdvanceAt: number | null = null;
  /** The mean `time` of recent prefetched jobs. Null before the first. */
  private jobTime: number | null = null;

  /** Whether the backlog gets a free slot before any mailbox. */
  get isBacklogFirst(): boolean {
    return performance.now() < this.backlogFirstUntil;
  }

  /** A job has ended while messages wait. `time` is its duration times its portion of the slots. */
  jobEnded(time: number, wasPrefetched: boolean): void {
    if (!wasPrefetched) {
      this.backlogFirstUntil = Math.max(this.backlogFirstUntil, performance.now()) + time;
      return;
    }
    this.jobTime = ((this.jobTime ?? time) + time) / 2;
    // The job's own time has passed, and live messages get as much again.
    if (this.jobsAdvanceAt !== null) this.jobsAdvanceAt += 2 * time;
  }

  /** Call this when a live message leaves the backlog. Returns how many jobs should now move to its front. */
  jobsToAdvance(now: number, isLastLive: boolean): number {
    const isDue = this.jobsAdvanceAt !== null && now >= this.jobsAdvanceAt;
    if (isLastLive) this.jobsAdvanceAt = null;
    else if (isDue || this.jobsAdvanceAt === null) this.jobsAdvanceAt = now + TURN;
    return isDue ? Math.ceil(TURN / (this.jobTime ?? TURN)) : 0;
  }
}
