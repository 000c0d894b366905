/**
 * Keeps the last value of each topic that was published with `retain`, for later subscribers. All workers
 * share one store, so the values outlive any shard.
 *
 * The messages themselves travel over the links, and several of one topic may be in flight. A shared log says
 * which are on their way to this worker. So sessions get all values of a topic in the order of their
 * versions.
 */
import { countVisits, LONG_STEP, type Steps } from '../../lib/chores.js';
import type { ErrorCode } from '../../lib/errors.js';
import { retainedOffset, VALUES_LOCK, valueLogLayout, valueLogOffset } from '../../lib/memory/layout.js';
import { Lock } from '../../lib/memory/lock.js';
import type { AttachedSegment } from '../../lib/memory/segment.js';
import { HistoryPool } from '../../lib/queues/history-pool.js';
import { C } from '../../lib/telemetry/counters.js';
import { isReserved } from '../../lib/topics/topic.js';
import { LANE_NORMAL, OFFSET_PAYLOAD_SIZE, readU32 } from '../../lib/wire/frame.js';
import { type Exchange, WORK_PER_CLOCK_READ } from '../routing/exchange.js';
import type { ValueState } from '../routing/inbound.js';
import type { Peer } from '../routing/peer.js';
import type { Run } from '../routing/run.js';
import type { SenderId } from '../routing/sender-ids.js';
import type { Session } from '../routing/session.js';
import { InFlightValues } from './in-flight-values.js';
import { RetainedValue } from './retained-value.js';
import { type SnapshotRequest, Snapshots } from './snapshots.js';
import { ValueHolds } from './value-holds.js';
import { ValueLog } from './value-log.js';
import { ValueStore } from './value-store.js';

/** The most bytes that a `past` frame adds to its message. */
const MARGIN = 512;
/** Records of the log that are read in one step. */
const LOG_STEP = 4;
/** One call of `mustWait` delivers older values for this long (ms). */
const CATCH_UP_TIME = 0.5;
/** The `Exchange.work` of one value. A worker's first values take a millisecond each. */
const VALUE_WORK = WORK_PER_CLOCK_READ / 4;
/** The values of one turn get times this far apart (ms), so that the times keep their order. */
const TIME_STEP = 0.0001;
/** The answer to a subscribe waits this long for its last values (ms). Clients give up after some seconds. */
const PATIENCE = 1000;
/** Milliseconds between two checks for values that are still in the links. */
const CHECK_INTERVAL = 2;
const OUT = new Uint8Array(64 * 1024);

/** The part of a replay that `giveToReplay` needs. */
export interface ValuesOfReplay {
  readonly stream: number;
  /** Whether the replay still wants the value with this history offset. 0 means it has no offset. */
  wants(offset: number): boolean;
  /** Called when all values are queued. */
  onEnd(): void;
}

interface Shared {
  readonly store: ValueStore;
  readonly log: ValueLog;
  /**
   * Held from choosing a version until it is stored and logged, so a topic's versions are written in order.
   */
  readonly lock: Lock;
}

export class Retained {
  /** Topics on which an older value was delivered after the last one. Sessions get the last one again. */
  readonly again: Set<string>;
  /** The value whose message is being routed. Null if the message is not known as a value. */
  arrived: RetainedValue | null;
  readonly #slot: number;
  readonly #clockOffset: number;
  readonly #isGateway: boolean;
  readonly #shared: Shared | null;
  readonly #inFlight: InFlightValues;
  readonly #holds: ValueHolds;
  /** By cell of the store, the low bits of the serial number of the value that local sessions have had. */
  readonly #given: Int32Array;
  #snapshots: Snapshots | null;
  /** `#giveLate` has started on the late values up to this serial number. */
  #startedLateSerial: number;
  /** `#giveLate` has finished the late values up to this serial number. */
  #givenLateSerial: number;
  #lastTime: number;

  /**
   * `segment` is null without shared memory. Then nothing is retained. `clockOffset` is Unix time less the
   * monotonic clock (ms).
   */
  constructor(slot: number, segment: AttachedSegment | null, clockOffset = 0, isGateway = false) {
    this.again = new Set();
    this.arrived = null;
    this.#slot = slot;
    this.#clockOffset = clockOffset;
    this.#isGateway = isGateway;
    this.#inFlight = new InFlightValues();
    this.#holds = new ValueHolds();
    this.#shared = segment === null || segment.sizes.retainedBytes === 0 ? null : this.#attach(segment);
    this.#given = new Int32Array(this.#shared?.store.cellCount ?? 0);
    this.#snapshots = null;
    this.#startedLateSerial = this.#shared?.store.lateSerial ?? 0;
    this.#givenLateSerial = this.#startedLateSerial;
    this.#lastTime = 0;
  }

