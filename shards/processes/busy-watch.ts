/** Tells when a shard's event loop has so much work that another shard should help. */

/** The share of the time from which a loop needs help. */
export const BUSY = 0.5;
/** A loop that works this share of the time cannot show how much more work there is. */
export const SATURATED = 0.85;

/**
 * A load must have lasted for two samples, and have used this much processor time (ms). On a crowded machine
 * a loop looks busy while it only waits for a core.
 */
const LEAST_WORK = 100;

export class BusyWatch {
  /** The processor time of the samples in a row that were busy (ms). */
  #work = 0;
  #lastBusy = 0;

  /**
   * Takes the share of a period in which the loop did not sleep, and the processor time of the process in it
   * (ms). Returns the share that has lasted for two samples, or null if the loop needs no help.
   *
   * A single sample would let one pause, such as a compilation, part two agents for good.
   */
  sample(busy: number, work: number): number | null {
    const lasting = Math.min(busy, this.#lastBusy);
    this.#lastBusy = busy;
    this.#work = busy < BUSY ? 0 : this.#work + work;
    return lasting >= BUSY && this.#work >= LEAST_WORK ? lasting : null;
  }
}
