/**
 * Applies the limit `stored` to finished tasks. Their bytes stop counting for the asker while they can be
 * evicted. Instead each shard keeps at most that many bytes of them for each agent or type.
 */
import type { Strides } from '../../base/queues/chores.js';
import type { Task } from '../life/task.js';

/** The finished tasks of one agent or type, oldest first. */
class Portion {
  readonly read = new Set<Task>();
  /** Unread ones, and the subtasks of open parents. */
  readonly wanted = new Set<Task>();
  bytes = 0;
}

export class AskerPortions {
  /** By the key of the account. The number of finished tasks bounds these three collections. */
  readonly #portions = new Map<number, Portion>();
  readonly #overLimit = new Set<Portion>();
  /** Each undoes the `add` of its task. */
  readonly #releases = new Map<Task, () => void>();

  /** The next task to evict. The last of a portion stays, however large it is. */
  get surplus(): Task | undefined {
    const [portion] = this.#overLimit;
    return portion && (portion.read.size > 0 ? portion.read : portion.wanted).values().next().value;
  }

  /** The task can be evicted from now on. Its messages have `bytes`. */
  add(task: Task, bytes: number): void {
    const limit = task.home.storedLimit;
    if (limit === null) return;
    const { asker } = task.record;
    const limits = limit.limitsOf(asker);
    const kind = task.isRead && !task.isNeededByParent ? 'read' : 'wanted';
    const count = (change: 1 | -1): void => {
      limit.add(asker, -change * bytes);
      for (const { tally, most } of limits) {
        const portion = this.#portions.get(tally.key) ?? new Portion();
        if (change === 1) portion[kind].add(task);
        else portion[kind].delete(task);
        portion.bytes += change * bytes;
        if (portion.bytes > most && portion.read.size + portion.wanted.size > 1) this.#overLimit.add(portion);
        else this.#overLimit.delete(portion);
        if (portion.bytes > 0) this.#portions.set(tally.key, portion);
        else this.#portions.delete(tally.key);
      }
    };
    count(1);
    this.#releases.set(task, () => count(-1));
  }

  delete(task: Task): void {
    this.#releases.get(task)?.();
    this.#releases.delete(task);
  }

  /** Call this for a new `StoredLimit`. It counts all messages, so those of finished tasks must be taken off again. */
  *recount(evictable: Iterable<{ readonly task: Task; readonly bytes: number }>): Strides {
    for (const { task, bytes } of evictable) {
      this.delete(task);
      this.add(task, bytes);
      yield;
    }
  }
}
