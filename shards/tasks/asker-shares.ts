/**
 * Finished tasks under the limit `stored`. They must not keep their asker from giving new work, so they stop counting
 * when they may give way. Instead each shard keeps at most the limit of them for each agent or type.
 */
import type { Steps } from '../queues/chores.js';
import type { Task } from './task.js';

/** The finished tasks of one agent or type, oldest first. */
class Share {
  readonly read = new Set<Task>();
  /** Unread ones, and the subtasks of open parents. */
  readonly wanted = new Set<Task>();
  bytes = 0;
}

export class AskerShares {
  /** By the key of the account. The finished tasks bound all three. */
  readonly #shares = new Map<number, Share>();
  readonly #over = new Set<Share>();
  readonly #releases = new Map<Task, () => void>();

  /** The next task that must give way. The last of a share stays, however large it is. */
  get surplus(): Task | undefined {
    const [share] = this.#over;
    return share && (share.read.size > 0 ? share.read : share.wanted).values().next().value;
  }

  /** The task may give way from now on. Its messages have `bytes`. */
  add(task: Task, bytes: number): void {
    const limit = task.home.storedLimit;
    if (limit === null) return;
    const { asker } = task.record;
    const limits = limit.limitsOf(asker);
    const tasks = task.isRead && !task.isNeeded ? 'read' : 'wanted';
    const count = (change: 1 | -1): void => {
      limit.add(asker, -change * bytes);
      for (const { tally, most } of limits) {
        const share = this.#shares.get(tally.key) ?? new Share();
        if (change === 1) share[tasks].add(task);
        else share[tasks].delete(task);
        share.bytes += change * bytes;
        if (share.bytes > most && share.read.size + share.wanted.size > 1) this.#over.add(share);
        else this.#over.delete(share);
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

  /** A new `StoredLimit` counts all messages, also those of the tasks that have finished before it. */
  *addAgain(shelved: ReadonlyMap<Task, { readonly bytes: number }>): Steps {
    for (const [task, { bytes }] of shelved) {
      this.delete(task);
      this.add(task, bytes);
      yield;
    }
  }
}
