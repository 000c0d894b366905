/** Divides `maxBuffered` between the send queues and the held topics, and tells publishers when to wait. */
import { FlowbusError } from '../../errors.js';
import type { Line } from '../connection/line.js';
import type { Emitter } from '../events.js';
import type { SendQueues } from './send-queues.js';
import { Wait } from './wait.js';

/** While nothing can be sent, pressure begins at this many waiting bytes, long before `maxBuffered`. */
const STALLED_MARK = 256 * 1024;

/** Pressure begins above 80 % of `maxBuffered`. It ends below 60 % of the mark at which it began. */
const BEGIN = 0.8;
const END = 0.6;

/**
 * The fraction of `maxBuffered` that all held topics may fill together. One topic may fill only as much as it
 * leaves free, so at most half of that portion.
 */
const HELD_PART = 0.75;

/**
 * Messages from before the holds may already fill that portion. A topic may then still use this fraction of the
 * free room.
 */
const LATE_PART = 0.25;

export class Room {
  readonly maxBuffered: number;
  /** Bytes that wait on held topics. */
  private heldBytes = 0;
  /** The send queues may fill this much: `maxBuffered` less the held bytes. */
  private limit: number;
  /** Above this many queued bytes publishers are asked to wait. */
  private mark: number;
  /** Ends with the pressure of the send queues. Null without such pressure. */
  private pressure: Wait | null = null;
  /** All that makes `publish()` return false: the send queues, held topics, large messages. */
  private readonly causes = new Set<object>();
  /** The last flush could not send everything. */
  private isStuck = false;
  /** The open calls of `stallDuring`. */
  private stalls = 0;
  private readonly queues: SendQueues;
  private readonly line: Line;
  private readonly events: Emitter;

  constructor(maxBuffered: number, queues: SendQueues, line: Line, events: Emitter) {
    this.maxBuffered = maxBuffered;
    this.queues = queues;
    this.line = line;
    this.events = events;
    this.limit = maxBuffered;
    this.mark = maxBuffered * BEGIN;
  }

  /** Bytes that wait in the send queues and on held topics. */
  get waiting(): number {
    return this.queues.bytes + this.heldBytes;
  }

  get isStalled(): boolean {
    return this.isStuck || this.stalls > 0;
  }

  fits(size: number): boolean {
    return this.queues.bytes + size <= this.limit;
  }

  /** Throws BUFFER_FULL unless `size` more bytes fit. */
  check(size: number): void {
    if (this.fits(size)) return;
    throw new FlowbusError(
      'BUFFER_FULL',
      `${this.waiting} bytes wait to be sent, maxBuffered is ${this.maxBuffered}. When publish() returns false, await drained() before the next.`,
    );
  }

  /** Whether a held topic may grow to `size` bytes, of which `moved` were published before its hold began. */
  fitsHeld(size: number, moved: number): boolean {
    // A publisher that awaited drained() before the hold began gets room for this message, and then sees false.
    return size <= this.maxBuffered * HELD_PART - this.heldBytes || size - moved <= this.limit * LATE_PART;
  }

  addHeld(bytes: number): void {
    this.heldBytes += bytes;
    this.limit = this.maxBuffered - this.heldBytes;
    this.setMark();
  }

  /** Begins the pressure if the send queues are above the mark. Returns false under pressure. */
  mayGoOn(): boolean {
    if (this.pressure !== null) return false;
    if (this.queues.bytes <= this.mark) return true;
    this.pressure = new Wait();
    this.press(this.queues, true);
    return false;
  }

  /** A flush has ended. `isStuck`: it could not send everything. */
  flushed(isStuck: boolean): void {
    if (isStuck !== this.isStuck) {
      this.isStuck = isStuck;
      this.setMark();
      if (isStuck) this.line.listen();
    }
    if (this.pressure === null) this.mayGoOn();
    else if (this.queues.bytes <= this.mark * END) {
      this.pressure.settle(null);
      this.pressure = null;
      this.press(this.queues, false);
    }
  }

  /** Adds or removes a cause of pressure. The first one, and the end of the last, raise an event. */
  press(cause: object, isActive: boolean): void {
    const wasActive = this.causes.size > 0;
    if (isActive) this.causes.add(cause);
    else this.causes.delete(cause);
    if (wasActive !== this.causes.size > 0) this.emitLater(isActive);
  }

  pressureEnded(): Promise<void> {
    return this.pressure?.ended() ?? Promise.resolve();
  }

  /** Counts as stalled during `wait`. The caller may be a handler, and its agent must then read ahead. */
  async stallDuring(wait: Promise<void>): Promise<void> {
    this.stalls++;
    this.line.listen();
    try {
      await wait;
    } finally {
      this.stalls--;
    }
  }

  abandon(error: FlowbusError): void {
    this.pressure?.settle(error);
  }

  /** Deferred, because a listener may publish. */
  private emitLater(isActive: boolean): void {
    queueMicrotask(() => this.events.pressure(isActive, undefined));
  }

  private setMark(): void {
    const mark = this.limit * BEGIN;
    this.mark = this.isStuck ? Math.min(STALLED_MARK, mark) : mark;
  }
}
