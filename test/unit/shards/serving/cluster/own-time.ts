/** Gives a test control of clocks, timers and randomness. Hours pass in seconds, and a seed fixes the run. */
import { syncBuiltinESMExports } from 'node:module';
import { mock } from 'node:test';

const BEGIN = 1_000_000;
/** The wall clock minus the monotonic clock (ms). */
export const CLOCK_OFFSET = 1_800_000_000_000;

interface Timer {
  at: number;
  run: () => void;
}

/** mulberry32 */
function chance(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let t = Math.imul(state ^ (state >>> 15), 1 | state);
    t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t;
    return ((t ^ (t >>> 14)) >>> 0) / 2 ** 32;
  };
}

export class OwnTime {
  /** Milliseconds. */
  now = BEGIN;
  readonly random: () => number;
  readonly #timers = new Set<Timer>();

  /** Takes control until `end` is called. */
  constructor(seed: number) {
    this.random = chance(seed);
    mock.method(Math, 'random', this.random);
    mock.method(performance, 'now', () => this.now);
    mock.method(Date, 'now', () => Math.floor(CLOCK_OFFSET + this.now));
    mock.method(process, 'hrtime', () => [Math.floor(this.now / 1000), Math.floor((this.now % 1000) * 1e6)]);
    syncBuiltinESMExports();
    const begin = (run: () => void, ms = 0) => {
      const timer = { at: this.now + ms, run, unref: () => timer };
      this.#timers.add(timer);
      return timer;
    };
    mock.method(globalThis, 'setTimeout', begin as unknown as typeof setTimeout);
    mock.method(globalThis, 'clearTimeout', ((timer: Timer) => {
      this.#timers.delete(timer);
    }) as unknown as typeof clearTimeout);
  }

  end(): void {
    mock.restoreAll();
    syncBuiltinESMExports();
  }

  pick<T>(from: readonly T[]): T {
    return from[Math.floor(this.random() * from.length)];
  }

  pass(ms: number): void {
    const end = this.now + ms;
    for (;;) {
      const due = [...this.#timers].filter(({ at }) => at <= end).sort((a, b) => a.at - b.at)[0];
      if (due === undefined) break;
      this.#timers.delete(due);
      this.now = Math.max(this.now, due.at);
      due.run();
    }
    this.now = end;
  }
}
