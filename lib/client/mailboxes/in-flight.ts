/**
 * Tracks the messages of one mailbox that handlers are running, at most twice the prefetch. The broker
 * redelivers them after a lost connection. A handler that is still running then settles the new delivery too.
 * A message that was finished meanwhile is acked without running again.
 */

import { CountedMap } from '../../queues/counted-map.js';
import { MAX_PREFETCH } from '../../wire/control.js';
import type { AssuredMessage } from './assured-message.js';

export class InFlight {
  private readonly byOffset = new CountedMap<number, AssuredMessage>();
  readonly acked: Acked;
  /** Messages from connections before this one are not expected again. */
  private oldest = 0;

  constructor(prefetch: number) {
    this.acked = new Acked(prefetch);
  }

  /** Tracks a message whose handler will finish later. */
  add(message: AssuredMessage): void {
    if (!message.isOpen) return;
    this.byOffset.delete(message.offset);
    this.byOffset.add(message.offset, message);
  }

  /** Whether `message` arrived before, and so must not be handled again. */
  has(message: AssuredMessage): boolean {
    if (this.byOffset.size > 0 && this.byOffset.get(message.offset)?.comesAgainAs(message)) return true;
    if (message.redelivered === 0 || !this.acked.has(message)) return false;
    void message.ack();
    return true;
  }

  owedAt(offset: number): AssuredMessage | null {
    const message = this.byOffset.get(offset);
    return message?.isOwed ? message : null;
  }

  /** How many of the messages the broker waits for. A handler may keep running after its ack or its lease. */
  get owed(): number {
    return this.owedMessages().length;
  }

  owedMessages(): AssuredMessage[] {
    return this.all().filter(({ isOwed }) => isOwed);
  }

  /** A handler ended without a connection. Its ack or nack is sent when the message is redelivered. */
  get hasUnsentAcks(): boolean {
    return this.all().some((message) => !message.isOpen && this.isExpected(message));
  }

  /** The prefetch that lets the messages of a lost connection come again. It is 0 if none is expected. */
  get roomForRepeats(): number {
    const awaitsRepeat = this.all().some((message) => message.isOutdated && this.isExpected(message));
    return awaitsRepeat ? Math.min(this.byOffset.size, MAX_PREFETCH) : 0;
  }

  /** `count` messages from `offset` on no longer belong to this agent. */
  lose(offset: number, count: number): void {
    for (let i = 0; i < Math.min(count, MAX_PREFETCH); i++) this.byOffset.get(offset + i)?.lose();
  }

  /** An admin has released all messages that this agent owed. */
  takeAway(): void {
    for (const message of this.all()) message.takeAway();
  }

  /** Gives up the messages that were not redelivered since that connection began. */
  loseOlder(connection: number): void {
    this.oldest = connection;
    for (const message of this.all()) if (message.isOpen && message.isOlderThan(connection)) message.lose();
  }

  /** The message was acked, nacked or released. */
  drop(message: AssuredMessage): void {
    if (message.isAcked) this.acked.add(message);
    if (this.byOffset.get(message.offset) === message) this.byOffset.delete(message.offset);
  }

  /**
   * Forgets messages that were settled on an earlier connection and not redelivered on the last: another
   * consumer has them.
   */
  reconnected(): void {
    for (const message of this.all()) if (message.isForgotten) this.drop(message);
  }

  private all(): AssuredMessage[] {
    return this.byOffset.keys().map((offset) => this.byOffset.get(offset)!);
  }

  private isExpected(message: AssuredMessage): boolean {
    return !message.isLost && !message.isOlderThan(this.oldest);
  }
}

/**
 * The latest messages of one mailbox that this agent has acked. An ack can be lost with its connection or in
 * a broker crash. The message then arrives again, and must be acked again without running its handler.
 */
export class Acked {
  /** The broker awaits at most this many acks. */
  private most: number;
  private readonly offsets: number[] = [];
  private readonly timestamps: number[] = [];
  private readonly senders: string[] = [];
  private next = 0;

  constructor(most: number) {
    this.most = Math.max(1, most);
  }

  widen(most: number): void {
    this.most = Math.max(this.most, most);
  }

  add({ offset, timestamp, from }: AssuredMessage): void {
    this.offsets[this.next] = offset;
    this.timestamps[this.next] = timestamp;
    this.senders[this.next] = from;
    this.next = this.next + 1 === this.most ? 0 : this.next + 1;
  }

  /** The offset alone is not enough, because a recreated mailbox reuses offsets. */
  has({ offset, timestamp, from }: AssuredMessage): boolean {
    const at = this.offsets.indexOf(offset);
    return at >= 0 && this.timestamps[at] === timestamp && this.senders[at] === from;
  }
}
