/** Gives one kind of work a share of each turn of the event loop, so that all other work goes on beside it. */
export class TimeSlice {
  readonly #share: number;
  readonly #work: () => void;
  #end = 0;
  #isScheduled = false;

  /** `share` is in milliseconds. `work` runs until `isSpent`, and calls `schedule` if some is left. */
  constructor(share: number, work: () => void) {
    this.#share = share;
    this.#work = work;
  }

  get isSpent(): boolean {
    return performance.now() >= this.#end;
  }

  get isScheduled(): boolean {
    return this.#isScheduled;
  }

  /** Begins a new share now. */
  renew(): void {
    this.#end = performance.now() + this.#share;
  }

  /** Calls `work` once with a new share, after `rest` ms. Without a rest, only the waiting input comes first. */
  schedule(rest = 0): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    if (rest === 0) setImmediate(this.#run);
    else setTimeout(this.#run, rest);
  }

  readonly #run = (): void => {
    this.#isScheduled = false;
    this.renew();
    this.#work();
  };
}
