/**
 * Gives sessions the last values of a topic in the order of their versions. The messages travel over the links, and
 * several of one topic may be in flight. A shared log says which are on their way to this engine.
 *
 * An older value can still arrive late: another node had not heard of the newest, a shard froze with the lock, or
 * this engine fell behind the log. The engine then delivers the older value, and repeats the newest.
 */

import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { HistoryPool } from '../../base/queues/history-pool.js';
import { WORK_PER_CLOCK_READ } from '../routing/cycle.js';
import type { Exchange } from '../routing/exchange.js';
import type { ValueState } from '../routing/inbound.js';
import type { SenderId } from '../routing/sender-ids.js';
import type { Session } from '../routing/session.js';
import { InFlightValues } from './in-flight-values.js';
import type { RetainedValue } from './retained-value.js';
import { ValueHolds } from './value-holds.js';
import { ValueLog } from './value-log.js';
import type { ValueStore } from './value-store.js';

/** Records of the log that are read with each message, and in a stride of a chore. */
const LOG_STRIDE = 4;
/** Records that are read at a time while a value waits for them. */
const LOG_PIECE = 16;
/** One call of `mustWait` delivers older values for this long (ms). */
const CATCH_UP_TIME = 0.5;
/** The `Cycle.work` of one value. An engine's first values take a millisecond each. */
const VALUE_WORK = WORK_PER_CLOCK_READ / 4;

export class ValueOrder {
  /** Topics on which an older value was delivered after the last one. Sessions get the last one again. */
  readonly again = new Set<string>();
  /** The value whose message is being routed. Null if the message is not known as a value. */
  arrived: RetainedValue | null = null;
  readonly #store: ValueStore;
  readonly #log: ValueLog;
  readonly #inFlight = new InFlightValues();
  readonly #holds = new ValueHolds();
  /** By cell of the store, the low bits of the serial number of the value that local sessions have had. */
  readonly #given: Int32Array;

  /** `pool` is the shared memory of the log. */
  constructor(store: ValueStore, pool: HistoryPool, slot: number) {
    this.#store = store;
    this.#log = new ValueLog(pool, slot, this.#inFlight);
    this.#given = new Int32Array(store.cellCount);
  }

  /** Tells the engines in `slots` that the message of a stored value will come. Hold the store's lock. */
  announce(value: RetainedValue, slots: readonly number[]): void {
    this.#log.write(value, slots);
  }

