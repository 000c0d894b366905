/**
 * How full a mailbox is:
 *
 *   open ── 80 % ──► underPressure ── 95 % ──► emergency
 *    ▲                ▲   │                        │
 *    └───── 60 % ─────┼───┘                        │
 *                     └──────── below 80 % ────────┘    (or straight to open at 60 %)
 *
 * Under pressure, publishers are notified and the less urgent lanes hand out more. Live publishers get no
 * credit, but only while consumers make progress (see pressure.ts), because a consumer might never come.
 *
 * In an emergency the mailbox also refuses live messages, which leaves the remaining room to assured ones. A
 * full mailbox refuses assured messages too.
 */
import { Pressure, PressureState } from './pressure.js';

export const FullnessState = { open: 0, underPressure: 1, emergency: 2 } as const;
export type FullnessState = (typeof FullnessState)[keyof typeof FullnessState];

/** Fractions of the capacity. */
export const HIGH = 0.8;
export const EMERGENCY = 0.95;
/** The size of a full mailbox for `Pressure`, which counts in integers. */
const WHOLE = 1_000_000;

export class Fullness {
  state: FullnessState = FullnessState.open;
  readonly #pressure: Pressure;

  /** `stallLimit`: milliseconds without progress after which the mailbox stops holding live publishers. */
  constructor(stallLimit: number) {
    this.#pressure = new Pressure(WHOLE, stallLimit);
  }

  /** Whether live publishers get no credit. */
  get holds(): boolean {
    return this.#pressure.state === PressureState.holding;
  }

  /**
   * Updates the state after messages came or left, or after the capacity changed. `part`: the fill level,
   * where 1 is full. `progress`: a message has left. Returns whether `state` or `holds` changed.
   */
  weigh(part: number, progress: boolean, now: number): boolean {
    const { state } = this;
    const held = this.holds;
    const pressure = this.#pressure;
    if (progress) pressure.progress(now);
    pressure.drained(part * WHOLE);
    pressure.filled(part * WHOLE, now);
    if (pressure.state === PressureState.open) this.state = FullnessState.open;
    else if (part >= EMERGENCY) this.state = FullnessState.emergency;
    else if (state !== FullnessState.emergency || part < HIGH) this.state = FullnessState.underPressure;
    return this.state !== state || this.holds !== held;
  }

  /** Called periodically. True when the mailbox has just stopped holding publishers for lack of progress. */
  check(now: number): boolean {
    return this.#pressure.check(now);
  }
}