  #attach({ buffer, sizes }: AttachedSegment): Shared {
    const pool = new HistoryPool(buffer, valueLogOffset(sizes), valueLogLayout(sizes));
    return {
      store: new ValueStore(buffer, retainedOffset(sizes), sizes.retainedBytes),
      log: new ValueLog(pool, this.#slot, this.#inFlight),
      lock: new Lock(buffer, VALUES_LOCK),
    };
  }

  /** The serial number of the node's newest value. */
  get serial(): number {
    return this.#shared?.store.serial ?? 0;
  }

  find(topic: string): RetainedValue | undefined {
    return this.#shared?.store.find(topic);
  }

  /**
   * Yields the values with serial numbers above `after`, up to `upTo`, and undefined where a chore may pause.
   * `isMissedOnly` skips the values that local sessions have had.
   */
  *values(after: number, upTo: number, isMissedOnly = false): Generator<RetainedValue | undefined, void> {
    if (this.#shared === null) return;
    const { store } = this.#shared;
    const isWanted = (cell: number): boolean =>
      !isMissedOnly || this.#given[cell] !== (store.serialAt(cell) | 0);
    for (const cell of store.walk(after, upTo, isWanted)) yield cell < 0 ? undefined : store.at(cell);
  }

  /** Whether the assured message with this id is the value of `topic`. */
  isLast(topic: string, id: Uint8Array | null): boolean {
    return id !== null && this.find(topic)?.hasId(id) === true;
  }

  /**
   * Why the frame `src[start, end)` cannot become the value of `topic`. If it can, reserves room for it and
   * returns null.
   */
  problem(
    exchange: Exchange,
    from: SenderId,
    topic: string,
    src: Uint8Array,
    start: number,
    end: number,
  ): ErrorCode | null {
    if (this.#shared === null) return 'HISTORY_UNAVAILABLE';
    if (isReserved(topic)) return 'FORBIDDEN_TOPIC';
    if (end - start > exchange.settings.maxPayload - MARGIN) return 'PAYLOAD_TOO_LARGE';
    if (readU32(src, start + OFFSET_PAYLOAD_SIZE) === 0) return null;
    return this.#shared.store.reserve(topic, from.bytes.length + end - start) ? null : 'RETAINED_FULL';
  }

  /**
   * Makes the run's frame the value of its topic. A frame without payload clears the value. Call `problem`
   * first, and deliver the message to local sessions next. `offset` is its offset in the history. `peers` are
   * the workers that get the message, apart from the gateway.
   */
  set(
    exchange: Exchange,
    { from, topic, bytes, start, end }: Pick<Run, 'from' | 'topic' | 'bytes' | 'start' | 'end'>,
    offset: number,
    peers: readonly Peer[],
  ): void {
    const { store, log, lock } = this.#shared!;
    const { clock, gateway } = exchange;
    const slots = peers.map(({ slot }) => slot);
    if (gateway?.up) slots.push(gateway.slot);
    const value = this.newValue(clock, 0, from.bytes, topic, bytes.subarray(start, end));
    value.offset = offset;
    exchange.work += VALUE_WORK;
    const older = lock.hold(() => {
      const serial = store.serialOf(topic);
      const least = store.versionOf(topic) + 1;
      value.version = Math.max(Math.floor((clock + this.#clockOffset) * 1000), least);
      store.put(value);
      log.write(value, slots);
      return serial;
    });
    log.readAll(older);
    this.#giveMissing(exchange, value);
    this.#markGiven(value);
  }

  /** A value for this worker to store. It was published `age` ms before `now`. */
  newValue(now: number, age: number, sender: Uint8Array, topic: string, frame: Uint8Array): RetainedValue {
    this.#lastTime = Math.max(now, this.#lastTime + TIME_STEP);
    return RetainedValue.of(this.#slot, this.#lastTime - age, sender, topic, frame);
  }

  /**
   * Stores a value of another node, unless a later one is stored. `peers` are as in `set`. Returns false if
   * there is no room.
   */
  keep(exchange: Exchange, value: RetainedValue, peers: readonly Peer[]): boolean {
    if (this.#shared === null) return true;
    const { store, log, lock } = this.#shared;
    const frameSize = value.bytes.length - value.topicEnd;
    const slots = peers.map(({ slot }) => slot);
    const isKnown = (): boolean =>
      store.versionOf(value.topic) >= value.version &&
      (store.find(value.topic)?.compare(value.version, value.sender) ?? -1) >= 0;
    // A new link brings mostly known values. They need no lock.
    if (isKnown()) return true;
    if (frameSize > exchange.settings.maxPayload - MARGIN) return false;
    if (!value.isEmpty && !store.reserve(value.topic, value.senderEnd + frameSize)) return false;
    lock.hold(() => {
      if (isKnown()) return;
      store.put(value);
      log.write(value, slots);
    });
    this.#markGiven(value);
    return true;
  }

  /**
   * Whether a local agent's value of `topic` must wait for a later turn, because older ones are in flight. Each
   * call delivers some of them. It handles other workers' records on the way, and so may end a session.
   */
  mustWait(exchange: Exchange, topic: string): boolean {
    if (this.#shared === null || !this.#advanceLocal(exchange, topic)) return false;
    const end = performance.now() + CATCH_UP_TIME;
    while (this.#advanceLocal(exchange, topic)) if (performance.now() >= end) return true;
    return false;
  }

  /** Ends when a local agent may publish a value of `topic`. Start it after `mustWait` has returned true. */
  *catchUp(exchange: Exchange, topic: string): Steps {
    do yield LONG_STEP;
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
   * Call when the last value in the publish frame at `src[start…]` arrives from another worker. Call it again
   * as long as the value waits: each call takes a step towards the older values of its topic.
   */
  arrives(exchange: Exchange, topic: string, from: SenderId, src: Uint8Array, start: number): ValueState {
    if (this.#shared === null) return 'due';
    const { store, log } = this.#shared;
    exchange.work += VALUE_WORK;
    this.#holds.arrives(topic, from, exchange.clock);
    // Each message reads a little ahead, because a link holds more messages than the log.
    log.read(from.worker, Number.POSITIVE_INFINITY, LOG_STEP);
    const logged = this.#inFlight.find(topic, from.bytes, src, start);
    if (logged === null && log.read(from.worker, store.serialOf(topic), LOG_STEP) > 0) return 'waits';
    // The log may have dropped the record before it was read here.
    const value = logged ?? store.find(topic);
    if (value === undefined || (logged === null && !value.isOf(from.bytes, src, start))) {
      this.arrived = null;
      // The gateway reports its own overtaken values.
      const isOfShard = from.worker !== exchange.settings.shards;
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
  *#giveOlder(exchange: Exchange, value: RetainedValue): Steps {
    const { topic } = value;
    if (this.#readLogStep(topic, value) && this.#inFlight.missing(topic, value) === null) return;
    // The first steps of a chore have no time limit, and one record of a link can take a millisecond.
    yield LONG_STEP;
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
   * Takes one step towards delivering the values of `topic` before `value`, or all if that is null. Returns
   * false if none is missing.
   */
  #advance(exchange: Exchange, topic: string, value: RetainedValue | null): boolean {
    if (!this.#readLogStep(topic, value)) return true;
    const next = this.#inFlight.missing(topic, value);
    if (next === null) return false;
    // A message that is not in its link is held up by a full link or a stalled worker.
    if (!exchange.readAhead(next.slot, next.isUrgent)) this.#giveEarly(exchange, next);
    return true;
  }

  /** Reads a piece of the log. Returns true once it is read up to `value`, or else to the stored value of `topic`. */
  #readLogStep(topic: string, value: RetainedValue | null): boolean {
    const { store, log } = this.#shared!;
    const most = 4 * LOG_STEP;
    if (value !== null) return log.readAll(value.serial, most);
    // The whole log is usually read at once, which saves looking the topic up.
    return log.readAll(store.serial, most) || log.readAll(store.serialOf(topic), most);
  }

  /** Gives the values before `value` from the log. Other workers stored them while this one waited for the lock. */
  #giveMissing(exchange: Exchange, value: RetainedValue): void {
    const inFlight = this.#inFlight;
    const { topic } = value;
    for (let next = inFlight.missing(topic, value); next !== null; next = inFlight.missing(topic, value))
      this.#giveEarly(exchange, next);
  }

  /**
   * Records that local sessions get `value` now. They may already have had a later value, if the
   * worker of `value` stalled and lost the lock.
   */
  #gives(value: RetainedValue): void {
    const { topic } = value;
    if (this.isStored(value)) this.#markGiven(value);
    else if (this.#isGiven(topic) && this.find(topic)?.isAfter(value)) this.again.add(topic);
  }

  /** Whether local sessions have had the stored value of `topic`. */
  #isGiven(topic: string): boolean {
    const { store } = this.#shared!;
    const cell = store.cellOf(topic);
    const serial = cell < 0 ? 0 : store.serialAt(cell);
    return serial !== 0 && this.#given[cell] === (serial | 0);
  }

  /** Whether it is still the value of its topic. */
  isStored({ cell, serial }: RetainedValue): boolean {
    return cell >= 0 && this.#shared!.store.serialAt(cell) === serial;
  }

  #markGiven(value: RetainedValue): void {
    if (this.isStored(value)) this.#given[value.cell] = value.serial;
  }

  /**
   * Gives a new subscriber the values that match `patterns`, oldest first. Resolves when all values or their
   * successors are queued. It resolves sooner if the session must read some first, or after PATIENCE.
   */
  give(exchange: Exchange, session: Session, patterns: readonly string[]): Promise<void> {
    const lateSerial = this.#startedLateSerial;
    const { serial } = this;
    const until = exchange.clock + PATIENCE;
    session.unfinished++;
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, PATIENCE).unref();
      const done = (): void => {
        clearTimeout(timer);
        resolve();
      };
      this.#snapshot(exchange, {
        session,
        patterns,
        isSubscribed: (pattern) => session.patterns.has(pattern),
        give: (value) => {
          // Newer late values go to all subscribers anyway.
          if (!value.isLate || value.serial <= lateSerial) this.#giveStored(exchange, session, value, 0);
        },
        onPause: done,
        onEnd: () => {
          session.unfinished--;
          if (this.serial === serial) done();
          else this.#awaitSuccessors(exchange, session, serial, until).then(done);
        },
      });
    });
  }

  /**
   * A snapshot leaves out the values that were replaced after the serial number `after`. Their successors may
   * still be in the links.
   */
  async #awaitSuccessors(exchange: Exchange, session: Session, after: number, until: number): Promise<void> {
    const name = `last values for ${session.agent.agentId}`;
    const upTo = this.serial;
    while (
      exchange.clock < until &&
      (await exchange.chores.run(name, this.#lacks(exchange, session, after, upTo)))
    ) {
      await new Promise((resolve) => setTimeout(resolve, CHECK_INTERVAL));
      // The timers of a whole fleet may fire together.
      await exchange.bursts.turn();
      exchange.tick(name);
    }
  }

  /** Whether a value with a serial number above `after`, up to `upTo`, is on its way to the session. */
  *#lacks(exchange: Exchange, session: Session, after: number, upTo: number): Steps<boolean> {
    yield* this.#readLog(upTo);
    for (const topic of this.#inFlight.between(after, upTo)) {
      if (topic !== null && exchange.route(topic).listeners.includes(session)) return true;
      yield;
    }
    return false;
  }

  /** Like `give`, for a session that subscribes with replay. */
  giveToReplay(
    exchange: Exchange,
    session: Session,
    patterns: readonly string[],
    replay: ValuesOfReplay,
  ): void {
    session.unfinished++;
    this.#snapshot(exchange, {
      session,
      patterns,
      isSubscribed: () => true,
      give: (value) => {
        if (replay.wants(value.offset)) this.#giveStored(exchange, session, value, replay.stream);
      },
      onPause: () => {},
      onEnd: () => {
        session.unfinished--;
        replay.onEnd();
      },
    });
  }

  #snapshot(exchange: Exchange, request: SnapshotRequest): void {
    if (this.serial === 0 || request.patterns.length === 0) request.onEnd();
    else
      exchange.chores.start(
        `last values for ${request.session.agent.agentId}`,
        this.#begin(exchange, request),
      );
  }

  *#begin(exchange: Exchange, request: SnapshotRequest): Steps {
    const { serial } = this;
    this.#startLate(exchange);
    yield* this.#readLog(serial);
    this.#snapshots ??= new Snapshots(this.#shared!.store, exchange.chores, (value) =>
      this.#giveOlder(exchange, value),
    );
    yield* this.#snapshots.begin(request, serial);
  }

