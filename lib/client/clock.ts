/** Clocks, and ways to wait. */

/**
 * The wall clock and the monotonic clock may drift this far apart (ms) before `Clock` adjusts. Date.now() has
 * steps of 1.
 */
const MAX_DRIFT = 2;
/** A smaller step of the wall clock (ms) may be just a pause between the two readings. */
const LEAST_SLEEP = 250;

/** Wall-clock time with the resolution of the monotonic clock. */
export class Clock {
  private anchor: number;

  constructor() {
    this.anchor = Date.now() - performance.now();
  }

  /** Microseconds since the Unix epoch. This reads two system clocks, so do not call it for every message. */
  now(): number {
    const monotonic = performance.now();
    const wall = Date.now();
    const time = this.anchor + monotonic;
    if (Math.abs(time - wall) <= MAX_DRIFT) return Math.floor(time * 1000);
    // The machine slept, or its clock was set.
    this.anchor = wall - monotonic;
    return wall * 1000;
  }
}

/**
 * A clock in milliseconds that never goes back. Unlike `performance.now()` it also counts the time for which
 * the machine slept.
 */
export class SteadyClock {
  private anchor: number;
  private slept = 0;

  constructor() {
    this.anchor = Date.now() - performance.now();
  }

  now(): number {
    const monotonic = performance.now();
    const step = Date.now() - monotonic - this.anchor;
    if (Math.abs(step) > LEAST_SLEEP) {
      this.anchor += step;
      this.slept += Math.max(0, step);
    }
    return monotonic + this.slept;
  }
}

/** Browsers put 4 ms between nested timers, but not between channel messages. */
function byMessages(): (callback: () => void) => void {
  const { port1, port2 } = new MessageChannel();
  const callbacks: (() => void)[] = [];
  port1.onmessage = () => callbacks.shift()?.();
  return (callback) => {
    callbacks.push(callback);
    port2.postMessage(null);
  };
}

/** Runs a callback in the next cycle of the event loop, after new input has been read. */
export const nextCycle: (callback: () => void) => void =
  typeof setImmediate === 'function' ? setImmediate : byMessages();

/** After the process was blocked, an answer gets at most this much extra time (ms). */
const MAX_GRACE = 1000;

/**
 * A time limit for something that comes over the network.
 *
 * When a blocked process goes on, its timers fire before it reads its sockets. The answer may be waiting there, or
 * the question may not have left yet. So a late timer lets pending output leave, waits once more for as long as
 * it was late, and lets input be read. Only then is the time over.
 */
export class TimeLimit {
  private timer: ReturnType<typeof setTimeout>;
  private isCancelled = false;
  private holdsProcess = true;

  /** `onOver` gets the moment at which the timer first fired (monotonic ms). */
  constructor(limit: number, onOver: (firedAt: number) => void) {
    const due = performance.now() + limit;
    // The limit may be over already, and Node.js prints a warning for a negative delay.
    const delay = Math.max(0, limit);
    this.timer = setTimeout(() => {
      const firedAt = performance.now();
      const grace = Math.min(Math.max(0, firedAt - due), MAX_GRACE);
      this.afterCycle(() => {
        this.timer = setTimeout(() => this.afterCycle(() => onOver(firedAt)), grace);
        if (!this.holdsProcess) this.unref();
      });
    }, delay);
  }

  cancel(): void {
    this.isCancelled = true;
    clearTimeout(this.timer);
  }

  /** The limit no longer keeps a Node process alive. */
  unref(): void {
    this.holdsProcess = false;
    this.timer.unref?.();
  }

  private afterCycle(callback: () => void): void {
    nextCycle(() => {
      if (!this.isCancelled) callback();
    });
  }
}

/**
 * Resolves with true if `work` resolves within `limit` milliseconds, otherwise with false. Rejects if `work`
 * rejects in time.
 */
export function endsWithin(work: Promise<unknown>, limit: number): Promise<boolean> {
  return new Promise((resolve, reject) => {
    const timer = new TimeLimit(limit, () => resolve(false));
    work.then(() => resolve(true), reject).finally(() => timer.cancel());
  });
}
