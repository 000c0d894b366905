/**
 * Gives new subscriptions their last values, oldest first, as fast as their sessions take them. Exact
 * patterns are looked up. One walk through the store serves the wildcards of all waiting subscriptions. A
 * value that is replaced meanwhile is left out, because its successor comes as a message.
 */

import { isWildcard } from '../../../lib/topics/topic.js';
import { type Chores, LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { Session } from '../routing/session.js';
import { PatternMatcher } from './pattern-matcher.js';
import type { RetainedValue } from './retained-value.js';
import type { ValueStore } from './value-store.js';

/** Bytes in the queue of a session at which its last values pause. */
const WINDOW = 2 * 1024 * 1024;
/** Giving this many bytes of values counts as a long stride, because their checksums are computed again. */
const LONG_STRIDE_BYTES = 256 * 1024;
/**
 * Values that may wait for one session, and for all sessions of a shard, at 16 bytes each. A gap reports
 * further ones.
 */
const MAX_PER_SESSION = 2 ** 21;
const MAX_PER_SHARD = 2 ** 25;

export interface SnapshotRequest {
  readonly session: Session;
  readonly patterns: readonly string[];
  /** Whether the session is still subscribed to `pattern`. */
  isSubscribed(pattern: string): boolean;
  /** Queues a value for the session. */
  give(value: RetainedValue): void;
  /** The session has to read before it gets more. */
  onPause(): void;
  onEnd(): void;
}

interface Snapshot {
  readonly request: SnapshotRequest;
  readonly receiver: Receiver;
  /** The store's serial number when the snapshot began. */
  readonly serial: number;
  readonly wildcards: string[];
  readonly matcher: PatternMatcher<string>;
  readonly exact: Set<string>;
  readonly found: OldestFirst;
  /** The cell that the walk found last. Several patterns may match one topic. */
  lastCell: number;
}

/** The snapshots of one session. */
interface Receiver {
  /** Snapshots whose values are all found. */
  readonly ready: Set<Snapshot>;
  waiting: number;
  /**
   * Bytes of values queued, on the scale of `session.window.handed`. A queue that live messages keep full still gets
   * values as it moves.
   */
  given: number;
}

export class Snapshots {
  readonly #store: ValueStore;
  readonly #chores: Chores;
  readonly #giveOlder: (value: RetainedValue) => Strides;
  readonly #receivers = new WeakMap<Session, Receiver>();
  readonly #paused = new Set<Session>();
  /** Snapshots that wait for the next walk. */
  #next: Snapshot[] = [];
  #isWalking = false;
  #waiting = 0;

  /** `giveOlder` delivers the predecessors of a value that are still in flight. */
  constructor(store: ValueStore, chores: Chores, giveOlder: (value: RetainedValue) => Strides) {
    this.#store = store;
    this.#chores = chores;
    this.#giveOlder = giveOlder;
  }

  /** Gives the values with serial numbers up to `serial`. Other chores go on after these strides. */
  *begin(request: SnapshotRequest, serial: number): Strides {
    const receiver = this.#receivers.getOrInsert(request.session, { ready: new Set(), waiting: 0, given: 0 });
    const snapshot: Snapshot = {
      request,
      receiver,
      serial,
      wildcards: [],
      matcher: new PatternMatcher(),
      exact: new Set(),
      found: new OldestFirst(),
      lastCell: -1,
    };
    for (const pattern of request.patterns) {
      if (isWildcard(pattern)) {
        snapshot.wildcards.push(pattern);
        snapshot.matcher.add(pattern, pattern);
      } else if (!snapshot.exact.has(pattern)) {
        snapshot.exact.add(pattern);
        this.#add(snapshot, this.#store.cellOf(pattern));
      }
      yield;
    }
    if (snapshot.wildcards.length === 0) return this.#send(snapshot);
    this.#next.push(snapshot);
    if (!this.#isWalking) this.#chores.paced('search for last values', this.#walk());
  }

  /** Drops the snapshots of sessions that ended during a pause. */
  *check(): Strides {
    for (const session of this.#paused) {
      if (session.ended) this.#resume(session);
      yield;
    }
  }

  *#walk(): Strides {
    this.#isWalking = true;
    while (this.#next.length > 0) {
      const snapshots = this.#next;
      this.#next = [];
      const patterns = new PatternMatcher<Snapshot>();
      for (const snapshot of snapshots)
        for (const pattern of snapshot.wildcards) {
          patterns.add(pattern, snapshot);
          yield;
        }
      yield* this.#search(patterns);
      for (const snapshot of snapshots) {
        this.#send(snapshot);
        yield;
      }
    }
    this.#isWalking = false;
  }

  *#search(patterns: PatternMatcher<Snapshot>): Strides {
    const store = this.#store;
    for (const cell of store.candidates(patterns)) {
      const topic = cell < 0 ? null : store.topicAt(cell);
      if (topic !== null) yield* this.#addToAll(patterns.match(topic), topic, cell);
      yield;
    }
  }

  *#addToAll(matching: readonly Snapshot[], topic: string, cell: number): Strides {
    for (const snapshot of matching) {
      if (snapshot.lastCell !== cell && !snapshot.exact.has(topic)) this.#add(snapshot, cell);
      snapshot.lastCell = cell;
      if (matching.length > 1) yield;
    }
  }

  #add({ request, receiver, found }: Snapshot, cell: number): void {
    if (cell < 0 || request.session.ended) return;
    if (receiver.waiting === MAX_PER_SESSION || this.#waiting === MAX_PER_SHARD) {
      request.session.queue.missing(1);
      return;
    }
    found.push(this.#store.timeAt(cell), cell);
    receiver.waiting++;
    this.#waiting++;
  }

  #send(snapshot: Snapshot): void {
    const { request, receiver, found } = snapshot;
    if (found.size === 0) request.onEnd();
    else if (receiver.ready.add(snapshot).size === 1) this.#resume(request.session);
    else if (this.#paused.has(request.session)) request.onPause();
  }

  #resume(session: Session): void {
    session.onFlushed = null;
    const strides = this.#give(session, this.#paused.delete(session));
    this.#chores.start(`last values for ${session.agent.agentId}`, strides);
  }

  *#give(session: Session, wasPaused: boolean): Strides {
    // Many sessions may be flushed in one cycle.
    if (wasPaused) yield LONG_STRIDE;
    const receiver = this.#receivers.get(session)!;
    if (wasPaused) receiver.given = session.window.handed + windowOf(session) / 2;
    let bytes = 0;
    for (const snapshot of receiver.ready) {
      while (snapshot.found.size > 0 && !session.ended) {
        if (
          receiver.given - session.window.handed > windowOf(session) &&
          session.lanes.bytes > windowOf(session)
        )
          return this.#pause(session, receiver);
        bytes = (bytes % LONG_STRIDE_BYTES) + (yield* this.#giveNext(snapshot));
        yield bytes >= LONG_STRIDE_BYTES ? LONG_STRIDE : undefined;
      }
      this.#waiting -= snapshot.found.size;
      snapshot.request.onEnd();
      receiver.ready.delete(snapshot);
    }
  }

  /** Returns the bytes that it has queued. */
  *#giveNext({ request, receiver, found, serial, exact, matcher }: Snapshot): Strides<number> {
    receiver.waiting--;
    this.#waiting--;
    const value = this.#store.at(found.pop());
    if (value === undefined || value.serial > serial) return 0;
    // The session already gets live messages, so older values must not come after this one.
    yield* this.#giveOlder(value);
    const patterns = request.patterns.length === 1 ? [...request.patterns] : matcher.match(value.topic);
    if (exact.has(value.topic)) patterns.push(value.topic);
    if (!patterns.some(request.isSubscribed)) return 0;
    const { lanes } = request.session;
    const { handed } = request.session.window;
    const before = lanes.bytes;
    request.give(value);
    const size = lanes.bytes - before;
    receiver.given = Math.max(receiver.given, handed) + size;
    return size;
  }

  #pause(session: Session, receiver: Receiver): void {
    const { handed } = session.window;
    const window = windowOf(session);
    this.#paused.add(session);
    session.onFlushed = () => {
      if (session.lanes.bytes <= window / 2 || session.window.handed - handed >= window)
        this.#resume(session);
    };
    for (const { request } of receiver.ready) request.onPause();
  }
}

