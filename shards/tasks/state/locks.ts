/**
 * Lets the updaters of one key go one after the other, so that they do not retry against each other. A lock only saves
 * work. The version in each write keeps it right, so a lock may be lost at any time.
 */
import { MAX_STATE_WAIT } from '../../../lib/wire/state.js';

/** The next updater gets the lock after this time (ms), because its holder may have died. */
const LOCK_AGE = 1000;

interface Lock {
  token: string;
  since: number;
  /** By their token, in order. The limits on open calls bound them. */
  readonly waiting: Map<string, { readonly resolve: (isGranted: boolean) => void; readonly since: number }>;
}

export class Locks {
  readonly #locks = new Map<string, Lock>();

  /** Gives false if the wait is over without the lock. */
  take(id: string, token: string, now: number): boolean | Promise<boolean> {
    const lock = this.#locks.getOrInsertComputed(id, () => ({ token, since: now, waiting: new Map() }));
    if (lock.token === token) return true;
    lock.waiting.get(token)?.resolve(false);
    return new Promise((resolve) => lock.waiting.set(token, { resolve, since: now }));
  }

  free(id: string, token: string, now: number): void {
    const lock = this.#locks.get(id);
    if (lock?.token !== token) return;
    const [next] = lock.waiting;
    if (next === undefined) {
      this.#locks.delete(id);
      return;
    }
    [lock.token, lock.since] = [next[0], now];
    lock.waiting.delete(lock.token);
    next[1].resolve(true);
  }

  /** `now` is a monotonic time, as in the other methods. */
  check(now: number): void {
    for (const [id, lock] of this.#locks) {
      for (const [token, { resolve, since }] of lock.waiting)
        if (now - since >= MAX_STATE_WAIT && lock.waiting.delete(token)) resolve(false);
      if (now - lock.since >= LOCK_AGE) this.free(id, lock.token, now);
    }
  }
}
