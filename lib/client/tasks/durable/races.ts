/**
 * A handler may race a step against a timer of its own. A replay gets the step's result at once, so the timer would lose.
 * An action is therefore noted as *late* if the handler begins it beside other work, although no result has just come.
 * A replay holds back all that has followed, until the handler begins that action again.
 */
import { CHECK_PAUSE, type ReplayGuard } from './guard.js';
import type { Host } from './host.js';
import type { LateAction } from './late-actions.js';

/** A handler that is silent for two of these (ms) has waited for something else. A clock would also count its computing. */
const TICK = 5;
/** After a stall this long (ms), one tick is enough, because the handler's own timer would fire before the second. */
const STALL = 40;

interface Barrier extends LateAction {
  passing?: Promise<void>;
}

export class Races {
  readonly #attempt: Host;
  readonly #guard: ReplayGuard;
  /** The earliest comes last. */
  readonly #barriers: Barrier[] = [];
  #ticksLeft = 0;
  #resultAt = 0;

  constructor(attempt: Host, guard: ReplayGuard) {
    this.#attempt = attempt;
    this.#guard = guard;
  }

  /** Whether the handler has had no result for a while. */
  get isLate(): boolean {
    return this.#ticksLeft === 0;
  }

  /** The handler gets a result, on which it may act. */
  noteResult(): void {
    if (this.isLate) setTimeout(() => this.#tick(), TICK);
    this.#ticksLeft = 2;
    this.#resultAt = performance.now();
  }

  #tick(): void {
    if (performance.now() - this.#resultAt > STALL) this.#ticksLeft = 0;
    else if (--this.#ticksLeft > 0) setTimeout(() => this.#tick(), TICK);
  }

  /** Takes the late actions of earlier runs. Here a call, a failed step or a look at the clock counts as an action too. */
  restore(late: readonly Barrier[]): void {
    this.#barriers.push(...late.toSorted((a, b) => b.place - a.place));
    for (const { action } of this.#barriers.toReversed())
      for (const unmet of [this.#guard.unmet, this.#guard.unmetLate]) unmet.set(action.n, action);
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

  /**
   * A crash has cut off a step that a late action had overtaken, so it may have lost a race. It runs again only once the
   * handler `isBlocked`, which shows that it awaits the step.
   */
  async untilAwaited(isBlocked: () => boolean): Promise<void> {
    do await this.#attempt.pauseUntil(Date.now() + CHECK_PAUSE);
    while (!(this.isLate && isBlocked()));
  }
}
