/** Holds back the results that a late action has overtaken, until the handler begins that action again. See races.ts. */
import type { ReplayGuard } from './guard.js';
import type { LateAction } from './late-actions.js';

interface Barrier extends LateAction {
  passing?: Promise<void>;
}

export class Barriers {
  readonly #guard: ReplayGuard;
  /** The earliest comes last. */
  readonly #barriers: Barrier[] = [];

  constructor(guard: ReplayGuard) {
    this.#guard = guard;
  }

  /** Here a call, a failed step or a look at the clock counts as an action too. */
  raise(late: readonly LateAction[]): void {
    for (const one of late.toSorted((a, b) => b.place - a.place)) this.#barriers.push({ ...one });
    for (const { action } of this.#barriers.toReversed()) this.#guard.unmetLate.set(action.n, action);
  }

  /** The handler need not come to these actions any more. */
  lift(): void {
    for (const { action } of this.#barriers) this.#guard.unmetLate.delete(action.n);
  }

  /** Whether a result with this place must wait for `pass`. */
  holds(place: number): boolean {
    const barriers = this.#barriers;
    const isPassed = ({ action, passing }: Barrier): boolean =>
      !passing && !this.#guard.unmetLate.has(action.n);
    while (barriers.length > 0 && isPassed(barriers.at(-1)!)) barriers.pop();
    return barriers.length > 0 && barriers.at(-1)!.place < place;
  }

  /** All results wait for one promise, so that `Order` gets them together. Rejects with REPLAY_DIVERGED. */
  async pass(place: number): Promise<void> {
    while (this.holds(place)) {
      const barrier = this.#barriers.at(-1)!;
      barrier.passing ??= this.#guard
        .hold(
          () => this.#guard.unmetLate.get(barrier.action.n),
          'An earlier run went on after a timer or other work of its own, and this run does not.',
          'To limit the time of a step, use its option timeout.',
        )
        .then(() => void this.#barriers.pop());
      await barrier.passing;
    }
  }
}