  /**
   * Whether a local agent's value of `topic` must wait for a later cycle, because older ones are in flight. Each
   * call delivers some of them. It handles other engines' records on the way, and so may end a session.
   */
  mustWait(exchange: Exchange, topic: string): boolean {
    // The usual case reads no clock.
    if (!this.#advanceLocal(exchange, topic)) return false;
    const end = performance.now() + CATCH_UP_TIME;
    while (this.#advanceLocal(exchange, topic)) if (performance.now() >= end) return true;
    return false;
  }

  /** Ends when a local agent may publish a value of `topic`. Start it after `mustWait` has returned true. */
  *catchUp(exchange: Exchange, topic: string): Strides {
    do yield LONG_STRIDE;
    while (this.mustWait(exchange, topic));
  }

  /** Whether a local agent's value waits for older ones. */
  get hasWaiting(): boolean {
    return !this.#holds.isEmpty;
  }

  /** Call right before a local agent publishes a value. It takes long unless `mustWait` has returned false. */
  giveOlderNow(exchange: Exchange, topic: string): void {
    while (this.#advanceLocal(exchange, topic));
  }

  /**
   * Call when the last value in the publish frame at `src[start…]` arrives from another engine. Call it again
   * as long as the value waits: each call takes a stride towards the older values of its topic.
   */
  arrives(exchange: Exchange, topic: string, from: SenderId, src: Uint8Array, start: number): ValueState {
    const store = this.#store;
    const log = this.#log;
    exchange.cycle.work += VALUE_WORK;
    this.#holds.arrives(topic, from, exchange.clock);
    // Each message reads a little ahead, because a link holds more messages than the log.
    log.read(from.engine, Number.POSITIVE_INFINITY, LOG_STRIDE);
    const logged = this.#inFlight.find(topic, from.bytes, src, start);
    if (logged === null && log.read(from.engine, store.serialOf(topic), LOG_STRIDE) > 0) return 'waits';
    // The log may have dropped the record before it was read here.
    const value = logged ?? store.find(topic);
    if (value === undefined || (logged === null && !value.isOf(from.bytes, src, start))) {
      this.arrived = null;
      // The gateway reports its own overtaken values.
      const isOfShard = from.engine !== exchange.settings.shards;
      if (isOfShard && this.#isGiven(topic)) this.again.add(topic);
      return 'due';
    }
    if (this.#advance(exchange, topic, value)) return 'waits';
    this.arrived = value;
    const isMissing = logged === null || this.#inFlight.isMissing(value);
    this.#inFlight.remove(value);
    if (!isMissing) return 'given';
    this.#gives(value);
    return 'due';
  }

  /** Delivers the predecessors of `value` that are in flight. */
  *giveOlder(exchange: Exchange, value: RetainedValue): Strides {
    const { topic } = value;
    if (this.#readLogStride(topic, value) && this.#inFlight.missing(topic, value) === null) return;
    // The first strides of a chore have no time limit, and one record of a link can take a millisecond.
    yield LONG_STRIDE;
    while (this.#advance(exchange, topic, value)) yield;
  }

  /** `#advance` for a value that a local agent wants to publish. */
  #advanceLocal(exchange: Exchange, topic: string): boolean {
    const waits = this.#advance(exchange, topic, null);
    if (waits) this.#holds.waits(exchange, topic);
    else this.#holds.release(topic);
    return waits;
  }

  /**
   * Takes one stride towards delivering the values of `topic` before `value`, or all if that is null. Returns
   * false if none is missing.
   */
  #advance(exchange: Exchange, topic: string, value: RetainedValue | null): boolean {
    if (!this.#readLogStride(topic, value)) return true;
    const next = this.#inFlight.missing(topic, value);
    if (next === null) return false;
    // A message that is not in its link is held up by a full link or a stalled engine.
    if (!exchange.readAhead(next.slot, next.isUrgent)) this.#giveEarly(exchange, next);
    return true;
  }

  /** Reads a piece of the log. Returns true once it is read up to `value`, or else to the stored value of `topic`. */
  #readLogStride(topic: string, value: RetainedValue | null): boolean {
    const store = this.#store;
    const log = this.#log;
    if (value !== null) return log.readAll(value.serial, LOG_PIECE);
    // The whole log is usually read at once, which saves looking the topic up.
    return log.readAll(store.serial, LOG_PIECE) || log.readAll(store.serialOf(topic), LOG_PIECE);
  }

  /**
   * Call when a local agent's `value` has replaced the one with the serial number `older`. Gives its missing
   * predecessors from the log. Other engines stored them while this one waited for the lock.
   */
  published(exchange: Exchange, value: RetainedValue, older: number): void {
    exchange.cycle.work += VALUE_WORK;
    this.#log.readAll(older);
    const inFlight = this.#inFlight;
    const { topic } = value;
    for (let next = inFlight.missing(topic, value); next !== null; next = inFlight.missing(topic, value))
      this.#giveEarly(exchange, next);
    this.markGiven(value);
  }

  /**
   * Records that local sessions get `value` now. They may already have had a later value, if the
   * engine of `value` stalled and lost the lock.
   */
  #gives(value: RetainedValue): void {
    const { topic } = value;
    if (this.isStored(value)) this.markGiven(value);
    else if (this.#isGiven(topic) && this.#store.find(topic)?.isAfter(value)) this.again.add(topic);
  }

  /** Whether local sessions have had the stored value of `topic`. */
  #isGiven(topic: string): boolean {
    const cell = this.#store.cellOf(topic);
    // Another engine may change the cell, so its serial number is read only once.
    const serial = cell < 0 ? 0 : this.#store.serialAt(cell);
    return serial !== 0 && this.#given[cell] === (serial | 0);
  }

  /** Whether local sessions have had the value in this cell of the store. */
  isGivenAt(cell: number): boolean {
    return this.#given[cell] === (this.#store.serialAt(cell) | 0);
  }

  /** Whether it is still the value of its topic. */
  isStored({ cell, serial }: RetainedValue): boolean {
    return cell >= 0 && this.#store.serialAt(cell) === serial;
  }

  markGiven(value: RetainedValue): void {
    if (this.isStored(value)) this.#given[value.cell] = value.serial;
  }

  /** Whether a value with a serial number above `after`, up to `upTo`, is on its way to the session. */
  *lacks(exchange: Exchange, session: Session, after: number, upTo: number): Strides<boolean> {
    yield* this.readLog(upTo);
    for (const topic of this.#inFlight.between(after, upTo)) {
      if (topic !== null && exchange.route(topic).listeners.includes(session)) return true;
      yield;
    }
    return false;
  }

  *readLog(serial: number): Strides {
    while (!this.#log.readAll(serial, LOG_STRIDE)) yield;
  }

  /** Call several times a second. */
  check(exchange: Exchange): void {
    this.#holds.check();
    if (this.#store.serial !== 0) exchange.chores.background('lost last values', this.#giveLost(exchange));
  }

  /** Delivers values from the log when their messages were lost between two engines. */
  *#giveLost(exchange: Exchange): Strides {
    yield* this.readLog(this.#store.serial);
    for (const value of this.#inFlight.lost(exchange.clock)) {
      if (value !== null) this.#giveEarly(exchange, value);
      yield;
    }
  }

  #giveEarly(exchange: Exchange, value: RetainedValue): void {
    const { topic } = value;
    this.#inFlight.given(value);
    this.#gives(value);
    this.arrived = value;
    exchange.deliverEarly(topic, value);
  }
}
