/** A lock that engines of a node take in turn, for some microseconds each. */

/** An engine that holds the lock this long (ms) counts as stalled. The next one takes the lock from it. */
const LONGEST = 1000;
/** After this time (ms) a waiting engine checks whether the holder has died. */
const SUSPECT = 1;
/** Between two tries (ms). On a busy machine the holder needs the processor to go on. */
const PAUSE = 0.05;
/** The target of `Atomics.wait`. It is never notified, so the wait is a plain sleep. */
const SLEEP = new Int32Array(new SharedArrayBuffer(4));
/** Linux has no higher process ids. */
const PID_BITS = 22;

export class Lock {
  /**
   * 0 when free. Otherwise the holder's process id, with a counter of its acquisitions in the higher bits.
   */
  readonly #word: Int32Array;
  #times = 0;

  /** `offset`: the position of four shared bytes, a multiple of 4. */
  constructor(buffer: ArrayBuffer, offset: number) {
    this.#word = new Int32Array(buffer, offset, 1);
  }

  /** Waits for the lock, and calls `work` with it. */
  hold<T>(work: () => T): T {
    this.#times = (this.#times + 1) & 0x1ff;
    const mark = (this.#times << PID_BITS) | process.pid;
    const holder = Atomics.compareExchange(this.#word, 0, 0, mark);
    if (holder !== 0) this.#wait(holder, mark);
    try {
      return work();
    } finally {
      Atomics.compareExchange(this.#word, 0, mark, 0);
    }
  }

  #wait(first: number, mark: number): void {
    const word = this.#word;
    let holder = first;
    let since = performance.now();
    for (;;) {
      Atomics.wait(SLEEP, 0, 0, PAUSE);
      const now = Atomics.compareExchange(word, 0, 0, mark);
      if (now === 0) return;
      if (now !== holder) {
        holder = now;
        since = performance.now();
      } else if (isAbandoned(holder, performance.now() - since)) {
        if (Atomics.compareExchange(word, 0, holder, mark) === holder) return;
      }
    }
  }
}

function isAbandoned(mark: number, heldFor: number): boolean {
  if (heldFor < SUSPECT) return false;
  try {
    // Signal 0 only checks that the process exists.
    process.kill(mark & ((1 << PID_BITS) - 1), 0);
    return heldFor > LONGEST;
  } catch {
    return true;
  }
}
