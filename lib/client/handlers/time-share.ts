/**
 * Divides the time of a busy agent between tasks and live messages, so that neither starves the other.
 *
 * - A task without `prefetch` is invited to a slot, and passes the backlog. The backlog then goes first for as
 *   long as the task took.
 * - Tasks with `prefetch` wait in the backlog. When live messages have had `TURN` more time than tasks, about
 *   as much work in tasks moves to its front.
 *
 * All times are monotonic milliseconds.
 */

const TURN = 1000;

export class TimeShare {
  private backlogFirstUntil: number;
  /** Null while no live message waits. */
  private tasksAdvanceAt: number | null;
  /** The mean `time` of recent prefetched tasks. Null before the first. */
  private taskTime: number | null;

  constructor() {
    this.backlogFirstUntil = 0;
    this.tasksAdvanceAt = null;
    this.taskTime = null;
  }

  /** Whether the backlog gets a free slot before any mailbox. */
  get isBacklogFirst(): boolean {
    return performance.now() < this.backlogFirstUntil;
  }

  /** A task has ended while messages wait. `time` is its duration times its share of the slots. */
  taskEnded(time: number, wasPrefetched: boolean): void {
    if (!wasPrefetched) {
      this.backlogFirstUntil = Math.max(this.backlogFirstUntil, performance.now()) + time;
      return;
    }
    this.taskTime = ((this.taskTime ?? time) + time) / 2;
    // The task's own time has passed, and live messages get as much again.
    if (this.tasksAdvanceAt !== null) this.tasksAdvanceAt += 2 * time;
  }

  /** Call this when a live message leaves the backlog. Returns how many tasks should now move to its front. */
  tasksToAdvance(now: number, isLastLive: boolean): number {
    const isDue = this.tasksAdvanceAt !== null && now >= this.tasksAdvanceAt;
    if (isLastLive) this.tasksAdvanceAt = null;
    else if (isDue || this.tasksAdvanceAt === null) this.tasksAdvanceAt = now + TURN;
    return isDue ? Math.ceil(TURN / (this.taskTime ?? TURN)) : 0;
  }
}
