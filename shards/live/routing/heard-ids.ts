/**
 * The topic ids and sender numbers that a peer has announced on one path. They are valid on that path only.
 */

import { utf8 } from '../../../lib/wire/text.js';
import type { Exchange } from './exchange.js';
import type { Route } from './route.js';
import type { SenderId } from './sender-ids.js';
import { indexOfId, type TopicId } from './topic-ids.js';
import type { Topic } from './topic-table.js';

export class HeardIds {
  readonly #exchange: Exchange;
  readonly #engine: number;
  /** By the index of the peer's id. */
  readonly #topics: (HeardTopic | undefined)[] = [];
  readonly #senders = new Map<number, SenderId>();
  // A cache of the last lookup: consecutive records mostly have the same sender.
  #lastNumber = 0;
  #lastSender: SenderId;

  /** `engine`: the peer's slot. */
  constructor(exchange: Exchange, engine: number) {
    this.#exchange = exchange;
    this.#engine = engine;
    this.#lastSender = exchange.senders.bus;
  }

  topic(id: number): HeardTopic | undefined {
    return this.#topics[indexOfId(id)];
  }

  sender(number: number): SenderId | undefined {
    if (number === this.#lastNumber) return this.#lastSender;
    // The bus has number 0 on every engine.
    const sender = number === 0 ? this.#exchange.senders.bus : this.#senders.get(number);
    if (sender === undefined) return undefined;
    this.#lastNumber = number;
    this.#lastSender = sender;
    return sender;
  }

  learnTopic(id: number, text: string): void {
    this.#topics[indexOfId(id)] = new HeardTopic(text, this.#exchange);
  }

  /** `other` has the ids of the peer's other path. A sender gets one number here, whichever path it uses. */
  learnSender(number: number, text: string, other: HeardIds): void {
    const before = this.#senders.get(number);
    if (before?.text === text) return;
    const { senders, now } = this.#exchange;
    const known = other.#senders.get(number);
    const sender = known?.text === text ? known : senders.learn(this.#engine, number, text, now);
    if (before !== undefined) this.#release(before);
    this.#lastNumber = 0;
    this.#lastSender = senders.bus;
    if (sender === null) {
      this.#senders.delete(number);
      return;
    }
    sender.uses++;
    this.#senders.set(number, sender);
  }

  /** Forgets everything, because the peer has ended or will announce its ids again. */
  clear(): void {
    this.#topics.length = 0;
    for (const sender of this.#senders.values()) this.#release(sender);
    this.#senders.clear();
    this.#lastNumber = 0;
    this.#lastSender = this.#exchange.senders.bus;
  }

  #release(sender: SenderId): void {
    if (--sender.uses === 0) this.#exchange.senders.giveBack(sender, this.#exchange.now);
  }
}

/** A topic whose id another engine or node has announced. */
export class HeardTopic {
  readonly text: string;
  /** The text as UTF-8. */
  readonly bytes: Uint8Array;
  /** This engine's id for the topic. Null if none was left, so that frames must spell it out. */
  readonly id: TopicId | null;
  #topic: Topic | null;

  constructor(text: string, exchange: Exchange) {
    this.text = text;
    this.bytes = utf8(text);
    this.#topic = exchange.topic(text);
    this.id = this.#topic === null ? null : exchange.idOf(this.#topic);
  }

  route(exchange: Exchange): Route {
    let topic = this.#topic;
    if (topic === null || topic.index < 0) {
      topic = exchange.topic(this.text);
      this.#topic = topic;
    }
    return topic === null ? exchange.route(this.text) : exchange.routeOf(topic);
  }
}
