/** The calls of a shard that wait for a change of their task. They share one timer. */
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import type { Task, Watcher } from '../life/task.js';

/** One cycle ends at most this many waits. */
const DUE_PER_CYCLE = 512;

interface Timed extends Watcher {
  /** The milliseconds until it is due, and again after each time that it waits on. */
  readonly wait: number;
}

export class Watchers {
  readonly #due = new DeadlineHeap<Timed>();
  #timer: NodeJS.Timeout | undefined;
  #timerAt = Number.POSITIVE_INFINITY;

  /** The watcher looks at once, and stays only if it must wait. */
  add(watcher: Timed): void {
    if (!watcher.look(watcher.wait === 0)) return;
    const { task } = watcher;
    if (task.watchers === null) task.watchers = [watcher];
    else task.watchers.push(watcher);
    this.#due.push(watcher, performance.now() + watcher.wait);
    this.#setTimer();
  }

  /** Call this before the task can be evicted. A watcher must not add an event while it looks. */
  changed(task: Task): void {
    const { watchers } = task;
    if (watchers === null) return;
    let kept = 0;
    for (let i = 0; i < watchers.length; i++) {
      const watcher = watchers[i];
      if (watcher.look(false)) watchers[kept++] = watcher;
      else this.#due.delete(watcher as Timed);
    }
    if (kept === 0) task.watchers = null;
    else watchers.length = kept;
  }

  #setTimer(): void {
    if (this.#due.notBefore >= this.#timerAt) return;
    this.#timerAt = this.#due.notBefore;
    clearTimeout(this.#timer);
    // Node.js prints a warning for a negative delay, which would break a log of JSON lines.
    this.#timer = setTimeout(() => this.#expire(), Math.max(0, this.#timerAt - performance.now())).unref();
  }

  #expire(): void {
    const now = performance.now();
    for (let left = DUE_PER_CYCLE; left > 0 && this.#due.hasDue(now); left--) {
      const watcher = this.#due.pop(now)!;
      const { task } = watcher;
      if (watcher.look(true)) this.#due.push(watcher, now + watcher.wait);
      else if (task.watchers!.length === 1) task.watchers = null;
      else task.watchers!.splice(task.watchers!.indexOf(watcher), 1);
    }
    this.#timerAt = Number.POSITIVE_INFINITY;
    this.#setTimer();
  }
}
