/**
 * Decides which sessions a cycle writes to. A write to a socket takes 10 to 300 µs, so one round through a thousand
 * sessions takes many cycles. A message for an idle agent must not wait for that round.
 *
 * So there are two queues, as in the packet scheduler FQ-CoDel (RFC 8290). A session with a new message is flushed
 * `soon`. A session with nothing but a broadcast, or with the rest of a backlog, is flushed `later`.
 */
import { Fifo } from '../../../lib/queues/fifo.js';
import { monotonic } from '../../base/runtime/monotonic.js';

/** The first queue gets this time in a cycle (ms). */
const SOON_TIME = 2;
/** It gets at least this many flushes, so that a small cycle ends in the same way on a slow machine. */
const SURE_FLUSHES = 8;
/**
 * The second queue gets this fraction of the time that the cycle has taken before, within these bounds (ms). The
 * portion adds little to a short cycle. A busy shard still serves the queue.
 */
const LATER_FRACTION = 1 / 3;
const LEAST_LATER_TIME = 0.5;
const MOST_LATER_TIME = 2;

/** A session, as the queues see it. It may wait in both. */
export interface Flushable {
  flushesSoon: boolean;
  flushesLater: boolean;
  hasBroadcast: boolean;
  flush(now: number): void;
}

export class Flushes {
  /** Not a `Fifo`, which allocates a new array each time it runs empty. */
  readonly #soon: Flushable[] = [];
  readonly #later = new Fifo<Flushable>();
  /** The last pass in which each queue used up its time. It gets only one flush in further cycles of that pass. */
  #soonSpentIn = -1;
  #laterSpentIn = -1;

  get isEmpty(): boolean {
    return this.#soon.length === 0 && this.#later.length === 0;
  }

  /** The end of the first queue, for `postponeFrom`. */
  get mark(): number {
    return this.#soon.length;
  }

  soon(session: Flushable): void {
    if (session.flushesSoon) return;
    session.flushesSoon = true;
    this.#soon.push(session);
  }

  later(session: Flushable): void {
    if (session.flushesLater) return;
    session.flushesLater = true;
    this.#later.push(session);
  }

  /** Moves the sessions that have joined the first queue since `mark` to the second. They have a broadcast. */
  postponeFrom(mark: number): void {
    while (this.#soon.length > mark) {
      const session = this.#soon.pop()!;
      session.flushesSoon = false;
      session.hasBroadcast = true;
      this.later(session);
    }
  }

  /** Flushes both queues for their portions, and returns the number of flushes. `Cycle` explains each argument. */
  run(now: number, cycleBegan: number, pass: number): number {
    // A flush may queue its session again, for the next cycle.
    const soon = pass === this.#soonSpentIn ? Math.min(1, this.#soon.length) : this.#soon.length;
    const later = pass === this.#laterSpentIn ? Math.min(1, this.#later.length) : this.#later.length;
    const first = this.#runSoon(soon, now);
    const second = this.#runLater(later, now, cycleBegan);
    if (first < soon) this.#soonSpentIn = pass;
    if (second < later) this.#laterSpentIn = pass;
    return first + second;
  }

  #runSoon(all: number, now: number): number {
    const soon = this.#soon;
    const end = all > SURE_FLUSHES ? monotonic() + SOON_TIME : 0;
    let count = 0;
    for (; count < all && (count < SURE_FLUSHES || monotonic() < end); count++) {
      soon[count].flushesSoon = false;
      soon[count].flush(now);
    }
    if (soon.length > count) soon.splice(0, count);
    // Setting the length to 0 would free the array's memory, and each cycle would allocate it again.
    else while (soon.length > 0) soon.pop();
    return count;
  }

  #runLater(all: number, now: number, cycleBegan: number): number {
    const later = this.#later;
    if (all === 0) return 0;
    const began = monotonic();
    const end =
      began + Math.min(Math.max((began - cycleBegan) * LATER_FRACTION, LEAST_LATER_TIME), MOST_LATER_TIME);
    let count = 0;
    do {
      const session = later.shift()!;
      session.flushesLater = false;
      session.flush(now);
    } while (++count < all && monotonic() < end);
    return count;
  }
}