  *#readLog(serial: number): Steps {
    while (!this.#shared!.log.readAll(serial, LOG_STEP)) yield;
  }

  #giveStored(exchange: Exchange, session: Session, value: RetainedValue, stream: number): void {
    if (!value.isEmpty && !value.hasExpired(exchange.clock)) this.#put(exchange, session, value, stream);
  }

  /** A value that was replaced meanwhile is left out, because the session may have had its successor. */
  #put(exchange: Exchange, session: Session, value: RetainedValue, stream: number): void {
    if (session.ended || !this.isStored(value)) return;
    this.#markGiven(value);
    const size = value.toPast(OUT, stream, 0, exchange.clock);
    session.skipping?.queueKeptValue(value.topic);
    if (stream === 0) session.valueComes(value.topic, LANE_NORMAL);
    if (!session.deliver(LANE_NORMAL, OUT, 0, size, 1)) session.missing(1);
  }

  /** Call several times a second. */
  check(exchange: Exchange): void {
    if (this.#shared === null) return;
    const { store } = this.#shared;
    const { counters, chores } = exchange;
    store.release();
    this.#holds.check();
    counters[C.retained] = store.countOf(this.#slot);
    counters[C.retainedBytes] = store.bytesOf(this.#slot);
    if (store.serial === 0) return;
    chores.background('lost last values', this.#giveLost(exchange));
    if (this.#isGateway) return;
    this.#startLate(exchange);
    chores.background('overtaken last values', this.#giveAgain(exchange, this.again));
    if (this.#snapshots !== null) chores.background('paused last values', this.#snapshots.check());
    if (this.#slot === 0) chores.background('expiry of last values', this.#sweep(exchange.clock));
  }

  /** Delivers values from the log when their messages were lost between two workers. */
  *#giveLost(exchange: Exchange): Steps {
    yield* this.#readLog(this.serial);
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

  /** Gives the last value again if an older one was delivered after it. */
  *#giveAgain(exchange: Exchange, topics: Iterable<string>): Steps {
    for (const topic of topics) {
      const value = this.find(topic);
      if (value !== undefined) yield* this.#giveToAll(exchange, value);
      // Remove the topic only now, so that `giveOwed` finds it meanwhile. A newer value waits for the next check.
      if (value === undefined || this.isStored(value)) this.again.delete(topic);
      yield;
    }
  }

  /** Gives the overtaken and the late values now, instead of at the next check. */
  *giveOwed(exchange: Exchange): Steps {
    if (this.#shared === null) return;
    const { lateSerial } = this.#shared.store;
    this.#startLate(exchange);
    yield* this.#giveAgain(exchange, [...this.again]);
    // Another chore gives the late values. Wait for it, one turn at a time.
    while (this.#givenLateSerial < lateSerial) yield LONG_STEP;
  }

  #startLate(exchange: Exchange): void {
    const isGivingLate = this.#givenLateSerial < this.#startedLateSerial;
    if (!isGivingLate) exchange.chores.start('last values of other nodes', this.#giveLate(exchange));
  }

  /** Gives the values that came late to the sessions that had subscribed before. */
  *#giveLate(exchange: Exchange): Steps {
    const { store } = this.#shared!;
    while (this.#startedLateSerial < store.lateSerial) {
      const after = this.#startedLateSerial;
      this.#startedLateSerial = store.lateSerial;
      for (const value of this.values(after, this.#startedLateSerial)) {
        if (value?.isLate && !value.isEmpty) yield* this.#giveToAll(exchange, value);
        yield;
      }
      this.#givenLateSerial = this.#startedLateSerial;
    }
  }

  *#giveToAll(exchange: Exchange, value: RetainedValue): Steps {
    if (value.hasExpired(exchange.clock)) return;
    yield* this.#giveOlder(exchange, value);
    const { listeners } = exchange.route(value.topic);
    countVisits(listeners.length);
    for (const session of listeners) this.#put(exchange, session, value, 0);
  }

  *#sweep(now: number): Steps {
    const { store, lock } = this.#shared!;
    let count = 0;
    for (let group = store.nextDue(0, now); group >= 0; group = store.nextDue(group + 1, now)) {
      lock.hold(() => store.sweep(group, now));
      // Other workers get the lock in between.
      yield ++count % 8 === 0 ? LONG_STEP : undefined;
    }
  }
}
