/**
 * Divides the time of a busy agent between tasks and live messages, so that neither starves the other.
 *
 * - A task without `prefetch` is invited to a slot, and passes the backlog. The backlog then goes first for as
 *   long as the task took.
 * - Tasks with `prefetch` wait in the backlog. They move to its front once live messages have had `LIVE_TURN`
 *   more time than tasks.
 *
 * All times are monotonic milliseconds.
 */

const LIVE_TURN = 1000;

export class TimeShare {
  private backlogFirstUntil: number;
  /** Null while no live message waits. */
  private tasksAdvanceAt: number | null;

  constructor() {
    this.backlogFirstUntil = 0;
    this.tasksAdvanceAt = null;
  }

  /** Whether the backlog gets a free slot before any mailbox. */
  get isBacklogFirst(): boolean {
    return performance.now() < this.backlogFirstUntil;
  }

  /** A task has ended while messages wait. It has used the whole agent for `time`. */
  taskEnded(time: number, wasPrefetched: boolean): void {
    if (!wasPrefetched) this.backlogFirstUntil = Math.max(this.backlogFirstUntil, performance.now()) + time;
    // The task's own time has passed, and live messages get as much again.
    else if (this.tasksAdvanceAt !== null) this.tasksAdvanceAt += 2 * time;
  }

  /** A live message leaves the backlog. Returns whether the tasks should now move to its front. */
  liveStarted(now: number, isLast: boolean): boolean {
    const isDue = this.tasksAdvanceAt !== null && now >= this.tasksAdvanceAt;
    if (isLast) this.tasksAdvanceAt = null;
    else if (isDue || this.tasksAdvanceAt === null) this.tasksAdvanceAt = now + LIVE_TURN;
    return isDue;
  }
}
