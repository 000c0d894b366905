/**
 * The rule of `concurrency: { min, max }`: additive increase and multiplicative decrease, as in TCP's congestion control.
 * A *round* is one task for each slot. The tuner has no clock and no timer: each call brings the time (ms).
 */

export type Outcome = 'done' | 'later' | 'timeout';

export interface Tuned {
  readonly from: number;
  readonly to: number;
  readonly reason: 'more-done' | 'slower' | 'put-off' | 'failing';
}

/** A task in a slot. */
export interface Turn {
  readonly since: number;
  /** How many other tasks had a slot when it began. */
  readonly others: number;
}

/** The fraction of the slots that a cut leaves. A refusal comes at the first call too many, but a queue shows late. */
const KEPT = { 'put-off': 0.75, failing: 0.75, slower: 0.5 };
/** Durations have grown when they exceed the usual ones by this factor. */
const SLOWER = 1.5;
/** Durations are compared in samples of two rounds, and of at least this many tasks. */
const LEAST_SAMPLE = 30;

export class Tuner {
  /** How many tasks may run now. */
  limit: number;
  readonly #min: number;
  readonly #max: number;
  readonly #onTuned: (change: Tuned) => void;
  /** The done tasks of this round, and whether one of them took the last free slot. */
  #done = 0;
  #wasFull = false;
  #cutAt = Number.NEGATIVE_INFINITY;
  /** No task that began after the last cut is done yet. The limit does not grow meanwhile. */
  #awaitsSuccess = false;
  /** Up to this limit each done task adds a slot, so that an outage costs only a few rounds. */
  #quickUpTo = 0;
  #sample: number[] = [];
  /** So many more done tasks have queued before the last cut, and stay out of the sample. */
  #stale = 0;
  /** The lowest typical duration of a sample. */
  #usual = Number.POSITIVE_INFINITY;
  /** The typical duration of the last sample, if it caused a cut. */
  #beforeCut: number | null = null;

  constructor(min: number, max: number, onTuned: (change: Tuned) => void) {
    this.#min = this.limit = min;
    this.#max = max;
    this.#onTuned = onTuned;
  }

  /** Without an outcome the task says nothing about the load, as after a cancel or a failure for bad input. */
  end({ since, others }: Turn, outcome: Outcome | undefined, now: number): void {
    // The tasks that ran at the last cut must not cause another.
    const isNew = since >= this.#cutAt;
    if (outcome === 'done') {
      if (isNew) this.#awaitsSuccess = false;
      if (!this.#awaitsSuccess) this.#grow(others);
      this.#measure(now - since, now);
    } else if (outcome !== undefined && isNew) this.#cut(outcome === 'later' ? 'put-off' : 'failing', now);
  }

  #grow(others: number): void {
    this.#wasFull ||= others + 1 >= this.limit;
    if (this.limit < this.#quickUpTo) this.#set(this.limit + 1, 'more-done');
    else if (++this.#done >= this.limit) this.#set(this.#wasFull ? this.limit + 1 : this.limit, 'more-done');
  }

  #measure(duration: number, now: number): void {
    if (--this.#stale >= 0 || this.#sample.push(duration) < Math.max(LEAST_SAMPLE, 2 * this.limit)) return;
    const { typical, margin } = summarize(this.#sample.splice(0));
    const isSlower = typical / margin > SLOWER * this.#usual;
    // In a queue, half the slots halve the durations. Otherwise the tasks themselves have become longer.
    const wasInVain = this.#beforeCut !== null && typical * Math.SQRT2 > this.#beforeCut;
    this.#beforeCut = null;
    if (!isSlower) this.#usual = Math.min(this.#usual, typical * margin);
    else if (wasInVain) {
      this.#usual = typical * margin;
      this.#quickUpTo = 2 * this.limit;
    } else {
      this.#beforeCut = typical;
      this.#stale = this.limit;
      this.#cut('slower', now);
    }
  }

  #cut(reason: keyof typeof KEPT, now: number): void {
    const limit = Math.floor(this.limit * KEPT[reason]);
    if (!this.#awaitsSuccess) this.#quickUpTo = limit;
    this.#awaitsSuccess = true;
    this.#cutAt = now;
    // The durations so far must not cause another cut.
    this.#sample.length = 0;
    this.#set(limit, reason);
  }

  /** Sets the limit within its bounds, and begins a new round. */
  #set(limit: number, reason: Tuned['reason']): void {
    const from = this.limit;
    this.limit = Math.min(Math.max(limit, this.#min), this.#max);
    this.#done = 0;
    this.#wasFull = false;
    if (this.limit !== from) this.#onTuned({ from, to: this.limit, reason });
  }
}

/** The geometric mean, which a few very long tasks hardly move, and two standard errors of it as a factor. */
function summarize(durations: readonly number[]): { typical: number; margin: number } {
  const logs = durations.map((duration) => Math.log(1 + duration));
  const mean = logs.reduce((sum, log) => sum + log, 0) / logs.length;
  const squares = logs.reduce((sum, log) => sum + (log - mean) ** 2, 0);
  return { typical: Math.exp(mean), margin: Math.exp((2 * Math.sqrt(squares)) / logs.length) };
}
