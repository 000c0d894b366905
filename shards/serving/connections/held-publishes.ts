/**
 * Queues a JSON client's publishes on topics that a slow subscriber holds. The JSON protocol has no holds, so
 * the messages wait here while acks, pings, requests and other topics go on. When too many wait, the client
 * gets no more credit and the broker stops reading it.
 */
import { Fifo } from '../../../lib/queues/fifo.js';
import type { Backlogs } from '../../live/routing/backlogs.js';
import type { Credit } from '../../live/routing/credit.js';
import { ALL_TOPICS } from '../../live/routing/holds.js';
import type { Publish } from './waiting-publishes.js';

/** Bytes that may always wait for one connection. */
export const MAX_WAITING_BYTES = 1024 * 1024;
/**
 * Held publishes may take this many bytes while the node has memory to lend. A client that is not read gets no
 * pong, and most libraries then close the connection.
 */
export const MAX_HELD_BYTES = 16 * 1024 * 1024;
/** The approximate memory of a waiting message, apart from its payload (bytes). */
export const MESSAGE_OVERHEAD = 512;

export class HeldPublishes {
  readonly #credit: Credit;
  readonly #backlogs: Backlogs;
  readonly #byTopic = new Map<string, Fifo<Publish>>();
  /** Topics whose hold has ended. New publishes still queue behind the waiting ones. */
  readonly #resumed = new Set<string>();
  #bytes = 0;
  /** The bytes that waited when the client lost its credit. 0 while it has credit. */
  #fullAt = 0;

  constructor(credit: Credit, backlogs: Backlogs) {
    this.#credit = credit;
    this.#backlogs = backlogs;
  }

  /** So much waits that the queue borrows memory from the subscribers' backlogs. */
  get isLarge(): boolean {
    return this.#bytes > MAX_WAITING_BYTES;
  }

  get isEmpty(): boolean {
    return this.#byTopic.size === 0;
  }

  hold(topic: string): void {
    if (!this.#byTopic.has(topic)) this.#byTopic.set(topic, new Fifo());
    this.#resumed.delete(topic);
  }

  /** Lets `next` return the publishes of a topic. */
  resume(topic: string): void {
    if (this.#byTopic.has(topic)) this.#resumed.add(topic);
  }

  resumeAll(): void {
    for (const topic of this.#byTopic.keys()) this.#resumed.add(topic);
  }

  /** The oldest publish of a topic that is no longer held. It stays queued until `remove`. */
  next(): Publish | undefined {
    for (const topic of this.#resumed) {
      const publish = this.#byTopic.get(topic)!.first();
      if (publish !== undefined) return publish;
      this.#resumed.delete(topic);
      this.#byTopic.delete(topic);
    }
    return undefined;
  }

  /** Removes the publish that `next` has returned. Its topic goes to the back, so that the topics take turns. */
  remove(publish: Publish): void {
    const { topic } = publish.message;
    this.#byTopic.get(topic)!.shift();
    if (this.#resumed.delete(topic)) this.#resumed.add(topic);
    this.#free(publish);
  }

  /** Queues the message and returns true if its topic is held. */
  keeps(publish: Publish): boolean {
    const waiting = this.#byTopic.get(publish.message.topic);
    if (waiting === undefined) return false;
    waiting.push(publish);
    const size = sizeOf(publish);
    this.#count(size);
    if (this.#fullAt === 0 && this.isLarge && (this.#bytes > MAX_HELD_BYTES || !this.#backlogs.canLend)) {
      this.#fullAt = this.#bytes;
      this.#credit.hold(ALL_TOPICS);
    }
    this.#credit.charge(size);
    return true;
  }

  /** Ends the hold on a topic. Returns the publishes that waited, oldest first. */
  release(topic: string): readonly Publish[] {
    const waiting = this.#byTopic.get(topic)?.takeAll() ?? [];
    this.#byTopic.delete(topic);
    this.#resumed.delete(topic);
    for (const publish of waiting) this.#free(publish);
    return waiting;
  }

  #count(bytes: number): void {
    const before = Math.max(this.#bytes, MAX_WAITING_BYTES);
    this.#bytes += bytes;
    this.#backlogs.lend(Math.max(this.#bytes, MAX_WAITING_BYTES) - before);
  }

  #free(publish: Publish): void {
    this.#count(-sizeOf(publish));
    if (this.#fullAt !== 0 && this.#bytes <= this.#fullAt - MAX_WAITING_BYTES / 2) {
      this.#fullAt = 0;
      this.#credit.unhold(ALL_TOPICS);
    }
  }

  /** Ends all holds. Call it when the session ends, so that its publishes still go out. */
  releaseAll(): readonly Publish[] {
    return [...this.#byTopic.keys()].flatMap((topic) => this.release(topic));
  }
}

function sizeOf({ message }: Publish): number {
  return message.payload.length + MESSAGE_OVERHEAD;
}
