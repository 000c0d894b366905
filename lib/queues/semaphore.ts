/** Runs a few pieces of work at a time, in the order of their arrival. Its user must bound the number that wait. */
import { Fifo } from './fifo.js';

export class Semaphore {
  readonly #most: number;
  readonly #waiting = new Fifo<() => void>();
  #count = 0;

  constructor(most: number) {
    this.#most = most;
  }

  /** The pieces of work that run or wait. */
  get count(): number {
    return this.#count;
  }

  /** Settles like `work`, which never begins during this call. */
  async run<T>(work: () => Promise<T>): Promise<T> {
    await (this.#count++ < this.#most || new Promise<void>((resolve) => this.#waiting.push(resolve)));
    try {
      return await work();
    } finally {
      this.#count--;
      this.#waiting.shift()?.();
    }
  }
}
