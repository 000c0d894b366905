/** Follows the load of low priorities on this node, to tell when emergency mode has something to shed. */
import type { Offered } from '../../serving/admin/emergency.js';

/** Shedding less than this fraction of the messages cannot relieve a saturated shard. */
const REAL_PART = 1 / 3;
/** A flood exceeds the rate of calm times by this factor, and has at least so many messages a second. */
const ABOVE_CALM = 1.25;
const LEAST_RATE = 20;
/** A flood has ended below this fraction of the rate at which the shedding began. */
const EBBED = 0.1;

interface Sample extends Offered {
  readonly clock: number;
  readonly isCalm: boolean;
}

export class LowLoad {
  /** Low priorities are a real part of the load, and more than the node bears in calm times. */
  isSheddable = false;
  /** The load that the node sheds is no longer offered. */
  hasEnded = false;
  readonly #span: number;
  readonly #samples: Sample[] = [];
  /** Messages of low priorities a second: when the node was last calm, and when it last shed none. */
  #calmRate = 0;
  #floodRate = 0;

  /** Rates cover the last `span` ms. */
  constructor(span: number) {
    this.#span = span;
  }

  add(sample: Sample, isShedding: boolean): void {
    const samples = this.#samples;
    samples.push(sample);
    while (sample.clock - samples[1]?.clock >= this.#span) samples.shift();
    const time = sample.clock - samples[0].clock;
    if (time < this.#span) return;
    // A shard that is replaced counts from zero.
    const growthOf = (count: keyof Offered): number =>
      samples.slice(1).reduce((sum, next, i) => sum + Math.max(0, next[count] - samples[i][count]), 0);
    const low = growthOf('low');
    const rate = (1000 * low) / time;
    if (!isShedding) this.#floodRate = rate;
    if (!isShedding && samples.every(({ isCalm }) => isCalm)) this.#calmRate = rate;
    this.hasEnded = rate < Math.max(LEAST_RATE, ABOVE_CALM * this.#calmRate, EBBED * this.#floodRate);
    // A fraction near the limit must not make proposals come and go.
    const part = this.isSheddable ? REAL_PART / 2 : REAL_PART;
    this.isSheddable = !this.hasEnded && low >= part * growthOf('all');
  }
}