/** Last values alone never make a session hold its publishers. */
function windowOf(session: Session): number {
  return Math.min(WINDOW, session.pressure.high / 2);
}

/** Orders the cells of last values by time. It is a binary heap, so that sorting takes many small strides. */
class OldestFirst {
  /** Pairs of time and cell. */
  #pairs: Float64Array = new Float64Array(8);
  size: number = 0;

  push(time: number, cell: number): void {
    if (2 * this.size === this.#pairs.length) {
      const larger = new Float64Array(4 * this.size);
      larger.set(this.#pairs);
      this.#pairs = larger;
    }
    let at = this.size++;
    for (let parent = (at - 1) >> 1; at > 0 && this.#pairs[2 * parent] > time; parent = (at - 1) >> 1) {
      this.#move(parent, at);
      at = parent;
    }
    this.#pairs[2 * at] = time;
    this.#pairs[2 * at + 1] = cell;
  }

  /** Removes and returns the oldest cell. The heap must not be empty. */
  pop(): number {
    const pairs = this.#pairs;
    const cell = pairs[1];
    const last = --this.size;
    let at = 0;
    for (let child = 1; child < last; child = 2 * at + 1) {
      if (child + 1 < last && pairs[2 * child + 2] < pairs[2 * child]) child++;
      if (pairs[2 * child] >= pairs[2 * last]) break;
      this.#move(child, at);
      at = child;
    }
    this.#move(last, at);
    return cell;
  }

  #move(from: number, to: number): void {
    this.#pairs[2 * to] = this.#pairs[2 * from];
    this.#pairs[2 * to + 1] = this.#pairs[2 * from + 1];
  }
}
