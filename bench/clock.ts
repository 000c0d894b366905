/** One clock for all processes of the machine. */

/** How often to compare the two clocks. The smallest difference comes from an uninterrupted reading. */
const COMPARISONS = 32;

/**
 * `process.hrtime` is the same in every process, but allocates. `performance.now` reads the same clock from
 * the start of the process. This returns the difference between them.
 */
function offset(): number {
  let least = Number.POSITIVE_INFINITY;
  for (let i = 0; i < COMPARISONS; i++) {
    const since = performance.now();
    const [seconds, nanoseconds] = process.hrtime();
    least = Math.min(least, seconds * 1e3 + nanoseconds / 1e6 - since);
  }
  return least;
}

const OFFSET = offset();

/** Milliseconds, with fractions down to about a microsecond; comparable between processes of one machine. */
export function now(): number {
  return performance.now() + OFFSET;
}

export function sleep(milliseconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}

/** Resolves in the next cycle of the event loop. */
export function cycle(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

/** How long a peer may take until it serves, and the pause between two tries (ms). */
const RETRY_LIMIT = 25_000;
const RETRY_PAUSE = 100;

/** Repeats a call to a server that is still starting. Rejects with the last error. */
export async function retried<T>(call: () => Promise<T>): Promise<T> {
  for (const limit = now() + RETRY_LIMIT; ; await sleep(RETRY_PAUSE)) {
    try {
      return await call();
    } catch (error) {
      if (now() > limit) throw error;
    }
  }
}
