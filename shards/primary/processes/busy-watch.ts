/** Tells when a shard's event loop has so much work that another shard should help. */

import { gainsFromOwnCore } from './mesh-core.js';

/** The fraction of the time from which a loop needs help. */
export const BUSY = 0.5;
/** A loop that works this fraction of the time cannot show how much more work there is. */
export const SATURATED = 0.85;

/**
 * The samples in a row for which a loop must be busy, or saturated. Agents that were spread over two shards
 * stay there, and each message then costs up to twice as much. So a short peak must not count.
 */
const BUSY_SAMPLES = 4;
const SATURATED_SAMPLES = 2;
/**
 * The load must also have used this much processor time (ms). On a crowded machine a loop looks busy while it
 * only waits for a core.
 */
const LEAST_WORK = 100;
/**
 * Two agents usually talk to each other, and a second shard between them halves their rate of requests. So their
 * loop must be saturated for this long (ms). It often is for a moment, while V8 compiles, and the start of a
 * needless shard would then delay their messages for seconds.
 */
const PAIR_SATURATION = 1500;

export interface BusyReport {
  /** The loop has worked for at least this fraction of the last `period` ms. */
  busy: number;
  /** The mesh engine has worked for this fraction of that period. 0 in any shard but the first. */
  mesh: number;
  period: number;
  /** How long the loop has been BUSY (ms). A calm sample halves this, so a load in pulses adds up too. */
  duration: number;
}

export class BusyWatch {
  /** The last samples in a row that were busy. */
  readonly #samples: number[] = [];
  /** The processor time of the whole row (ms). */
  #work = 0;
  #duration = 0;
  /** How long the loop has been SATURATED without a break (ms). */
  #saturation = 0;

  /**
   * Takes the fraction of a period in which the loop did not sleep, and the processor time of the process in it
   * (ms). Reports the lower fraction of the last two samples. Returns null if the loop needs no help, or if it has
   * too few `connections` to share. `mesh` is the mesh engine's part of `busy`.
   */
  sample(busy: number, period: number, work: number, connections: number, mesh = 0): BusyReport | null {
    const samples = this.#samples;
    this.#saturation = busy < SATURATED ? 0 : this.#saturation + period;
    if (busy < BUSY) {
      samples.length = 0;
      this.#duration /= 2;
      this.#work = 0;
      return null;
    }
    if (samples.push(busy) > BUSY_SAMPLES) samples.shift();
    this.#duration += period;
    this.#work += work;
    const fraction = Math.min(...samples.slice(-SATURATED_SAMPLES));
    const needed = fraction < SATURATED ? BUSY_SAMPLES : SATURATED_SAMPLES;
    if (samples.length < needed || this.#work < LEAST_WORK) return null;
    // A second shard cannot share the work of one agent, but it can part that agent from the mesh engine.
    const fewest = gainsFromOwnCore(mesh, fraction - mesh, 2) ? 1 : 2;
    if (connections < (this.#saturation < PAIR_SATURATION ? 3 : fewest)) return null;
    return { busy: fraction, mesh, period, duration: this.#duration };
  }
}
