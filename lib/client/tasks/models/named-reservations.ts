/** Reserves the estimates of an attempt's calls in its named budget. It sends only running sums, so each message is safe to repeat. */
import { Semaphore } from '../../../queues/semaphore.js';
import type { Reservation } from '../../../wire/usage.js';
import { unlessAborted } from '../../aborting.js';

interface Line {
  /** Resolves when the broker has granted `tokens`. */
  ask(reservation: Reservation, signal: AbortSignal): Promise<unknown>;
  tell(reservation: Reservation): void;
}

export class NamedReservations {
  readonly #line: Line;
  /** `begun` must be known before the next call asks. */
  readonly #lock = new Semaphore(1);
  #begun = 0;
  #ended = 0;

  constructor(line: Line) {
    this.#line = line;
  }

  /** The sums so far, without a new estimate. */
  get current(): Reservation {
    return { tokens: 0, begun: this.#begun, ended: this.#ended };
  }

  /** Waits while running calls may use up the budget. Call the result once, after the call's usage is reported. */
  async reserve(tokens: number, signal: AbortSignal): Promise<() => void> {
    const release = (): void => {
      this.#ended += tokens;
      this.#line.tell(this.current);
    };
    let hasAsked = false;
    const asked = this.#lock.run(async () => {
      signal.throwIfAborted();
      hasAsked = true;
      await this.#line.ask({ ...this.current, tokens }, signal).finally(() => (this.#begun += tokens));
    });
    try {
      await unlessAborted(asked, signal);
      return release;
    } catch (error) {
      // The broker may have granted a call that was given up.
      if (hasAsked) asked.then(release, release);
      throw error;
    }
  }
}
