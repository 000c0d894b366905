/** The place of a durable handler under `tenantConcurrency`. It is free while the handler only waits. */

export interface PlaceHolder {
  /** Tells the home, and resolves with whether the handler has a place. Rejects when the attempt ends. */
  change(place: 'free' | 'take'): Promise<boolean>;
  /** The handler will leave its worker before its next step. */
  beginsNoStep(): boolean;
}

export class TenantPlace {
  readonly #holder: PlaceHolder;
  #isWanted = true;
  /** What the home knows. Null while the handler is in line, and in doubt. */
  #isHeld: boolean | null = true;
  #isTelling = false;
  #taking: PromiseWithResolvers<void> | null = null;

  constructor(holder: PlaceHolder) {
    this.#holder = holder;
  }

  want(isWanted: boolean): void {
    this.#isWanted = isWanted;
    if (!isWanted) this.#letGoOn();
    if (!this.#isTelling) void this.#tell();
  }

  /** Resolves when the handler has a place, or needs none. */
  async take(): Promise<void> {
    this.want(true);
    if (this.#isHeld) return;
    this.#taking ??= Promise.withResolvers();
    await this.#taking.promise;
  }

  /** Call this when the job has come again, because a restart or a takeover gives each handler a place. */
  repeat(): void {
    if (this.#isHeld !== false) return;
    this.#isHeld = null;
    this.want(this.#isWanted);
  }

  /** The calls go one at a time, so that none overtakes another. */
  async #tell(): Promise<void> {
    this.#isTelling = true;
    try {
      while (this.#isHeld !== this.#isWanted) {
        const takes = this.#isWanted;
        this.#isHeld = null;
        if ((await this.#holder.change(takes ? 'take' : 'free')) === takes) this.#isHeld = takes;
        // A worker that drains must not wait for the steps of other workers.
        if (this.#isHeld || this.#holder.beginsNoStep()) this.#letGoOn();
      }
    } catch {
      // The attempt has ended, and its signal says why.
      this.#letGoOn();
    }
    this.#isTelling = false;
  }

  #letGoOn(): void {
    this.#taking?.resolve();
    this.#taking = null;
  }
}
