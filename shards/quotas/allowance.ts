/** Decides when the next call of one quota may begin. It has no clock: `advance` tells it the time (ms). */
import type { QuotaSummary } from '../../lib/telemetry/quotas.js';
import {
  MAX_QUOTA_PAUSE,
  QUOTA_LIMITS,
  QUOTA_PERIOD,
  type Quota,
  TICKET_RENEWAL,
} from '../../lib/wire/quota.js';

const NONE = Number.POSITIVE_INFINITY;
const SECOND = 1000;
/** In minutes of the limit. One wrong count must not close a quota for days. */
const MAX_DEBT = 5;
/** After a pause, calls begin this far apart (ms). The gap halves every second. */
const FIRST_GAP = 100;

type Limits = Record<(typeof QUOTA_LIMITS)[number], number>;
const NO_LIMITS: Readonly<Limits> = { requests: NONE, tokens: NONE, concurrency: NONE };

/** The lowest limits stated in one second, and the use that began in it. */
interface Second {
  readonly start: number;
  readonly limits: Limits;
  requests: number;
  tokens: number;
}

/** A token bucket that holds one minute of its limit. */
class Bucket {
  #limit = NONE;
  #level = NONE;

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
    this.#level = limit === NONE ? NONE : Math.max(-MAX_DEBT * limit, Math.min(level, limit));
  }
}

export class Allowance {
  readonly #requests = new Bucket();
  readonly #tokens = new Bucket();
  /** The last minute, oldest first. */
  #seconds: Second[] = [];
  #limits = NO_LIMITS;
  #now: number;
  #pausedUntil = -NONE;
  #nextCallAt = -NONE;
  /** After a takeover: when all running calls have renewed their tickets here. */
  #restoredAt: number | null = null;

  constructor(now: number) {
    this.#now = now;
  }

  /** Whether a new allowance would allow no more than this one. */
  get isRested(): boolean {
    return this.waitFor(NONE, 0) === 0 && this.#requests.waitFor(NONE) === 0;
  }

  advance(now: number): void {
    // A pause saves nothing up, or a burst would follow it.
    const elapsed = Math.max(0, now - Math.max(this.#now, this.#pausedUntil));
    this.#now = now;
    this.#requests.refill(elapsed);
    this.#tokens.refill(elapsed);
    const isRecent = ({ start }: Second): boolean => now - start < QUOTA_PERIOD;
    if (this.#seconds.length > 0 && !isRecent(this.#seconds[0]))
      this.#seconds = this.#seconds.filter(isRecent);
  }

  /** Limits change only here, so a quota that nobody uses still pays off its debt. */
  state(quota: Quota): void {
    const stated = this.#second().limits;
    const lowest = { ...NO_LIMITS };
    for (const name of QUOTA_LIMITS) {
      stated[name] = Math.min(stated[name], quota[name] ?? NONE);
      for (const { limits } of this.#seconds) lowest[name] = Math.min(lowest[name], limits[name]);
    }
    this.#limits = lowest;
    this.#requests.setLimit(lowest.requests);
    this.#tokens.setLimit(lowest.tokens);
  }

  /** The time before which the call cannot begin. Infinity if a running one must end first. */
  waitFor(tokens: number, running: number): number {
    const { concurrency } = this.#limits;
    if (running >= concurrency) return NONE;
    const restoredAt = concurrency === NONE ? -NONE : (this.#restoredAt ?? -NONE);
    const closedFor = Math.max(this.#pausedUntil, this.#nextCallAt, restoredAt) - this.#now;
    return Math.max(closedFor, this.#requests.waitFor(1), this.#tokens.waitFor(tokens));
  }

  spend(tokens: number): void {
    this.#requests.charge(1);
    this.#tokens.charge(tokens);
    const second = this.#second();
    second.requests++;
    second.tokens += tokens;
    this.#nextCallAt = this.#now + Math.floor(FIRST_GAP / 2 ** ((this.#now - this.#pausedUntil) / SECOND));
  }

  /** Replaces the estimate of a call. `spentAt` is null if it was not charged here, so that nothing is refunded. */
  correct(estimate: number, used: number, spentAt: number | null): void {
    if (spentAt !== null || used > estimate) this.#tokens.charge(used, estimate);
    const second = this.#seconds.findLast(({ start }) => spentAt !== null && start <= spentAt);
    if (second !== undefined) second.tokens = Math.max(0, second.tokens - estimate);
    this.#second().tokens += used;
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
      this.#limits[name] === NONE ? null : this.#limits[name],
    );
    const sum = (name: 'requests' | 'tokens'): number =>
      this.#seconds.reduce((all, second) => all + second[name], 0);
    return {
      limits: { requests, tokens, concurrency },
      used: { requests: sum('requests'), tokens: sum('tokens') },
      pausedFor: Math.ceil(Math.max(0, this.#pausedUntil - this.#now)),
    };
  }

  #second(): Second {
    const last = this.#seconds.at(-1);
    if (last !== undefined && this.#now - last.start < SECOND) return last;
    const second = { start: this.#now, limits: { ...NO_LIMITS }, requests: 0, tokens: 0 };
    this.#seconds.push(second);
    return second;
  }
}
