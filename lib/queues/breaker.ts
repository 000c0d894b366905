/**
 * A circuit breaker. It keeps messages from a failing consumer, and later probes that consumer with one
 * message. The pattern is Michael Nygard's ("Release It!", 2007). As in Hystrix, it opens only when both the
 * number and the fraction of failures are high.
 *
 *   closed ── too many failures ──▶ open ── cool-down over ──▶ half-open ── the probe is acked, or gets far ──▶ closed
 *                                    ▲                             │
 *                                    └───── the probe fails ◀──────┘
 *
 * The breaker opens when `failures` of the last 2 × `failures` outcomes failed, all within `window`. So half
 * of the work must fail, at any message rate. A failure is a nack, an expired lease or a slow ack. A nack of
 * a message that has failed before does not count, because the message is the likelier cause.
 *
 * A probe may take hours, so it need only get further than the failed probes did. It stays the probe until the consumer's
 * next ack, and its failure opens the breaker again.
 *
 * Beside a healthy consumer the fault is probably this one's own, so cool-downs grow and probes must get further. Without
 * one it is probably an outage, whose end must be noticed soon.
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
  /** Milliseconds from delivery to ack that count as a failure; 0: SLOW_FRACTION of the lease. */
  slowAck: number;
}

/** An ack is slow after this fraction of the lease: the consumer is about to lose messages to others. */
export const SLOW_FRACTION = 0.8;
/** A cool-down grows to at most 2^2 = 4 times the first. */
const MAX_DOUBLINGS = 2;
/** No probe closes the breaker before it has run this long (ms), except with its ack. */
export const SHORT_TRIAL = 2000;
/** A probe without results must run at least this long (ms) beside a healthy consumer. Without one, this always suffices. */
export const LONG_TRIAL = 6000;

/** The record of the probes since the consumer's last ack. */
class Trial {
  /** The offset of the probe, or 0. */
  probe = 0;
  /** How long the probe has run (ms), and how many results it has stored. */
  ms = 0;
  results = 0;
  /** How long the probes since the last failed one have run (ms). One that ends without a verdict counts too. */
  totalMs = 0;
  failedProbes = 0;
  /** The most of any failed probe. A broken handler often stores one result, so a single one never suffices. */
  #failedMs = 0;
  #failedResults = 1;

  begin(offset: number): void {
    this.probe = offset;
    this.ms = this.results = 0;
  }

  /** Failures in an outage must not raise the bar, because another consumer may be the first to recover from it. */
  fail(hasHealthyPeer: boolean): void {
    this.failedProbes++;
    this.#failedMs = Math.min(Math.max(this.#failedMs, this.ms), hasHealthyPeer ? Infinity : LONG_TRIAL / 2);
    this.#failedResults = hasHealthyPeer ? Math.max(this.#failedResults, this.results) : 1;
    this.probe = this.totalMs = 0;
  }

  isPassed(hasHealthyPeer: () => boolean): boolean {
    if (this.totalMs < SHORT_TRIAL) return false;
    if (this.results > this.#failedResults) return true;
    const bound = hasHealthyPeer() ? Math.max : Math.min;
    return this.totalMs >= bound(2 * this.#failedMs, LONG_TRIAL);
  }
}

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
  readonly #hasHealthyPeer: () => boolean;
  /** The number of outcomes so far. */
  #outcomes = 0;
  /** The latest failures, at most `policy.failures` of them. */
  readonly #failures: Failure[] = [];
  /** The end of the cool-down. */
  #until = 0;
  /** Null unless the breaker has opened since the last ack. */
  #trial: Trial | null = null;

  constructor(policy = STAYS_CLOSED, onChange: OnChange = () => {}, hasHealthyPeer = (): boolean => true) {
    this.#policy = policy;
    this.#onChange = onChange;
    this.#hasHealthyPeer = hasHealthyPeer;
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
    if (policy.failures <= 0) this.close();
  }

  /** Whether its consumer may get a message now. */
  admits(now: number): boolean {
    if (this.state === 'closed') return true;
    if (this.state === 'open') {
      if (now < this.#until) return false;
      this.#become('half-open', 'cool-down');
    }
    return this.#trial!.probe === 0;
  }

  /** Notes that the consumer got the message at `offset`. */
  gave(offset: number): void {
    if (this.state === 'half-open') this.#trial!.begin(offset);
  }

  /** The consumer has worked on the message at `offset` for `ms` more. Returns true if that has closed the breaker. */
  ran(offset: number, ms: number): boolean {
    const trial = this.#trial;
    if (trial?.probe !== offset) return false;
    trial.ms += ms;
    trial.totalMs += ms;
    if (this.state === 'closed' || !trial.isPassed(this.#hasHealthyPeer)) return false;
    this.#become('closed', 'recovered');
    return true;
  }

  /** The consumer has stored a result for a part of the message at `offset`. */
  advanced(offset: number): void {
    const trial = this.#trial;
    if (trial?.probe !== offset) return;
    trial.results++;
    // A failure after this long has nothing to do with the earlier ones.
    if (this.state === 'closed' && trial.ms > this.#policy.window) this.#trial = null;
  }

  /** The message at `offset` was acked in time. Unless the breaker is closed, only the probe counts. */
  succeeded(offset: number): void {
    if (this.state === 'closed') this.#outcomes++;
    if (this.state === 'closed' || this.#trial!.probe === offset) this.close();
  }

  close(): void {
    this.#trial = null;
    if (this.state !== 'closed') this.#become('closed', 'recovered');
  }

  /** The message at `offset` failed. `again`: it has failed before, so it counts only as the probe. */
  failed(offset: number, reason: BreakerReason, again: boolean, now: number): void {
    const isProbe = this.#trial?.probe === offset;
    if (isProbe || (this.state === 'closed' && !again && this.#isTooMuch(now))) this.#open(reason, now);
  }

  /** The lease on the message at `offset` has ended, for any reason. Another message may be the probe. */
  released(offset: number): void {
    if (this.#trial?.probe === offset) this.#trial.probe = 0;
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
    const hasHealthyPeer = this.#trial !== null && this.#hasHealthyPeer();
    this.#trial?.fail(hasHealthyPeer);
    this.#trial ??= new Trial();
    const doublings = hasHealthyPeer ? Math.min(this.#trial.failedProbes, MAX_DOUBLINGS) : 0;
    this.coolDown = backoff(doublings, this.#policy.coolDown, Number.POSITIVE_INFINITY);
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
