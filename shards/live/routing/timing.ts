/**
 * The parts that measure latency. A shard times a few of the runs that its agents publish.
 *
 * A timed run has a `weight`, the number of messages that it stands for, and an `origin`. That is when it left
 * its publisher, on this machine's monotonic clock. Both travel with the run over links and through lanes. The
 * shard that hands the run to a subscriber records the latency. A way between two machines counts as half its
 * round trip, so no two clocks are compared.
 */
import type { Sink } from './sink.js';

/** The first 2^4 messages of a period are all timed. Then the gap between two samples grows with the count. */
const THINNING = 4;

/**
 * Picks the messages to time. It counts messages instead of reading a clock, so a burst gets its due weight.
 * A million messages in one period yield about 200 samples.
 */
export class LatencySampler {
  #sampled = 0;
  #skipped = 0;

  /** Counts `messages`. Returns the weight of the sample if they are to be timed, and 0 otherwise. */
  take(messages: number): number {
    this.#skipped += messages;
    if (this.#skipped <= this.#sampled >> THINNING) return 0;
    const weight = this.#skipped;
    this.#sampled += weight;
    this.#skipped = 0;
    return weight;
  }

  /** Called periodically, so that the few messages after a burst are timed again. */
  beginPeriod(): void {
    this.#sampled = 0;
    this.#skipped = 0;
  }
}

/** A shard sends at most this many pings in one periodic check. */
export const PINGS_PER_CHECK = 64;
/** The pause between two pings to one agent (ms). It grows with the sessions, so that each gets its turn. */
const MIN_PAUSE = 2000;
const PAUSE_PER_SESSION = 4;
/** A pong is ignored if it claims a longer round trip (ms). */
const MAX_ROUND_TRIP = 60_000;
const STAMP_BYTES = 8;

/**
 * The round trip to an agent whose messages were timed. A WebSocket ping measures it, because every client
 * answers one, and proxies pass it on. The ping carries its own time, which the pong repeats.
 *
 * A pong also waits for the agent's process, and that wait is no time in the network. So the shortest round trip of
 * the connection counts. An engine that computes all the time may delay every pong, but it has not delayed its hello.
 */
export class RoundTrip {
  #oneWay = 0;
  #pingedAt = Number.NEGATIVE_INFINITY;
  #isUsed = false;

  /** Returns half the round trip (ms), or 0 before the first pong. A call keeps the measurement going. */
  oneWay(): number {
    this.#isUsed = true;
    return this.#oneWay;
  }

  /** An idle agent gets no pings. `sessions` counts those of the shard. */
  isDue(clock: number, sessions: number): boolean {
    return this.#isUsed && clock - this.#pingedAt >= Math.max(MIN_PAUSE, sessions * PAUSE_PER_SESSION);
  }

  ping(sink: Sink, clock: number): void {
    this.#isUsed = false;
    this.#pingedAt = clock;
    const stamp = Buffer.alloc(STAMP_BYTES);
    stamp.writeDoubleLE(clock);
    sink.ping?.(stamp);
  }

  /** `helloDelay` is the time from the upgrade to the hello (ms), which includes one round trip. */
  onPong(stamp: Buffer, clock: number, helloDelay: number): void {
    const time = stamp.length === STAMP_BYTES ? clock - stamp.readDoubleLE() : 0;
    if (!(time > 0 && time <= MAX_ROUND_TRIP)) return;
    this.#oneWay = Math.min(time / 2, helloDelay / 2, this.#oneWay || time);
  }
}
