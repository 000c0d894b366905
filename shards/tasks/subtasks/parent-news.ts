import { ignoreRefusal } from '../../live/control/task-query.js';
import type { FinishedTasks } from '../finished/finished.js';
import { type Forward, wakeParent } from '../forward.js';
import type { Task } from '../life/task.js';

/** The calls that may be open at a time, and the addresses in one. */
const MAX_CALLS = 64;
const MAX_NEWS = 100;
/** The pause (ms) after a home has not answered. */
const RETRY = 1000;

export class ParentNews {
  readonly #forward: Forward;
  readonly #finished: FinishedTasks;
  /** By the address of their parent, oldest first. The tasks of the shard bound the map. */
  readonly #untold = new Map<string, Set<Task>>();
  #calls = 0;

  constructor(forward: Forward, finished: FinishedTasks) {
    this.#finished = finished;
    this.#forward = forward;
  }

  add(child: Task): void {
    const parent = child.record.parent!;
    const children = this.#untold.get(parent) ?? new Set<Task>();
    if (!children.has(child)) this.#finished.beginDuty(child, 'wakeParent');
    this.#untold.set(parent, children.add(child));
  }

  /** Call this periodically. */
  check(): void {
    for (const [parent, children] of this.#untold) {
      if (this.#calls === MAX_CALLS) return;
      this.#untold.delete(parent);
      void this.#tell(parent, [...children]);
    }
  }

  async #tell(parent: string, children: Task[]): Promise<void> {
    this.#calls++;
    try {
      while (children.length > 0) {
        const news = children.slice(0, MAX_NEWS).map(({ record }) => record.address);
        await wakeParent(this.#forward, parent, news);
        for (const child of children.splice(0, MAX_NEWS)) this.#finished.endDuty(child, 'wakeParent');
      }
    } catch (error) {
      ignoreRefusal(error);
      setTimeout(() => {
        for (const child of children) {
          // The next home of a mailbox that has moved tells the parent itself.
          if (!child.isGone) this.add(child);
          this.#finished.endDuty(child, 'wakeParent');
        }
      }, RETRY).unref();
    }
    if (--this.#calls === 0) setImmediate(() => this.check());
  }
}
