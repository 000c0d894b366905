/**
 * The window of a subscription with `whenSlow: 'skip'` or `'latest'`, which never slows publishers. Its
 * messages bypass the agent's backlog. While the handler is behind, the window skips messages or keeps the
 * newest of each topic.
 */

import { LANE_CRITICAL } from '../../wire/frame.js';
import { nextCycle } from '../clock.js';
import type { Emitter } from '../events.js';
import { isPromise, type Message } from '../message.js';
import type { Load } from '../payloads/load.js';
import { type Parked, Parking } from '../payloads/parking.js';
import type { PartSource } from '../payloads/read-payload.js';
import { isOver } from './backlog.js';
import type { Callee, HandlerCalls } from './handler-calls.js';
import { extraForCritical, type HandlerSlot } from './running-handlers.js';

/**
 * A handler that blocks one cycle of the event loop for this long (ms) counts as behind until the next cycle.
 */
const LONGEST = 100;
/** Less work (ms) is not worth waiting for the end of the cycle. */
const WORTH = 1;

/** The memory that a kept message needs besides its frame (bytes). */
const ENTRY = 256;
/** With this many messages behind its downloads, the window counts as behind. */
const MAX_PARKED = 1024;

interface Arrival extends Parked {
  readonly deadline: number;
}

/** What the windows of one agent share. */
export class SkippingWindows {
  readonly handlers: HandlerCalls;
  readonly payloads: PartSource;
  readonly events: Emitter;
  /** The bytes of their kept messages. */
  kept = 0;
  private readonly maxKept: number;

  constructor(handlers: HandlerCalls, payloads: PartSource, events: Emitter, maxKept: number) {
    this.handlers = handlers;
    this.payloads = payloads;
    this.events = events;
    this.maxKept = maxKept;
  }

  /** Returns false if there is no room to keep the message. */
  reserve(message: Message): boolean {
    if (this.kept + message.frameSize + ENTRY > this.maxKept) return false;
    this.kept += message.frameSize + ENTRY;
    return true;
  }

  free(message: Message): void {
    this.kept -= message.frameSize + ENTRY;
  }
}

export class SkippingWindow implements HandlerSlot {
  private readonly subscription: Callee;
  /** How many promises of the handler may be pending. */
  private readonly maxInFlight: number;
  private readonly all: SkippingWindows;
  /**
   * If true, the newest message of each topic is kept while the handler is behind. If false, only last values
   * are.
   */
  private readonly isLatest: boolean;
  /** The newest waiting message of each topic. */
  private readonly newest = new Map<string, { message: Message; deadline: number }>();
  /** Topics that the handler is working on. Their next message waits, or the older one could finish last. */
  private readonly running = new Set<string>();
  private pending = 0;
  /**
   * How long the handler has blocked the process (ms) in this cycle. One cycle can bring hundreds of batches.
   */
  private blocked = 0;
  private awaitsCycle = false;
  private closed = false;
  private readonly parking: Parking<Arrival>;
  /** The bytes of the large payloads in `newest`. They have a bound of their own, because one may exceed `maxBuffered`. */
  private filled = 0;

  constructor(subscription: Callee, isLatest: boolean, all: SkippingWindows) {
    this.parking = new Parking(all.payloads, {
      keyOf: ({ message }) => message.topic,
      hasRoomFor: ({ load }) => load!.state !== 'waiting' || !load!.isReserved,
      onLoaded: () => this.takeLoaded(),
    });
    this.subscription = subscription;
    this.maxInFlight = Math.min(all.handlers.maxInFlight, subscription.limit?.maxInFlight ?? Infinity);
    this.all = all;
    this.isLatest = isLatest;
  }

  take(message: Message, deadline: number, load: Load | null): void {
    if (load === null && this.parking.length === 0) this.takeWhole(message, deadline);
    else this.park({ message, deadline, load });
  }

  private park(arrival: Arrival): void {
    const { message, deadline, load } = arrival;
    const { all, parking } = this;
    for (const older of parking.remove(MAX_PARKED, (one) => this.givesWay(one, arrival), message.topic)) {
      all.free(older.message);
      this.miss();
    }
    const isKept = this.isLatest || message.isValue;
    if ((isKept || !this.isFull || this.fitsBeside(message)) && all.reserve(message)) {
      if (parking.takes(arrival)) {
        load?.share(() => this.takeLoaded());
        message.copyOut();
      } else {
        all.free(message);
        this.takeWhole(message, deadline);
      }
    } else this.miss();
    this.takeLoaded();
  }

