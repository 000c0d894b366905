import { backoff } from '../../../lib/repeating.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import { type Forward, recordOf } from '../forward.js';
import { isOver } from '../life/life.js';
import type { Task } from '../life/task.js';

/** Most parents end soon, and some wait for days. So the pause between two reads doubles (ms). */
const FIRST_PAUSE = 250;
const LONGEST_PAUSE = 30_000;
/** The reads that may be open at a time. */
const MAX_READS = 64;

interface Watched {
  readonly address: string;
  readonly children: Set<Task>;
  reads: number;
  heapAt: number;
}

export class Parents {
  readonly #forward: Forward;
  readonly #longestPause: number;
  readonly #onEnded: (child: Task, parent: TaskRecord | null) => void;
  /** By address. Each has a child, so the tasks of the shard bound the map. */
  readonly #watched = new Map<string, Watched>();
  readonly #due = new DeadlineHeap<Watched>();
  #reads = 0;

  /** `onEnded` gets null for a parent whose record is gone. A record lasts `taskAge` (ms), so reads come more often. */
  constructor(forward: Forward, taskAge: number, onEnded: (child: Task, parent: TaskRecord | null) => void) {
    this.#forward = forward;
    this.#longestPause = Math.min(LONGEST_PAUSE, taskAge / 4);
    this.#onEnded = onEnded;
  }

  watch(child: Task): void {
    const address = child.record.parent!;
    let parent = this.#watched.get(address);
    if (parent === undefined) {
      parent = { address, children: new Set(), reads: 0, heapAt: -1 };
      this.#watched.set(address, parent);
      this.#due.push(parent, performance.now() + FIRST_PAUSE);
    }
    parent.children.add(child);
  }

  unwatch(child: Task): void {
    const parent = this.#watched.get(child.record.parent!);
    if (!parent?.children.delete(child) || parent.children.size > 0) return;
    this.#watched.delete(parent.address);
    this.#due.delete(parent);
  }

  /** Call this periodically. */
  check(): void {
    while (this.#reads < MAX_READS) {
      const parent = this.#due.pop(performance.now());
      if (parent === null) return;
      void this.#read(parent);
    }
  }

  async #read(parent: Watched): Promise<void> {
    this.#reads++;
    try {
      const record = await recordOf(this.#forward, parent.address);
      if (record === null || isOver(record))
        for (const child of [...parent.children]) this.#onEnded(child, record);
    } catch (error) {
      // A parent whose home does not answer may be open.
      ignoreRefusal(error);
    }
    const pause = backoff(++parent.reads, FIRST_PAUSE, this.#longestPause);
    if (parent.children.size > 0) this.#due.push(parent, performance.now() + pause);
    // Reads on this shard answer within the cycle. So the next ones wait for a later cycle, to keep this one short.
    if (--this.#reads === 0) setImmediate(() => this.check());
  }
}
