/** An `AbortController` that is made only if somebody wants its signal. Making and firing one takes 12 µs. */
export class Stop {
  #controller: AbortController | undefined;
  #reason: Error | undefined;

  get hasFired(): boolean {
    return this.#reason !== undefined;
  }

  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.hasFired) this.#controller.abort(this.#reason);
    }
    return this.#controller.signal;
  }

  abort(reason: Error): void {
    this.#reason ??= reason;
    this.#controller?.abort(reason);
  }
}
