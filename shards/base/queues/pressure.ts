/**
 * The state of a bounded backlog. It is open, holding (its publishers must wait) or shedding (it drops
 * messages, and publishers do not wait).
 *
 *   open ── 80 % full ──► holding ── no progress for `stallLimit` ──► shedding
 *    ▲                     │    ▲                                      │   │
 *    │         60 % full   │    └─────────────── progress ─────────────┘   │
 *    └─────────────────────┴──────────────────────── 60 % full ────────────┘
 *
 * A slow subscriber finishes a message in each `stallLimit`. It may hold its publishers for any length of
 * time, and loses nothing. A stuck subscriber holds no publisher. It counts as slow again once it finishes a
 * message.
 */
export const PressureState = { open: 0, holding: 1, shedding: 2 } as const;
export type PressureState = (typeof PressureState)[keyof typeof PressureState];

const HIGH = 0.8;
const LOW = 0.6;
const SHED = 0.95;
/**
 * A holding backlog may grow to this many times its limit, because publishers cannot stop at once. The
 * minimum covers the messages on their way: a 4 MiB ring, the queue for that ring, and the publishers'
 * credit.
 */
const MAX_FACTOR = 16;
const MIN_MAX_BYTES = 24 * 1024 * 1024;

export class Pressure {
  state: PressureState = PressureState.open;
  readonly high: number;
  readonly low: number;
  /** Above this many bytes a shedding backlog drops. */
  readonly shedAt: number;
  /** Bytes that may always wait while the backlog holds its publishers. */
  readonly most: number;
  readonly #stallLimit: number;
  #progressAt = 0;

  /** `limit`: bytes of backlog. `stallLimit`: milliseconds without progress before it sheds. */
  constructor(limit: number, stallLimit: number) {
    this.high = Math.floor(limit * HIGH);
    this.low = Math.floor(limit * LOW);
    this.shedAt = Math.floor(limit * SHED);
    this.most = Math.max(limit * MAX_FACTOR, MIN_MAX_BYTES);
    this.#stallLimit = stallLimit;
  }

  /** After bytes were added. True when the pressure has just begun. */
  filled(bytes: number, now: number): boolean {
    if (this.state !== PressureState.open || bytes < this.high) return false;
    this.state = PressureState.holding;
    this.#progressAt = now;
    return true;
  }

  /** Notes that the subscriber finished a message. */
  progress(now: number): void {
    this.#progressAt = now;
    if (this.state === PressureState.shedding) this.state = PressureState.holding;
  }

  /** After bytes were taken out, `bytes` are left. True when the pressure has just ended. */
  drained(bytes: number): boolean {
    if (this.state === PressureState.open || bytes > this.low) return false;
    this.state = PressureState.open;
    return true;
  }

  /** Called periodically. True when the backlog has just begun to shed. */
  check(now: number): boolean {
    // The clock wraps.
    if (this.state !== PressureState.holding || ((now - this.#progressAt) | 0) < this.#stallLimit)
      return false;
    this.state = PressureState.shedding;
    return true;
  }

  /** Starts shedding at once, because no subscriber is there to make progress. */
  shed(): void {
    this.state = PressureState.shedding;
  }
}
