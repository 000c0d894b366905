/**
 * Subscriptions that never hold a publisher. While their session is behind, they skip messages or keep only
 * the newest one of each topic. See `subscribeAs` in docs/protocol.md.
 */

import { PressureState } from '../../lib/queues/pressure.js';
import type { WhenSlow } from '../../lib/wire/control.js';
import { copyBytes, copyOf, OFFSET_TOTAL, readU32, URGENT_ALLOWANCE } from '../../lib/wire/frame.js';
import type { Exchange } from './exchange.js';
import { Run } from './run.js';
import type { Session } from './session.js';

/**
 * A session with more queued bytes counts as behind. The limit is low, since newer messages wait behind them.
 */
const ROOM = 128 * 1024;
/** The most topics and bytes that pass the backlog of other subscriptions in one check. */
const PASSING_TOPICS = 32;
const PASSING_BYTES = 16 * 1024;

/** One skipping pattern of a session. Routes list it in place of the session. */
export class SkippingSubscription {
  readonly session: Session;
  /** True for `latest`, false for `skip`. */
  readonly keepsLatest: boolean;

  constructor(session: Session, whenSlow: Exclude<WhenSlow, 'hold'>) {
    this.session = session;
    this.keepsLatest = whenSlow === 'latest';
  }
}

/** The newest message of a topic. */
interface Latest {
  /** One frame, at the start of its buffer. */
  readonly run: Run;
  /** Other sessions keep the same buffer, so it must not be overwritten. */
  isShared: boolean;
  /** When the topic began to wait (monotonic ms, low 32 bits). */
  readonly since: number;
}

/** The skipping subscriptions of one session, and the messages that they keep. */
export class Skipping {
  /** By pattern. */
  readonly subscriptions: Map<string, SkippingSubscription>;
  readonly #session: Session;
  readonly #exchange: Exchange;
  /** By topic. The topic that has waited longest comes first. */
  readonly #latest: Map<string, Latest>;
  #bytes: number;
  #missed: number;

  constructor(session: Session, exchange: Exchange) {
    this.subscriptions = new Map();
    this.#session = session;
    this.#exchange = exchange;
    this.#latest = new Map();
    this.#bytes = 0;
    this.#missed = 0;
  }

  /** Like `Session.offer`, for a run of one topic. */
  offer(run: Run, keepsLatest: boolean): void {
    const session = this.#session;
    const isKept = this.#latest.size !== 0 && this.#latest.has(run.topic);
    if (!isKept && session.lanes.bytes + run.size <= ROOM) {
      session.offer(run);
      return;
    }
    this.#missed += run.frames;
    // Last values are kept in both modes, so every subscriber ends up with the newest one.
    if (keepsLatest || run.isRetained || this.#isCrowdedOut) this.#keepLast(run);
  }

  /** Queues kept messages until more than `most` bytes wait for the session. */
  catchUp(most = ROOM / 2): void {
    const session = this.#session;
    const { since } = this;
    if (since === null || session.lanes.bytes > most) return;
    for (const [text, { run }] of this.#latest) {
      if (session.lanes.bytes > most) break;
      this.#forget(text);
      this.#missed--;
      if (run.isRetained) session.valueComes(text, run.lane);
      session.offer(run);
    }
    // The age keeps the numbers of departed senders from being reused.
    for (const lane of [session.lanes.ahead, ...session.lanes.lanes]) lane.backdate(since);
  }

  /** Skipping subscriptions never queue this much, so a subscription that holds is behind. */
  get #isCrowdedOut(): boolean {
    const { lanes } = this.#session;
    return lanes.bytes > ROOM + lanes.largest;
  }

  /**
   * Called periodically. Sends kept messages ahead of the backlog of other subscriptions, which may take minutes
   * to drain.
   */
  passBacklog(): void {
    const session = this.#session;
    const { lanes } = session;
    if (!this.#isCrowdedOut || lanes.ahead.bytes > 0) return;
    // A backlog that sheds could refuse a kept message.
    if (session.pressure.state === PressureState.shedding) return;
    // Messages that go ahead may exceed the send limit. Half of that allowance stays for critical messages.
    if (session.handed - session.sendLimit > URGENT_ALLOWANCE / 2) return;
    let topics = 0;
    for (const [text, { run, since }] of this.#latest) {
      if (topics++ === PASSING_TOPICS || lanes.ahead.bytes >= PASSING_BYTES) break;
      this.#forget(text);
      this.#missed--;
      session.offerAhead(run);
      lanes.ahead.backdate(since);
    }
  }

  /** Called periodically. Tells the agent how many messages it has missed. */
  tell(): void {
    const missed = this.#missed - this.#latest.size;
    if (missed === 0 || this.#session.sink === null) return;
    this.#missed -= missed;
    this.#session.sink.gap(missed, 'skipped');
  }

  /** No kept message is older than this. Null if there is none. */
  get since(): number | null {
    for (const { since } of this.#latest.values()) return since;
    return null;
  }

  clear(): void {
    for (const text of this.#latest.keys()) this.#forget(text);
  }

  /** Keeps the run's last frame in place of the topic's previous one. */
  #keepLast(run: Run): void {
    const { topic } = run;
    // The topic keeps its place in the queue. Otherwise a topic that changes often would never get its turn.
    const latest = this.#latest.get(topic) ?? { run: new Run(), isShared: false, since: this.#exchange.now };
    const { run: kept } = latest;
    this.#add(-kept.bytes.length);
    const bytes = copyLastFrame(run, latest.isShared ? null : kept.bytes);
    latest.isShared = run.copies !== null;
    kept.open(run.from, bytes, 0, readU32(bytes, OFFSET_TOTAL)).setTopic(topic, run.entry, run.topicId);
    kept.stamp = run.stamp;
    kept.offset = run.offset;
    this.#latest.set(topic, latest);
    this.#add(bytes.length);
    for (const oldest of this.#latest.keys()) {
      if (this.#bytes <= this.#exchange.settings.backlog) break;
      this.#forget(oldest);
    }
  }

  #forget(text: string): void {
    const latest = this.#latest.get(text);
    if (latest === undefined) return;
    this.#latest.delete(text);
    this.#add(-latest.run.bytes.length);
  }

  #add(bytes: number): void {
    this.#bytes += bytes;
    this.#exchange.pool.held += bytes;
  }
}

/** Returns a buffer that begins with the run's last frame. A small route reuses `spare` if the frame fits. */
function copyLastFrame({ bytes, start, end, copies }: Run, spare: Uint8Array | null): Uint8Array {
  if (copies?.lastFrame != null) return copies.lastFrame;
  let last = start;
  for (let at = start; at < end; at += readU32(bytes, at + OFFSET_TOTAL)) last = at;
  if (copies !== null) {
    copies.lastFrame = copyOf(bytes, last, end);
    return copies.lastFrame;
  }
  if (spare === null || spare.length < end - last) return copyOf(bytes, last, end);
  copyBytes(bytes, last, end, spare, 0);
  return spare;
}
