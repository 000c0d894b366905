/**
 * Decides which publishers a slow session or peer holds. While the subscriber is behind, it holds only the
 * topics that fill its backlog. Other topics go on. Publishers also keep sending critical messages and
 * requests.
 */

import { LANE_CRITICAL, OFFSET_TOPIC_ID, OFFSET_TOTAL, readU32 } from '../../../lib/wire/frame.js';
import { Pressure, PressureState } from '../../base/queues/pressure.js';
import type { Cycle } from './cycle.js';
import { ALL_TOPICS, type HoldListener, Holds } from './holds.js';
import type { Overtaking } from './overtaking.js';
import type { Run } from './run.js';
import type { SenderId } from './sender-ids.js';
import type { ExchangeSettings } from './settings.js';
import type { TopicIds } from './topic-ids.js';

/**
 * While the subscriber is behind, each topic of a sender may add this fraction of the limit before it is
 * held.
 */
const PORTION = 1 / 64;
/** This many topics of a sender may add their portion. If it has more, each is held at its next message. */
const SHARING = 64;
/**
 * A sender with more topics than this is held as a whole, requests included. It may be using each topic only
 * once, so holding single topics would not stop it.
 */
const MAX_TOPICS = 1024;
/**
 * The most senders whose bytes are counted. Senders may come and go without end, so the count then restarts.
 */
const MAX_SENDERS = 4096;
/** From this fraction of the largest backlog on, senders are held as a whole. */
const DEEP = 0.5;
/**
 * Senders that were held this long (ms) go on in rounds. Otherwise they could wait for minutes, while slow
 * handlers work through thousands of small messages to bring the backlog down to 60 %.
 */
const LONG = 1000;
/** A round begins when the subscriber has taken this many bytes per held sender. */
const ROUND = 1024;
/**
 * Rounds refill the backlog to the level where the first holds stopped it, but at most to this many limits.
 */
const FULL = 2;

/** The parts of an engine that the pressures of all its subscribers share. */
export interface PressureParts extends HoldListener {
  readonly settings: ExchangeSettings;
  readonly cycle: Cycle;
  readonly topicIds: TopicIds;
  readonly underPressure: Set<Pressure>;
}

export class SubscriberPressure extends Pressure {
  /** The held publishers and their topics. */
  readonly held: Holds;
  /** Null unless the agent has named handlers that are behind. Its other topics are then spared. */
  overtaking: Overtaking | null = null;
  /** The bytes that arrived while the subscriber was behind, by sender and topic. */
  #fed: Map<SenderId, Map<string, number>> | null = null;
  readonly #portion: number;
  /** The size of the backlog at the last call. */
  #bytes = 0;
  /** The pressure began below `high` because of a weight, and the backlog has stayed below it. */
  #isEarly = false;
  /** When `check` first saw a hold. Null while no sender is held. */
  #heldAt: number | null = null;
  /** Rounds refill the backlog to this size. Null before the first round. */
  #full: number | null = null;
  readonly #limit: number;
  readonly #parts: PressureParts;

  /** `limit` is the backlog limit (bytes). */
  constructor(parts: PressureParts, limit: number) {
    super(limit, parts.settings.stallLimit);
    this.held = new Holds(parts);
    this.#portion = limit * PORTION;
    this.#limit = limit;
    this.#parts = parts;
  }

  /** Whether the node may take the backlog's memory back. An early hold must not cost a subscriber its messages. */
  get isEvictable(): boolean {
    return this.state === PressureState.shedding && !this.#isEarly;
  }

  /**
   * Called after `run` was queued. `bytes` is the size of the backlog now. Each byte counts `weight` times
   * towards a hold (see `Backlogs.weightOf`).
   */
  onQueued(bytes: number, run: Run, weight = 1): void {
    const { from, bytes: src, start, end } = run;
    const { cycle, underPressure, topicIds } = this.#parts;
    this.#bytes = bytes;
    const hasBegun = this.filled(bytes * weight, cycle.now);
    if (hasBegun) underPressure.add(this);
    this.#isEarly = (hasBegun || this.#isEarly) && bytes < this.high;
    if (this.state !== PressureState.holding || from.number === 0) return;
    this.#fed ??= new Map();
    let topics = this.#fed.get(from);
    if (topics === undefined) {
      if (this.#fed.size === MAX_SENDERS) this.#fed.clear();
      topics = new Map();
      this.#fed.set(from, topics);
    }
    if (bytes >= this.most * DEEP || topics.size > MAX_TOPICS) {
      if (!this.held.has(from, ALL_TOPICS)) this.held.add(from, ALL_TOPICS);
      return;
    }
    if (run.lane === LANE_CRITICAL) return;
    // Consecutive frames of one topic are counted together.
    let at = start;
    while (at < end) {
      const first = at;
      const id = readU32(src, at + OFFSET_TOPIC_ID);
      do at += readU32(src, at + OFFSET_TOTAL);
      while (at < end && id !== 0 && readU32(src, at + OFFSET_TOPIC_ID) === id);
      this.#count(from, topics, topicIds.textAt(src, first), (at - first) * weight);
    }
  }

  #count(from: SenderId, topics: Map<string, number>, topic: string | null, bytes: number): void {
    if (topic === null || this.overtaking?.spares(topic)) return;
    const sum = (topics.get(topic) ?? 0) + bytes;
    topics.set(topic, sum);
    const mayAdd = topics.size > SHARING ? 0 : this.#portion;
    if (sum > mayAdd && !this.held.has(from, topic)) this.held.add(from, topic);
  }

  override progress(now: number): void {
    super.progress(now);
    if (this.state === PressureState.holding) this.#parts.underPressure.add(this);
  }

  override drained(bytes: number, weight = 1): boolean {
    this.#bytes = bytes;
    const hasEnded = super.drained(bytes * weight);
    if (hasEnded) this.release();
    return hasEnded;
  }

  override check(now: number): boolean {
    const hasLostRight = super.check(now);
    if (hasLostRight) this.release();
    if (this.overtaking !== null) this.#releaseSpared(this.overtaking);
    if (this.held.size > 0) this.#takeTurns(now);
    return hasLostRight;
  }

  /** Ends the holds on topics that have left the backlog by overtaking it. */
  #releaseSpared(overtaking: Overtaking): void {
    for (const [from, topics] of this.held.entries())
      for (const topic of topics) {
        if (topic === ALL_TOPICS || !overtaking.spares(topic)) continue;
        this.#fed?.get(from)?.delete(topic);
        this.held.remove(from, topic);
      }
  }

  /** Divides the room that the subscriber has freed among the held senders, and releases them. */
  #takeTurns(now: number): void {
    this.#heldAt ??= now;
    if (((now - this.#heldAt) | 0) < LONG) return;
    this.#full ??= Math.min(this.#bytes, FULL * this.#limit);
    const room = (this.#full - this.#bytes) / this.held.size;
    if (room < ROUND) return;
    const part = Math.min(room, this.#portion);
    for (const [from, held] of [...this.held.entries()]) {
      const sums = this.#fed?.get(from);
      if (sums === undefined) continue;
      const topics = [...held];
      for (const topic of topics) sums.set(topic, this.#portion - part / topics.length);
      this.held.release(from);
    }
  }

  override shed(): void {
    super.shed();
    this.#isEarly = false;
    this.release();
  }

  /** Releases all held publishers. */
  release(): void {
    this.#parts.underPressure.delete(this);
    this.#fed = null;
    this.#heldAt = null;
    this.#full = null;
    this.held.releaseAll();
  }
}
