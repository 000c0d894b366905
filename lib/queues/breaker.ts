/**
 * A circuit breaker. It keeps messages from a failing consumer, and later probes that consumer with one
 * message. The pattern is Michael Nygard's ("Release It!", 2007). As in Hystrix, it opens only when both the
 * number and the share of failures are high.
 *
 *   closed ── too many failures ──▶ open ── cool-down over ──▶ half-open ── the probe is acked in time ──▶ closed
 *                                    ▲                             │
 *                                    └───── the probe fails ◀──────┘  and the next cool-down is twice as long
 *
 * The breaker opens when `failures` of the last 2 × `failures` outcomes failed, all within `window`. So half
 * of the work must fail, at any message rate. A failure is a nack, an expired lease or a slow ack. A nack of
 * a message that has failed before does not count, because the message is the likelier cause.
 *
 * It reads no clock: `now` is monotonic milliseconds.
 */

import { backoff } from '../repeating.js';
import type { BreakerReason, BreakerState } from '../wire/control.js';

export interface BreakerPolicy {
  /** Failures that open the breaker. With 0 or -1 it stays closed. */
  failures: number;
  /** Milliseconds. */
  window: number;
  /** Milliseconds of the first cool-down. */
  coolDown: number;
  /** Milliseconds from delivery to ack that count as a failure; 0: SLOW_SHARE of the lease. */
  slowAck: number;
}

/** An ack is slow after this share of the lease: the consumer is about to lose messages to others. */
export const SLOW_SHARE = 0.8;
/**
 * A cool-down grows to at most 2^2 = 4 times the first, so that consumers resume soon after a long outage.
 */
const MAX_DOUBLINGS = 2;

/** A counted failure: its number among all outcomes, and its time. */
interface Failure {
  readonly outcome: number;
  readonly at: number;
}

/** Called after each change of a breaker's state. */
type OnChange = (reason: BreakerReason, before: BreakerState) => void;

const STAYS_CLOSED: BreakerPolicy = { failures: 0, window: 0, coolDown: 0, slowAck: 0 };

export class Breaker {
  state: BreakerState = 'closed';
  /** Milliseconds of the current or last cool-down. */
  coolDown = 0;
  #policy: BreakerPolicy;
  readonly #onChange: OnChange;
  /** The number of outcomes so far. */
  #outcomes = 0;
  /** The latest failures, at most `policy.failures` of them. */
  readonly #failures: Failure[] = [];
  #doublings = 0;
  /** The end of the cool-down. */
  #until = 0;
  /** The offset of the probe message, or 0. */
  #probe = 0;

  constructor(policy = STAYS_CLOSED, onChange: OnChange = () => {}) {
    this.#policy = policy;
    this.#onChange = onChange;
  }

  /** The end of the current or last cool-down. */
  get until(): number {
    return this.#until;
  }

  /** Unlike `admits`, this changes nothing. */
  isCoolingDown(now: number): boolean {
    return this.state === 'open' && now < this.#until;
  }

  /** Switches to another policy. */
  adopt(policy: BreakerPolicy): void {
    this.#policy = policy;
    if (policy.failures <= 0 && this.state !== 'closed') this.#become('closed', 'recovered');
  }

  /** Whether its consumer may get a message now. */
  admits(now: number): boolean {
    if (this.state === 'closed') return true;
    if (this.state === 'open') {
      if (now < this.#until) return false;
      this.#become('half-open', 'cool-down');
    }
    return this.#probe === 0;
  }

  /** Notes that the consumer got the message at `offset`. */
  gave(offset: number): void {
    if (this.state === 'half-open') this.#probe = offset;
  }

  /** The message at `offset` was acked in time. Unless the breaker is closed, only the probe counts. */
  succeeded(offset: number): void {
    if (this.state === 'closed') this.#outcomes++;
    else if (this.#probe === offset) this.close();
  }

  close(): void {
    this.#probe = 0;
    this.#doublings = 0;
    if (this.state !== 'closed') this.#become('closed', 'recovered');
  }

  /** The message at `offset` failed. `again`: it has failed before, so a closed breaker ignores it. */
  failed(offset: number, reason: BreakerReason, again: boolean, now: number): void {
    if (this.state === 'closed') {
      if (!again && this.#isTooMuch(now)) this.#open(reason, now);
    } else if (this.#probe === offset) {
      this.#probe = 0;
      this.#doublings = Math.min(MAX_DOUBLINGS, this.#doublings + 1);
      this.#open(reason, now);
    }
  }

  /** The lease on the message at `offset` has ended, for any reason. Another message may be the probe. */
  released(offset: number): void {
    if (this.#probe === offset) this.#probe = 0;
  }

  /** Counts a failure, and returns whether the breaker must open. */
  #isTooMuch(now: number): boolean {
    const { failures, window } = this.#policy;
    const outcome = this.#outcomes++;
    if (failures <= 0) return false;
    const counted = this.#failures;
    counted.push({ outcome, at: now });
    while (counted.length > failures) counted.shift();
    const first = counted[0];
    return counted.length === failures && outcome - first.outcome < 2 * failures && now - first.at <= window;
  }

  #open(reason: BreakerReason, now: number): void {
    this.coolDown = backoff(this.#doublings, this.#policy.coolDown, Number.POSITIVE_INFINITY);
    this.#until = now + this.coolDown;
    this.#failures.length = 0;
    this.#become('open', reason);
  }

  #become(state: BreakerState, reason: BreakerReason): void {
    const before = this.state;
    this.state = state;
    this.#onChange(reason, before);
  }
}
