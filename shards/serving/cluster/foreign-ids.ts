/**
 * Translates the topic and sender ids of other nodes. Ids are unique only on their own node, so each connection has
 * tables that map them to local ids. A remote sender gets one of the gateway's sender numbers with its first
 * message.
 */
import { LargeMap } from '../../../lib/large-map.js';
import { senderSeed } from '../../../lib/wire/checksum.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { HeardTopic } from '../../live/routing/heard-ids.js';
import type { Publisher } from '../../live/routing/holds.js';
import { TopicCounts } from '../../live/routing/holds.js';
import { SENDERS_PER_ENGINE, type SenderId } from '../../live/routing/sender-ids.js';

/** The limit on remembered topic ids, and on sender ids, per node. Beyond it the node must announce again. */
export const MAX_FOREIGN_IDS = 131_072;
/** A sender that was idle this long (ms) has no frames in transit, so its number may be reclaimed. */
const IDLE = 10_000;
/** How many numbers are reclaimed at once, and the pause after an attempt that found none (ms). */
const RECLAIM_BATCH = 1024;
const RECLAIM_PAUSE = 1000;

/** A sender on another node: an agent, or its HTTP API. */
export class ForeignSender implements Publisher {
  readonly number: number;
  readonly text: string;
  /** The sender's part of each checksum seed. */
  readonly seed: number;
  /** The local id, or null while the sender has none. */
  id: SenderId | null = null;
  /** When the local id was last used (monotonic ms). */
  usedAt = 0;
  /** The topics on which slow local subscribers hold this sender back. */
  readonly holds = new TopicCounts();
  readonly #onHold: (sender: ForeignSender) => void;

  constructor(number: number, text: string, onHold: (sender: ForeignSender) => void) {
    this.number = number;
    this.text = text;
    this.seed = senderSeed(text);
    this.#onHold = onHold;
  }

  hold(topic: string): void {
    if (this.holds.add(topic)) this.#onHold(this);
  }

  unhold(topic: string): void {
    if (this.holds.remove(topic)) this.#onHold(this);
  }
}

/** The local sender numbers of all remote senders. */
export class ForeignSenders {
  readonly #exchange: Exchange;
  /** Indexed by the low bits of the number, so it has at most 65,535 entries. */
  readonly #byIndex: (ForeignSender | undefined)[] = [];
  #noneLeftAt = Number.NEGATIVE_INFINITY;

  constructor(exchange: Exchange) {
    this.#exchange = exchange;
  }

  find(number: number): ForeignSender | null {
    const sender = this.#byIndex[number & SENDERS_PER_ENGINE];
    return sender?.id?.number === number ? sender : null;
  }

  /** Returns the sender's local id, or null if all numbers are in use. */
  idOf(sender: ForeignSender): SenderId | null {
    sender.usedAt = this.#exchange.now;
    if (sender.id !== null) return sender.id;
    const id = this.allot(sender.text);
    if (id === null) return null;
    sender.id = id;
    this.#byIndex[id.number & SENDERS_PER_ENGINE] = sender;
    return id;
  }

  /** Allots a number that the caller must give back. Returns null if all numbers are in use. */
  allot(text: string): SenderId | null {
    const { senders, now } = this.#exchange;
    const id = senders.allot(text, now);
    return id === null && this.#reclaim() ? senders.allot(text, now) : id;
  }

  giveBack(sender: ForeignSender, since: number): void {
    const { id } = sender;
    if (id === null) return;
    sender.id = null;
    this.#byIndex[id.number & SENDERS_PER_ENGINE] = undefined;
    this.#exchange.senders.giveBack(id, since);
  }

  /** Reclaims the numbers of the senders that have been idle longest. */
  #reclaim(): boolean {
    const { now, clock } = this.#exchange;
    if (clock - this.#noneLeftAt < RECLAIM_PAUSE) return false;
    const idle = this.#byIndex.filter(
      (sender) => sender !== undefined && sender.holds.size === 0 && (now - sender.usedAt) >>> 0 >= IDLE,
    ) as ForeignSender[];
    idle.sort((a, b) => (a.usedAt - b.usedAt) | 0);
    for (const sender of idle.slice(0, RECLAIM_BATCH)) this.giveBack(sender, sender.usedAt);
    if (idle.length === 0) this.#noneLeftAt = clock;
    return idle.length !== 0;
  }
}

/** The ids of one other node. */
export class ForeignIds {
  readonly #exchange: Exchange;
  readonly #numbers: ForeignSenders;
  readonly #onHold: (sender: ForeignSender) => void;
  #topics = new LargeMap<number, HeardTopic>();
  readonly #senders = new Map<number, ForeignSender>();

  /** `onHold` is called when a hold on a sender begins or ends. */
  constructor(exchange: Exchange, numbers: ForeignSenders, onHold: (sender: ForeignSender) => void) {
    this.#exchange = exchange;
    this.#numbers = numbers;
    this.#onHold = onHold;
  }

  topic(id: number): HeardTopic | undefined {
    return this.#topics.get(id);
  }

  sender(number: number): ForeignSender | undefined {
    return this.#senders.get(number);
  }

  /** `text` must be a topic that agents may publish on. */
  learnTopic(id: number, text: string): void {
    if (this.#topics.get(id)?.text === text) return;
    // The node is asked to announce its ids again when it uses a forgotten one.
    if (this.#topics.size >= MAX_FOREIGN_IDS) this.#topics = new LargeMap();
    this.#topics.set(id, new HeardTopic(text, this.#exchange));
  }

  learnSender(number: number, text: string): void {
    const known = this.#senders.get(number);
    if (known?.text === text) return;
    if (known !== undefined) this.#forget(known);
    else if (this.#senders.size >= MAX_FOREIGN_IDS) this.forgetSenders();
    this.#senders.set(number, new ForeignSender(number, text, this.#onHold));
  }

  forgetSenders(): void {
    for (const sender of this.#senders.values()) this.#forget(sender);
    this.#senders.clear();
  }

  #forget(sender: ForeignSender): void {
    if (sender.holds.size !== 0) {
      sender.holds.clear();
      this.#onHold(sender);
    }
    this.#numbers.giveBack(sender, this.#exchange.now);
  }
}
