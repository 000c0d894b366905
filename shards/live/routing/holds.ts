/** Slow subscribers hold publishers, topic by topic. A publisher resumes when the last hold is released. */
import type { WorkQueue } from '../../base/queues/work-queue.js';
import type { SenderId } from './sender-ids.js';

/** Stands for every topic of a sender. */
export const ALL_TOPICS = '';

/** A publisher whose messages enter the node at this engine. */
export interface Publisher {
  /** Asks the publisher to pause on `topic`, or on every topic for ALL_TOPICS. */
  hold(topic: string): void;
  unhold(topic: string): void;
}

/** Passes holds on to their publishers, on whichever engine those are. */
export interface HoldListener {
  /** Holds that end together are released through this queue. */
  readonly bursts: WorkQueue;
  hold(from: SenderId, topic: string): void;
  unhold(from: SenderId, topic: string): void;
}

/** How many subscribers hold each topic of one publisher. */
export class TopicCounts {
  readonly #counts = new Map<string, number>();

  get size(): number {
    return this.#counts.size;
  }

  has(topic: string): boolean {
    return this.#counts.has(topic);
  }

  keys(): Iterable<string> {
    return this.#counts.keys();
  }

  /** Returns true if this is the first hold on the topic. */
  add(topic: string): boolean {
    const count = this.#counts.get(topic) ?? 0;
    this.#counts.set(topic, count + 1);
    return count === 0;
  }

  /** Returns true if this was the last hold on the topic. */
  remove(topic: string): boolean {
    const count = this.#counts.get(topic) ?? 0;
    if (count <= 1) return this.#counts.delete(topic);
    this.#counts.set(topic, count - 1);
    return false;
  }

  clear(): void {
    this.#counts.clear();
  }
}

/** The holds of one subscriber, engine, node or mailbox. */
export class Holds {
  readonly #listener: HoldListener;
  #held = new Map<SenderId, TopicCounts>();

  constructor(listener: HoldListener) {
    this.#listener = listener;
  }

  get size(): number {
    return this.#held.size;
  }

  has(from: SenderId, topic: string): boolean {
    return this.#held.get(from)?.has(topic) ?? false;
  }

  add(from: SenderId, topic: string): void {
    let topics = this.#held.get(from);
    if (topics === undefined) {
      topics = new TopicCounts();
      this.#held.set(from, topics);
    }
    if (topics.add(topic)) this.#listener.hold(from, topic);
  }

  remove(from: SenderId, topic: string): void {
    const topics = this.#held.get(from);
    if (!topics?.remove(topic)) return;
    if (topics.size === 0) this.#held.delete(from);
    this.#listener.unhold(from, topic);
  }

  /** Releases all holds on a sender. */
  release(from: SenderId): void {
    const topics = this.#held.get(from);
    if (topics === undefined) return;
    this.#held.delete(from);
    this.#listener.bursts.add(() => this.#unhold(from, topics));
  }

  releaseAll(): void {
    const held = this.#held;
    if (held.size === 0) return;
    this.#held = new Map();
    this.#listener.bursts.addEach(held, ([from, topics]) => this.#unhold(from, topics));
  }

  /** A publisher counts its holds, so a new hold may come before this call. */
  #unhold(from: SenderId, topics: TopicCounts): void {
    for (const topic of topics.keys()) this.#listener.unhold(from, topic);
  }

  /** Each sender that is held, with its topics. */
  *entries(): Generator<[from: SenderId, topics: Iterable<string>]> {
    for (const [from, topics] of this.#held) yield [from, topics.keys()];
  }
}
