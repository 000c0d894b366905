/** Sends at a fixed rate in open loop. A slow bus makes messages late, but never makes them fewer. */
import { cycle, now } from '../clock.js';
import { type Percentiles, Recorder } from './latency.js';

/** `Atomics.wait` sleeps on this cell. Nothing ever notifies it. */
const SLEEP_CELL = new Int32Array(new SharedArrayBuffer(4));

/** The longest sleep (ms), so that credit and acks are still read in time. */
const LONGEST_SLEEP = 1;

export interface Schedule {
  /** Messages per second. */
  rate: number;
  /** When the first message is due, as a time of `now()`. */
  start: number;
  messages: number;
  /** The number of initial messages whose lateness is not recorded. */
  warmup: number;
}

export function dueOf({ start, rate }: Schedule, number: number): number {
  return start + number * (1000 / rate);
}

/**
 * Calls `send` for each message when it is due, and returns how late the calls were. If `send` returns false, it
 * awaits `rest`. It sleeps in `Atomics.wait`, because Node's timers have steps of a millisecond and spinning would
 * take a core from the broker. The system's timer slack (50 µs on Linux) counts as lateness. Each sleep starts in a
 * new turn, after the previous messages have been flushed.
 */
export async function onSchedule(
  schedule: Schedule,
  send: (number: number, due: number) => boolean,
  rest: () => Promise<void>,
): Promise<Percentiles> {
  const { messages, warmup } = schedule;
  const lateness = new Recorder();
  for (let next = 0; next < messages;) {
    const early = dueOf(schedule, next) - now();
    if (early > 0) Atomics.wait(SLEEP_CELL, 0, 0, Math.min(early, LONGEST_SLEEP));
    let go = true;
    const time = now();
    while (go && next < messages && dueOf(schedule, next) <= time) {
      const due = dueOf(schedule, next);
      go = send(next, due);
      if (next >= warmup) lateness.record(time - due);
      next++;
    }
    if (go) await cycle();
    else await rest();
  }
  return lateness.percentiles();
}
