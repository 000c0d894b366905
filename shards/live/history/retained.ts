/**
 * Keeps the last value of each topic that was published with `retain`, for later subscribers. All engines
 * share one store, so the values outlive any shard.
 */

import type { ErrorCode } from '../../../lib/errors.js';
import { sleep } from '../../../lib/repeating.js';
import { isReserved } from '../../../lib/topics/topic.js';
import { LANE_NORMAL, OFFSET_PAYLOAD_SIZE, readU32 } from '../../../lib/wire/frame.js';
import { isOfReplay, PastKind } from '../../../lib/wire/past.js';
import { retainedOffset, VALUES_LOCK, valueLogLayout, valueLogOffset } from '../../base/memory/layout.js';
import { Lock } from '../../base/memory/lock.js';
import type { AttachedSegment } from '../../base/memory/segment.js';
import { countVisits, LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { HistoryPool } from '../../base/queues/history-pool.js';
import { C } from '../../base/telemetry/counters.js';
import type { Exchange } from '../routing/exchange.js';
import type { Peer } from '../routing/peer.js';
import type { Run } from '../routing/run.js';
import type { SenderId } from '../routing/sender-ids.js';
import type { Session } from '../routing/session.js';
import { REMEMBERED, RetainedValue } from './retained-value.js';
import { type SnapshotRequest, Snapshots } from './snapshots.js';
import { ValueOrder } from './value-order.js';
import { ValueStore } from './value-store.js';

/** The most bytes that a `past` frame adds to its message. */
const MARGIN = 512;
/** The values of one cycle get times this far apart (ms), so that the times keep their order. */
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

export class Retained {
  readonly order: ValueOrder;
  readonly #store: ValueStore;
  /** Held from choosing a version until it is stored and logged, so a topic's versions are written in order. */
  readonly #lock: Lock;
  readonly #slot: number;
  readonly #clockOffset: number;
  readonly #isGateway: boolean;
  #snapshots: Snapshots | null = null;
  /** `#giveLate` has started on the late values up to this serial number. */
  #startedLateSerial: number;
  /** `#giveLate` has finished the late values up to this serial number. */
  #givenLateSerial: number;
  #lastTime = 0;

  /** `clockOffset` is Unix time less the monotonic clock (ms). */
  constructor(slot: number, { buffer, sizes }: AttachedSegment, clockOffset = 0, isGateway = false) {
    const pool = new HistoryPool(buffer, valueLogOffset(sizes), valueLogLayout(sizes));
    this.#store = new ValueStore(buffer, retainedOffset(sizes), sizes.retainedBytes);
    this.order = new ValueOrder(this.#store, pool, slot);
    this.#lock = new Lock(buffer, VALUES_LOCK);
    this.#slot = slot;
    this.#clockOffset = clockOffset;
    this.#isGateway = isGateway;
    this.#startedLateSerial = this.#store.lateSerial;
    this.#givenLateSerial = this.#startedLateSerial;
  }

  /** The serial number of the node's newest value. */
  get serial(): number {
    return this.#store.serial;
  }

  find(topic: string): RetainedValue | undefined {
    return this.#store.find(topic);
  }

  /**
   * Yields the values with serial numbers above `after`, up to `upTo`, and undefined where a chore may pause.
   * `isMissedOnly` skips the values that local sessions have had.
   */
  *values(after: number, upTo: number, isMissedOnly = false): Generator<RetainedValue | undefined, void> {
    const isWanted = (cell: number): boolean => !isMissedOnly || !this.order.isGivenAt(cell);
    for (const cell of this.#store.walk(after, upTo, isWanted))
      yield cell < 0 ? undefined : this.#store.at(cell);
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
    if (isReserved(topic)) return 'FORBIDDEN_TOPIC';
    if (end - start > exchange.settings.maxPayload - MARGIN) return 'PAYLOAD_TOO_LARGE';
    if (readU32(src, start + OFFSET_PAYLOAD_SIZE) === 0) return null;
    return this.#store.reserve(topic, from.bytes.length + end - start) ? null : 'RETAINED_FULL';
  }

  /**
   * Makes the run's frame the value of its topic. A frame without payload clears the value. Call `problem`
   * first, and deliver the message to local sessions next. `offset` is its offset in the history. `peers` are
   * the engines that get the message, apart from the gateway.
   */
  set(
    exchange: Exchange,
    { from, topic, bytes, start, end }: Pick<Run, 'from' | 'topic' | 'bytes' | 'start' | 'end'>,
    offset: number,
    peers: readonly Peer[],
  ): void {
    const { clock, gateway } = exchange;
    const slots = peers.map(({ slot }) => slot);
    if (gateway?.up) slots.push(gateway.slot);
    const value = this.newValue(clock, 0, from.bytes, topic, bytes.subarray(start, end));
    value.offset = offset;
    const older = this.#lock.hold(() => {
      const serial = this.#store.serialOf(topic);
      const least = this.#store.versionOf(topic) + 1;
      value.version = Math.max(Math.floor((clock + this.#clockOffset) * 1000), least);
      this.#store.put(value);
      this.order.announce(value, slots);
      return serial;
    });
    this.order.published(exchange, value, older);
  }

  /** A value for this engine to store. It was published `age` ms before `now`. */
  newValue(now: number, age: number, sender: Uint8Array, topic: string, frame: Uint8Array): RetainedValue {
    this.#lastTime = Math.max(now, this.#lastTime + TIME_STEP);
    return RetainedValue.of(this.#slot, this.#lastTime - age, sender, topic, frame);
  }

  /**
   * Stores a value of another node, unless a later one is stored. `peers` are as in `set`. Returns false if
   * there is no room.
   */
  keep(exchange: Exchange, value: RetainedValue, peers: readonly Peer[]): boolean {
    const frameSize = value.bytes.length - value.topicEnd;
    const slots = peers.map(({ slot }) => slot);
    const isKnown = (): boolean =>
      this.#store.versionOf(value.topic) >= value.version &&
      (this.#store.find(value.topic)?.compare(value.version, value.sender) ?? -1) >= 0;
    // A new link brings mostly known values. They need no lock.
    if (isKnown()) return true;
    if (frameSize > exchange.settings.maxPayload - MARGIN) return false;
    if (!value.isEmpty && !this.#store.reserve(value.topic, value.senderEnd + frameSize)) return false;
    this.#lock.hold(() => {
      if (isKnown()) return;
      this.#store.put(value);
      this.order.announce(value, slots);
    });
    this.order.markGiven(value);
    return true;
  }

  /**
   * Gives a new subscriber the values that match `patterns`, oldest first. Resolves when all values or their
   * successors are queued. It resolves sooner if the session must read some first, or after PATIENCE.
   * With a `reference`, the values are marked as the answer to that subscribe.
   */
  give(exchange: Exchange, session: Session, patterns: readonly string[], reference = 0): Promise<void> {
    const kind = reference === 0 ? PastKind.retained : PastKind.asked;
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
          if (!value.isLate || value.serial <= lateSerial)
            this.#giveStored(exchange, session, value, kind, reference);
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
      (await exchange.chores.run(name, this.order.lacks(exchange, session, after, upTo)))
    ) {
      await sleep(CHECK_INTERVAL);
      // The timers of a whole fleet may fire together.
      await exchange.bursts.cycle();
      exchange.tick(name);
    }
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
        if (replay.wants(value.offset))
          this.#giveStored(exchange, session, value, PastKind.retained, replay.stream);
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

  *#begin(exchange: Exchange, request: SnapshotRequest): Strides {
    const { serial } = this;
    this.#startLate(exchange);
    yield* this.order.readLog(serial);
    this.#snapshots ??= new Snapshots(this.#store, exchange.chores, (value) =>
      this.order.giveOlder(exchange, value),
    );
    yield* this.#snapshots.begin(request, serial);
  }

  #giveStored(
    exchange: Exchange,
    session: Session,
    value: RetainedValue,
    kind: PastKind,
    stream: number,
  ): void {
    if (!value.isEmpty && !value.hasExpired(exchange.clock))
      this.#put(exchange, session, value, kind, stream);
  }

  /** A value that was replaced meanwhile is left out, because the session may have had its successor. */
  #put(exchange: Exchange, session: Session, value: RetainedValue, kind: PastKind, stream: number): void {
    if (session.ended || !this.order.isStored(value)) return;
    this.order.markGiven(value);
    const size = value.toPast(OUT, stream, 0, exchange.clock, kind);
    session.skipping?.queueKeptValue(value.topic);
    if (!isOfReplay(kind, stream)) session.queue.valueComes(value.topic, LANE_NORMAL);
    if (!session.deliver(LANE_NORMAL, OUT, 0, size, 1)) session.queue.missing(1);
  }

  /** A node is cut off, and may still have values that were cleared here. */
  keepClearings(now: number): void {
    this.#store.keepClearings(now + REMEMBERED);
  }

  /** Call several times a second. */
  check(exchange: Exchange): void {
    const { counters, chores } = exchange;
    this.#store.release();
    counters[C.retained] = this.#store.countOf(this.#slot);
    counters[C.retainedBytes] = this.#store.bytesOf(this.#slot);
    this.order.check(exchange);
    if (this.#store.serial === 0 || this.#isGateway) return;
    this.#startLate(exchange);
    chores.background('overtaken last values', this.#giveAgain(exchange, this.order.again));
    if (this.#snapshots !== null) chores.background('paused last values', this.#snapshots.check());
    if (this.#slot === 0) chores.background('expiry of last values', this.#sweep(exchange.clock));
  }

  /** Gives the last value again if an older one was delivered after it. */
  *#giveAgain(exchange: Exchange, topics: Iterable<string>): Strides {
    for (const topic of topics) {
      const value = this.find(topic);
      if (value !== undefined) yield* this.#giveToAll(exchange, value);
      // Remove the topic only now, so that `giveOwed` finds it meanwhile. A newer value waits for the next check.
      if (value === undefined || this.order.isStored(value)) this.order.again.delete(topic);
      yield;
    }
  }

  /** Gives the overtaken and the late values now, instead of at the next check. */
  *giveOwed(exchange: Exchange): Strides {
    const { lateSerial } = this.#store;
    this.#startLate(exchange);
    yield* this.#giveAgain(exchange, [...this.order.again]);
    // Another chore gives the late values. Wait for it, one cycle at a time.
    while (this.#givenLateSerial < lateSerial) yield LONG_STRIDE;
  }

  #startLate(exchange: Exchange): void {
    const isGivingLate = this.#givenLateSerial < this.#startedLateSerial;
    if (!isGivingLate) exchange.chores.start('last values of other nodes', this.#giveLate(exchange));
  }

  /** Gives the values that came late to the sessions that had subscribed before. */
  *#giveLate(exchange: Exchange): Strides {
    while (this.#startedLateSerial < this.#store.lateSerial) {
      const after = this.#startedLateSerial;
      this.#startedLateSerial = this.#store.lateSerial;
      for (const value of this.values(after, this.#startedLateSerial)) {
        if (value?.isLate) yield* this.#giveToAll(exchange, value);
        yield;
      }
      this.#givenLateSerial = this.#startedLateSerial;
    }
  }

  *#giveToAll(exchange: Exchange, value: RetainedValue): Strides {
    if (value.hasExpired(exchange.clock)) return;
    yield* this.order.giveOlder(exchange, value);
    const { listeners } = exchange.route(value.topic);
    countVisits(listeners.length);
    for (const session of listeners) this.#put(exchange, session, value, PastKind.retained, 0);
  }

  *#sweep(now: number): Strides {
    let count = 0;
    for (let group = this.#store.nextDue(0, now); group >= 0; group = this.#store.nextDue(group + 1, now)) {
      this.#lock.hold(() => this.#store.sweep(group, now));
      // Other engines get the lock in between.
      yield ++count % 8 === 0 ? LONG_STRIDE : undefined;
    }
  }
}
