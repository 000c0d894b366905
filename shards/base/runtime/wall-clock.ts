/**
 * The time of day, for the age and the time to live of messages. The system clock can jump by years, as on a
 * Raspberry Pi at boot. This clock ignores a jump until `follow` reports it, so the caller can shift all
 * stored times at once.
 */
import { uptime } from 'node:os';

/** A jump below this size (ms) is harmless, and is followed at once. */
const LEAST = 5000;

/** How far two clocks may differ when a busy process reads one after the other (ms). */
const LAG = 1000;

/** Every time recorded at or before `before` must be shifted by `by` (ms). */
export interface ClockChange {
  before: number;
  by: number;
}

export class WallClock {
  /** The sum of all changes that `follow` has reported (ms), and the last of them. */
  shift = 0;
  lastChange: ClockChange | undefined = undefined;
  /** How far the system clock is ahead of the monotonic clock (ms). */
  #ahead: number;
  /** How long the machine has been suspended (ms). The monotonic clock may stop during a suspend. */
  #slept: number;

  constructor() {
    this.#ahead = Date.now() - performance.now();
    this.#slept = sleepingTime();
  }

  /** Whole milliseconds since the Unix epoch. */
  now(): number {
    const time = Date.now();
    const expected = performance.now() + this.#ahead;
    return Math.abs(time - expected) < LEAST ? time : Math.floor(expected);
  }

  /** What this clock showed `age` ms ago, for stored times that no jump shifts. A jump must not make them seem older. */
  ago(age: number): number {
    const time = this.now() - age;
    const { before = 0, by = 0 } = this.lastChange ?? {};
    return by > 0 && time < before + by ? time - by : time;
  }

  /** Adopts the system clock, and returns its jump since the last call or null. Call it periodically. */
  follow(): ClockChange | null {
    // The estimate from `now` may lag behind the last times that the system clock gave.
    const before = this.now() + LAG;
    const ahead = Date.now() - performance.now();
    const moved = ahead - this.#ahead;
    this.#ahead = ahead;
    if (Math.abs(moved) < LEAST) return null;
    const slept = sleepingTime();
    const by = Math.round(moved - Math.max(0, slept - this.#slept));
    this.#slept = slept;
    if (Math.abs(by) < LEAST) return null;
    this.shift += by;
    this.lastChange = { before, by };
    return this.lastChange;
  }
}

/** Returns null if the text is not a valid clock change. */
export function readClockChange(text: string): ClockChange | null {
  try {
    const change = JSON.parse(text) as ClockChange;
    return isClockChange(change) ? change : null;
  } catch {
    return null;
  }
}

export function isClockChange(value: Partial<ClockChange> | null): boolean {
  return Number.isSafeInteger(value?.before) && Number.isSafeInteger(value?.by);
}

function sleepingTime(): number {
  return uptime() * 1000 - performance.now();
}
