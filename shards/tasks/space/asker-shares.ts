/**
 * Applies the limit `stored` to finished tasks. Their bytes stop counting for the asker while they can be
 * evicted. Instead each shard keeps at most that many bytes of them for each agent or type.
 */
import type { Steps } from '../../base/queues/chores.js';
import type { Task } from '../life/task.js';

/** The finished tasks of one agent or type, oldest first. */
class Share {
  readonly read = new Set<Task>();
  /** Unread ones, and the subtasks of open parents. */
  readonly wanted = new Set<Task>();
  bytes = 0;
}

export class AskerShares {
  /** By the key of the account. The number of finished tasks bounds these three collections. */
  readonly #shares = new Map<number, Share>();
  readonly #overLimit = new Set<Share>();
  /** Each undoes the `add` of its task. */
  readonly #releases = new Map<Task, () => void>();

  /** The next task to evict. The last of a share stays, however large it is. */
  get surplus(): Task | undefined {
    const [share] = this.#overLimit;
    return share && (share.read.size > 0 ? share.read : share.wanted).values().next().value;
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
        const share = this.#shares.get(tally.key) ?? new Share();
        if (change === 1) share[kind].add(task);
        else share[kind].delete(task);
        share.bytes += change * bytes;
        if (share.bytes > most && share.read.size + share.wanted.size > 1) this.#overLimit.add(share);
        else this.#overLimit.delete(share);
        if (share.bytes > 0) this.#shares.set(tally.key, share);
        else this.#shares.delete(tally.key);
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
  *recount(evictable: Iterable<{ readonly task: Task; readonly bytes: number }>): Steps {
    for (const { task, bytes } of evictable) {
      this.delete(task);
      this.add(task, bytes);
      yield;
    }
  }
}
