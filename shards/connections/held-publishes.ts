/**
 * Queues a JSON client's publishes on topics that a slow subscriber holds. The JSON protocol has no holds, so
 * the messages wait here while acks, pings, requests and other topics go on. When too many wait, the client
 * gets no more credit and the broker stops reading it.
 */
import { Fifo } from '../../lib/queues/fifo.js';
import type { Credit } from '../routing/credit.js';
import { ALL_TOPICS } from '../routing/holds.js';
import type { UnframedMessage } from './framing-publisher.js';

/** Bytes that may wait for one connection. */
export const MAX_WAITING_BYTES = 1024 * 1024;
/** The approximate memory of a waiting message, apart from its payload (bytes). */
export const MESSAGE_OVERHEAD = 512;

export interface HeldPublish {
  readonly message: UnframedMessage;
  readonly reference: number;
}

export class HeldPublishes {
  readonly #credit: Credit;
  readonly #byTopic = new Map<string, Fifo<HeldPublish>>();
  /** Topics whose hold has ended. New publishes still queue behind the waiting ones. */
  readonly #resumed = new Set<string>();
  #bytes = 0;
  #isFull = false;

  constructor(credit: Credit) {
    this.#credit = credit;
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
  next(): HeldPublish | undefined {
    for (const topic of this.#resumed) {
      const publish = this.#byTopic.get(topic)!.first();
      if (publish !== undefined) return publish;
      this.#resumed.delete(topic);
      this.#byTopic.delete(topic);
    }
    return undefined;
  }

  /** Removes the publish that `next` has returned. Its topic goes to the back, so that the topics take turns. */
  remove(publish: HeldPublish): void {
    const { topic } = publish.message;
    this.#byTopic.get(topic)!.shift();
    if (this.#resumed.delete(topic)) this.#resumed.add(topic);
    this.#free(publish);
  }

  /** Queues the message and returns true if its topic is held. */
  keeps(publish: HeldPublish): boolean {
    const waiting = this.#byTopic.get(publish.message.topic);
    if (waiting === undefined) return false;
    waiting.push(publish);
    const size = sizeOf(publish);
    this.#bytes += size;
    if (this.#bytes > MAX_WAITING_BYTES && !this.#isFull) {
      this.#isFull = true;
      this.#credit.hold(ALL_TOPICS);
    }
    this.#credit.charge(size);
    return true;
  }

  /** Ends the hold on a topic. Returns the publishes that waited, oldest first. */
  release(topic: string): readonly HeldPublish[] {
    const waiting = this.#byTopic.get(topic)?.takeAll() ?? [];
    this.#byTopic.delete(topic);
    this.#resumed.delete(topic);
    for (const publish of waiting) this.#free(publish);
    return waiting;
  }

  #free(publish: HeldPublish): void {
    this.#bytes -= sizeOf(publish);
    if (this.#isFull && this.#bytes <= MAX_WAITING_BYTES / 2) {
      this.#isFull = false;
      this.#credit.unhold(ALL_TOPICS);
    }
  }

  /** Ends all holds. Call it when the session ends, so that its publishes still go out. */
  releaseAll(): readonly HeldPublish[] {
    return [...this.#byTopic.keys()].flatMap((topic) => this.release(topic));
  }
}

function sizeOf({ message }: HeldPublish): number {
  return message.payload.length + MESSAGE_OVERHEAD;
}
