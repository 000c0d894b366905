/**
 * A time limit for a client's input. Node runs timers before it reads sockets. So after this process has
 * stalled, a plain timer would refuse a client whose bytes came in time.
 */
export class InputTimeout {
  readonly #timer: NodeJS.Timeout;
  #afterReading: NodeJS.Immediate | undefined;

  constructor(ms: number, onLate: () => void) {
    this.#timer = setTimeout(() => {
      this.#afterReading = setImmediate(onLate);
    }, ms);
  }

  clear(): void {
    clearTimeout(this.#timer);
    clearImmediate(this.#afterReading);
  }
}
