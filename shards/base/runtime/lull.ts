/** Tells from an engine's processor time when it has come to rest after a burst of work. */

/** An engine that uses more than this fraction of a core is busy. */
const BUSY_FRACTION = 0.05;
/** A burst has at least this much processor time, and a lull lasts at least this long (ms). */
const BURST = 3000;
const LULL = 6000;
/** A batch of this many bytes is a burst too. A fast machine pages it out in far less than `BURST`. */
const BURST_BYTES = 64 * 1024 * 1024;

export class Lull {
  #last: { readonly cpu: number; readonly at: number } | undefined;
  /** The processor time of the busy periods since the last lull, and the end of the latest one (ms). */
  #work = 0;
  #busyAt = 0;

  /**
   * Call this periodically, with the engine's processor time so far. Returns true once for each burst.
   * `batch`: the bytes that were paged out or taken over since the last lull.
   */
  begins(cpu: number, now: number, batch: number): boolean {
    const last = this.#last ?? { cpu, at: now };
    this.#last = { cpu, at: now };
    if (cpu - last.cpu > (now - last.at) * BUSY_FRACTION) {
      this.#work += cpu - last.cpu;
      this.#busyAt = now;
    }
    const hadBurst = this.#work >= BURST || batch >= BURST_BYTES;
    if (!hadBurst || now - this.#busyAt < LULL) return false;
    this.#work = 0;
    return true;
  }
}
