/** Tells a call inside a step, which a replay skips, from a call beside it. */

/** The calls of one step's function, or of one `onQuestion`. */
export interface Scope {
  /** Null for an `onQuestion`, which is never replayed. */
  readonly step: string | null;
  /** The numbers of the questions whose answers it has had. */
  readonly answers: number[];
  /** The number of the last note that it has had, or 0. */
  lastNote: number;
}

const hooks = globalThis.process?.getBuiltinModule?.('node:async_hooks');
const context = hooks && new hooks.AsyncLocalStorage<readonly Scope[]>();

export class Scopes {
  readonly #open = new Set<Scope>();
  readonly #writing = new Set<Scope>();

  /** The scopes around the caller. A browser cannot tell, so there all open ones count. */
  get around(): Scope[] {
    return [...(context ? (context.getStore() ?? []) : this.#open)].filter((scope) => this.#open.has(scope));
  }

  get isInStep(): boolean {
    return this.around.some(({ step }) => step !== null);
  }

  get hasStep(): boolean {
    for (const { step } of this.#open) if (step !== null) return true;
    return false;
  }

  /** Whether a running step has written text. */
  get isWriting(): boolean {
    return this.#writing.size > 0;
  }

  wrote(): void {
    for (const scope of this.around) if (scope.step !== null) this.#writing.add(scope);
  }

  async run(scope: Scope, fn: () => unknown): Promise<unknown> {
    const scopes = [...this.around, scope];
    this.#open.add(scope);
    try {
      return await (context ? context.run(scopes, fn) : fn());
    } finally {
      this.#open.delete(scope);
      this.#writing.delete(scope);
    }
  }
}
