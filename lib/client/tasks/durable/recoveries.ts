/**
 * A recovery is a step, subtask, question or model call that has failed in one run, and succeeds in a later one. If the
 * handler had caught the failure, it now takes another path with unchanged code. So after a recovery, a request that
 * resembles a stored one may well be another call, such as that for an item which a loop had skipped.
 */
import type { ReplayGuard } from './guard.js';
import type { Scopes } from './scopes.js';

export class Recoveries {
  /** The failures that are tried again: the numbers of their latest events, by the name of what has failed. */
  readonly failures = new Map<string, number>();
  /** By the number of an answer: the last event that has shown it to lie on the new path too. */
  readonly kept = new Map<number, number>();
  readonly #firstFailures = new Map<string, number>();
  readonly #guard: ReplayGuard;
  /** The recoveries that this run has met, each with its enclosing steps and the run in which it happened. */
  readonly #met = new Map<string, { readonly steps: readonly string[]; readonly run: number }>();

  constructor(guard: ReplayGuard) {
    this.#guard = guard;
  }

  /** Event `n` is a failure that is tried again. */
  add(name: string, n: number): void {
    this.failures.set(name, n);
    if (!this.#firstFailures.has(name)) this.#firstFailures.set(name, n);
  }

  /** The handler has come to a recovery, whose success is event `n`, or is about to be tried. */
  meet(name: string, { names: steps }: Scopes, n = Number.POSITIVE_INFINITY): void {
    this.#met.set(name, { steps, run: this.#guard.runOf(n)!.n });
  }

  /** The handler has got the result of this name, which is event `n`. */
  succeeded(name: string, scopes: Scopes, n: number): void {
    if (this.failures.has(name)) this.meet(name, scopes, n);
  }

  /** Runs a try of one of the `failures`. It counts as a recovery until it fails, because other branches go on meanwhile. */
  async retry<T>(name: string, scopes: Scopes, run: () => Promise<T>): Promise<T> {
    this.meet(name, scopes);
    try {
      return await run();
    } catch (error) {
      this.#met.delete(name);
      throw error;
    } finally {
      this.#guard.unmet.delete(this.failures.get(name)!);
    }
  }

  /** The number of the last event which shows that the handler has had this answer. */
  lastHad(answer: number): number {
    return this.kept.get(answer) ?? answer;
  }

  /**
   * Whether the handler last had this answer between a failure and its recovery. An answer inside a step belongs to that step
   * on every path, so for it only a recovery inside that step counts.
   */
  isOnOldPath(answer: number, step = ''): boolean {
    const lastHad = this.lastHad(answer);
    for (const [name, { steps, run }] of this.#met)
      if (
        (this.#firstFailures.get(name) ?? 0) < lastHad &&
        lastHad < run &&
        (step === '' || steps.includes(step))
      )
        return true;
    return false;
  }

  /** Whether a recovery has led to this answer after the handler had gone on to event `n`. It may then come to the answer first. */
  mayOvertake(answer: number, n: number): boolean {
    return [...this.#met].some(
      ([name, { run }]) => (this.#firstFailures.get(name) ?? 0) < n && n < run && run < answer,
    );
  }
}
