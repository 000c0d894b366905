/**
 * A handler may race a step against a timer of its own. A replay gets the step's result at once, so the timer would lose.
 * An action is therefore noted as *late* if the handler begins it beside other work, and no result has caused it.
 * A replay holds back all that has followed, until the handler begins that action again. barriers.ts does that.
 */
import { CHECK_PAUSE } from './guard.js';
import type { Host } from './host.js';

/** A handler that is silent for two of these (ms) has waited for something else. A clock would also count its computing. */
const TICK = 5;
/** After a stall this long (ms), one tick is enough, because the handler's own timer would fire before the second. */
const STALL = 40;

/** Called from a promise's callback, it runs after all that this callback sets off, and before any timer. Browsers lack it. */
const afterPromises = globalThis.process?.versions?.node === undefined ? undefined : process.nextTick;

export class Races {
  readonly #attempt: Host;
  #isInCycleOfResult = false;
  #ticksLeft = 0;
  #resultAt = 0;

  constructor(attempt: Host) {
    this.#attempt = attempt;
  }

  /** Whether something other than a result has woken the code that runs now. */
  get isLate(): boolean {
    return !this.#isInCycleOfResult && this.#ticksLeft === 0;
  }

  /** The handler gets a result in this cycle of the event loop, and may act on it. */
  noteCycle(): void {
    if (afterPromises === undefined) this.noteResult();
    else if (!this.#isInCycleOfResult) {
      this.#isInCycleOfResult = true;
      afterPromises(this.#endCycle);
    }
  }

  readonly #endCycle = (): void => {
    this.#isInCycleOfResult = false;
  };

  /** Like `noteCycle`, for a result that may need some cycles to reach the handler, as through the client of a model. */
  noteResult(): void {
    if (this.#ticksLeft === 0) setTimeout(() => this.#tick(), TICK);
    this.#ticksLeft = 2;
    this.#resultAt = performance.now();
  }

  #tick(): void {
    if (performance.now() - this.#resultAt > STALL) this.#ticksLeft = 0;
    else if (--this.#ticksLeft > 0) setTimeout(() => this.#tick(), TICK);
  }

  /**
   * A crash has cut off a step that a late action had overtaken, so it may have lost a race. It runs again only once the
   * handler `isBlocked`, which shows that it awaits the step. The first look may fall between a result and the next action.
   */
  async untilAwaited(isBlocked: () => boolean): Promise<void> {
    for (let looks = 0; looks < 2; looks = this.isLate && isBlocked() ? looks + 1 : 0)
      await this.#attempt.pauseUntil(Date.now() + CHECK_PAUSE);
  }
}
