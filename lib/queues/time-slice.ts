/** Gives one kind of work a slice of each cycle of the event loop, so that all other work goes on beside it. */
export class TimeSlice {
  readonly #length: number;
  readonly #work: () => void;
  #end = 0;
  #isScheduled = false;

  /** `length` is in milliseconds. `work` runs until `isSpent`, and calls `schedule` if some is left. */
  constructor(length: number, work: () => void) {
    this.#length = length;
    this.#work = work;
  }

  get isSpent(): boolean {
    return performance.now() >= this.#end;
  }

  get isScheduled(): boolean {
    return this.#isScheduled;
  }

  /** Begins a new slice now. */
  renew(): void {
    this.#end = performance.now() + this.#length;
  }

  /** Calls `work` once with a new slice, after `rest` ms. Without a rest, only the waiting input comes first. */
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
