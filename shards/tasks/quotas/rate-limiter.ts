/** Decides when the next call of one quota may begin. It has no clock: `advance` tells it the time (ms). */
import type { QuotaSummary } from '../../../lib/telemetry/quotas.js';
import {
  MAX_QUOTA_PAUSE,
  QUOTA_LIMITS,
  QUOTA_PERIOD,
  type Quota,
  TICKET_RENEWAL,
} from '../../../lib/wire/quota.js';

const UNLIMITED = Number.POSITIVE_INFINITY;
const LONG_AGO = Number.NEGATIVE_INFINITY;
const SECOND = 1000;
/** A bucket owes at most this many minutes of its limit, so one wrong count cannot close a quota for days. */
const MAX_DEBT = 5;
/** After a pause, calls begin this far apart (ms). The gap halves every second. */
const FIRST_GAP = 100;

type Limits = Record<(typeof QUOTA_LIMITS)[number], number>;
const NO_LIMITS: Readonly<Limits> = { requests: UNLIMITED, tokens: UNLIMITED, concurrency: UNLIMITED };

/** The lowest limits stated in one second, and the use that began in it. */
interface Second {
  readonly start: number;
  readonly limits: Limits;
  requests: number;
  tokens: number;
}

/** A token bucket that holds one minute of its limit. */
class TokenBucket {
  #limit = UNLIMITED;
  #level = UNLIMITED;

  setLimit(limit: number): void {
    this.#limit = limit;
    this.#setLevel(this.#level);
  }

  refill(ms: number): void {
    this.#setLevel(this.#level + (ms * this.#limit) / QUOTA_PERIOD);
  }

  /** `paid` was charged for the same call before. */
  charge(amount: number, paid = 0): void {
    const most = (MAX_DEBT + 1) * this.#limit;
    this.#setLevel(this.#level - Math.min(amount, most) + Math.min(paid, most));
  }

  get isFull(): boolean {
    return this.#level >= this.#limit;
  }

  empty(): void {
    this.#setLevel(Math.min(this.#level, 0));
  }

  /** An amount that is larger than the bucket needs a full one. */
  waitFor(amount: number): number {
    const needed = Math.min(amount, this.#limit);
    return needed <= this.#level ? 0 : ((needed - this.#level) * QUOTA_PERIOD) / this.#limit;
  }

  #setLevel(level: number): void {
    const limit = this.#limit;
    this.#level = limit === UNLIMITED ? UNLIMITED : Math.max(-MAX_DEBT * limit, Math.min(level, limit));
  }
}

export class RateLimiter {
  readonly #requests = new TokenBucket();
  readonly #tokens = new TokenBucket();
  /** The last minute, oldest first. */
  #seconds: Second[] = [];
  #limits = NO_LIMITS;
  #now: number;
  #pausedUntil = LONG_AGO;
  #nextCallAt = LONG_AGO;
  /** After a takeover: when all running calls have renewed their tickets here. */
  #restoredAt: number | null = null;

  constructor(now: number) {
    this.#now = now;
  }

  /** Whether no pause or debt is left, so that a new limiter would behave the same. */
  get isRested(): boolean {
    return this.#requests.isFull && this.#tokens.isFull && this.waitFor(0, 0) === 0;
  }

  advance(now: number): void {
    // The buckets do not refill during a pause, or a burst would follow it.
    const elapsed = Math.max(0, now - Math.max(this.#now, this.#pausedUntil));
    this.#now = now;
    this.#requests.refill(elapsed);
    this.#tokens.refill(elapsed);
    const isRecent = ({ start }: Second): boolean => now - start < QUOTA_PERIOD;
    if (this.#seconds.length > 0 && !isRecent(this.#seconds[0]))
      this.#seconds = this.#seconds.filter(isRecent);
  }

  /** The lowest limits of the last minute apply. An idle quota keeps its last ones, and refills at their rate. */
  updateLimits(quota: Quota): void {
    const stated = this.#currentSecond().limits;
    const lowest = { ...NO_LIMITS };
    for (const name of QUOTA_LIMITS) {
      stated[name] = Math.min(stated[name], quota[name] ?? UNLIMITED);
      for (const { limits } of this.#seconds) lowest[name] = Math.min(lowest[name], limits[name]);
    }
    this.#limits = lowest;
    this.#requests.setLimit(lowest.requests);
    this.#tokens.setLimit(lowest.tokens);
  }

  /** How long a call must wait (ms). Infinity if a running one must end first. */
  waitFor(tokens: number, running: number): number {
    const { concurrency } = this.#limits;
    if (running >= concurrency) return Number.POSITIVE_INFINITY;
    const restoredAt = concurrency === UNLIMITED ? LONG_AGO : (this.#restoredAt ?? LONG_AGO);
    const closedFor = Math.max(this.#pausedUntil, this.#nextCallAt, restoredAt) - this.#now;
    return Math.max(closedFor, this.#requests.waitFor(1), this.#tokens.waitFor(tokens));
  }

  spend(tokens: number): void {
    this.#requests.charge(1);
    this.#tokens.charge(tokens);
    const second = this.#currentSecond();
    second.requests++;
    second.tokens += tokens;
    this.#nextCallAt = this.#now + Math.floor(FIRST_GAP / 2 ** ((this.#now - this.#pausedUntil) / SECOND));
  }

  /** Replaces the estimate of a call. `spentAt` is null if it was not charged here, so that nothing is refunded. */
  correct(estimate: number, used: number, spentAt: number | null): void {
    if (spentAt !== null || used > estimate) this.#tokens.charge(used, estimate);
    const second = this.#seconds.findLast(({ start }) => spentAt !== null && start <= spentAt);
    if (second !== undefined) second.tokens = Math.max(0, second.tokens - estimate);
    this.#currentSecond().tokens += used;
  }

  pause(ms: number): void {
    this.#pausedUntil = Math.max(this.#pausedUntil, this.#now + Math.min(ms, MAX_QUOTA_PAUSE));
  }

  /** Another home had the quota, and may have spent all of it. Every agent reports that, so only the first counts. */
  takeOver(): void {
    if (this.#restoredAt !== null) return;
    this.#restoredAt = this.#now + TICKET_RENEWAL;
    this.#requests.empty();
    this.#tokens.empty();
  }

  summary(): Pick<QuotaSummary, 'limits' | 'used' | 'pausedFor'> {
    const [requests, tokens, concurrency] = QUOTA_LIMITS.map((name) =>
      this.#limits[name] === UNLIMITED ? null : this.#limits[name],
    );
    const sum = (name: 'requests' | 'tokens'): number =>
      this.#seconds.reduce((all, second) => all + second[name], 0);
    return {
      limits: { requests, tokens, concurrency },
      used: { requests: sum('requests'), tokens: sum('tokens') },
      pausedFor: Math.ceil(Math.max(0, this.#pausedUntil - this.#now)),
    };
  }

  #currentSecond(): Second {
    const last = this.#seconds.at(-1);
    if (last !== undefined && this.#now - last.start < SECOND) return last;
    const second = { start: this.#now, limits: { ...NO_LIMITS }, requests: 0, tokens: 0 };
    this.#seconds.push(second);
    return second;
  }
}