  /** Whether a parked message is dropped for a newer one of its topic. */
  private givesWay(older: Arrival, { message, load }: Arrival): boolean {
    // The newer one passes, and would then be replaced by the older one.
    if (this.isLatest && older.message.lane !== message.lane) return true;
    if (older.message.isValue && !message.isValue && !this.isLatest) return false;
    if (older.load !== null && older.load.state !== 'waiting') return false;
    // It would load only when the agent's other handlers have caught up.
    if (older.load?.isReserved && this.all.handlers.free <= 0) return true;
    // Payloads that wait for their download would fill the pool, and so hold their publisher.
    return this.parking.length >= MAX_PARKED || (older.load?.isInParts === true && load?.isInParts === true);
  }

  private takeLoaded(): void {
    for (let next = this.parking.shift(); next !== undefined; next = this.parking.shift()) {
      const { message, deadline, load } = next;
      this.all.free(message);
      if (load?.state !== 'failed' && !isOver(deadline)) this.takeWhole(message, deadline);
    }
  }

  private takeWhole(message: Message, deadline: number): void {
    if ((!this.isFull || this.fitsBeside(message)) && !this.running.has(message.topic)) this.call(message);
    else if (this.isLatest || message.isValue) this.keep(message, deadline);
    else this.miss();
  }

  /** Stops calling the handler. */
  close(): void {
    this.closed = true;
    const parked = this.parking.remove(Number.POSITIVE_INFINITY, () => true);
    for (const { message } of [...parked, ...this.newest.values()]) this.all.free(message);
    this.newest.clear();
  }

  private get isFull(): boolean {
    return this.blocked >= LONGEST || this.pending >= this.maxInFlight;
  }

  /** A critical message does not overtake a kept one of its topic, which would then be handled last. */
  private fitsBeside({ lane, topic }: Message): boolean {
    return (
      lane === LANE_CRITICAL &&
      this.blocked < LONGEST &&
      this.pending < this.maxInFlight + extraForCritical(this.maxInFlight) &&
      !this.newest.has(topic)
    );
  }

  private keep(message: Message, deadline: number): void {
    const { newest } = this;
    const { topic } = message;
    const older = newest.get(topic);
    if (older !== undefined) {
      this.free(older.message);
      this.miss();
    }
    const fits =
      this.filled === 0 ||
      this.filled + filledOf(message) <= Math.max(this.all.payloads.maxMessage, this.filled);
    if (fits && this.all.reserve(message)) {
      this.filled += filledOf(message);
      message.copyOut();
      newest.set(topic, { message, deadline });
    } else {
      newest.delete(topic);
      this.miss();
    }
  }

  private miss(): void {
    this.all.events.skipped(this.subscription.pattern, 1);
  }

  private free(message: Message): void {
    this.filled -= filledOf(message);
    this.all.free(message);
  }

  private call(message: Message): void {
    if (this.all.handlers.isStopped) return;
    const began = performance.now();
    try {
      const result = this.subscription.handler(message);
      if (isPromise(result)) this.await(message, result);
    } catch (cause) {
      this.all.handlers.failed(message, cause);
    }
    this.blocked += performance.now() - began;
    if (this.blocked < WORTH || this.awaitsCycle) return;
    this.awaitsCycle = true;
    nextCycle(() => {
      this.awaitsCycle = false;
      this.blocked = 0;
      this.handOver();
    });
  }

  private await(message: Message, result: PromiseLike<unknown>): void {
    this.pending++;
    if (this.isLatest) this.running.add(message.topic);
    this.all.handlers.await(this.subscription.pattern, message, result, this);
  }

  vacate({ topic }: Message): void {
    this.pending--;
    this.running.delete(topic);
    this.handOver();
  }

  private handOver(): void {
    if (this.closed) return;
    for (const [topic, { message, deadline }] of this.newest) {
      if (this.isFull) return;
      if (this.running.has(topic)) continue;
      this.newest.delete(topic);
      this.free(message);
      if (!isOver(deadline)) this.call(message);
    }
  }
}

/** The bytes of a loaded payload beyond the frame of its stand-in. */
function filledOf({ payloadSize, frameSize }: Message): number {
  return Math.max(0, payloadSize - frameSize);
}
