/**
 * Stores a message for many mailboxes over several cycles. In one cycle, 5,000 groups would take about 50 ms.
 *
 * Later messages of the same publisher and lane wait behind it, which keeps their order. Other messages do not
 * wait. The publisher gets its answer when all mailboxes have the message.
 */

import { Fifo } from '../../../lib/queues/fifo.js';
import { copyOf } from '../../../lib/wire/frame.js';
import { atOnce, LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Homes } from './homes.js';
import type { MailboxWriter } from './mailbox-writer.js';
import { NOBODY, type PendingWrite } from './pending-write.js';

/** Storing a small message in one mailbox is one unit of work. This many bytes add another unit. */
const BYTES_PER_WORK = 2048;
/** The work of one stride, which takes about half a millisecond. */
export const STRIDE_WORK = 128;
/**
 * The bound of all queues together. A message weighs its remaining work, and 1 for each `BYTES_PER_WEIGHT` of
 * its memory. So the queues hold at most a few seconds of work, and 32 MiB.
 */
const MAX_WEIGHT = 2 ** 19;
const BYTES_PER_WEIGHT = 64;
/** The memory of a waiting message besides its frame (bytes). */
const OVERHEAD = 512;

interface WaitingMessage {
  /** Has a copy of the frame, and sums up the results of all strides. */
  readonly write: PendingWrite;
  readonly size: number;
  /** The numbers of the mailboxes that do not have it yet. */
  readonly mailboxes: number[];
  /** When it came (monotonic ms). */
  readonly queuedAt: number;
  /** The incarnation of the engine that sent it. Undefined if no other engine waits for an answer. */
  readonly incarnation: number | undefined;
}

/** The work of storing a frame of `size` bytes in one mailbox. */
export function workOf(size: number): number {
  return 1 + Math.floor(size / BYTES_PER_WORK);
}

export class FanOut {
  readonly #exchange: Exchange;
  readonly #homes: Homes;
  readonly #writer: MailboxWriter;
  /** By publisher and lane, in the order of their next strides. No queue is empty. */
  readonly #queues = new Map<string, Fifo<WaitingMessage>>();
  #weight = 0;
  #isRunning = false;

  constructor(exchange: Exchange, homes: Homes, writer: MailboxWriter) {
    this.#exchange = exchange;
    this.#homes = homes;
    this.#writer = writer;
  }

  get isEmpty(): boolean {
    return this.#queues.size === 0;
  }

  /** Whether a message of `size` bytes for this many mailboxes must go through `add`. */
  mustQueue(from: string, lane: number, size: number, mailboxes: number): boolean {
    return mailboxes * workOf(size) > STRIDE_WORK || (!this.isEmpty && this.#queues.has(keyOf(from, lane)));
  }

  /** Stores the message of `write` in the mailboxes with these numbers, and answers it. */
  add(write: PendingWrite, mailboxes: readonly number[]): void {
    const { peers, clock, chores } = this.#exchange;
    const frame = copyOf(write.bytes, write.start, write.end);
    const size = frame.length;
    write.setMessage(write.from, write.topic, write.ttl, frame, 0, size);
    write.awaitParts(mailboxes.length);
    const key = keyOf(write.from, write.lane);
    const queue = this.#queues.get(key) ?? new Fifo();
    this.#queues.set(key, queue);
    queue.push({
      write,
      size,
      mailboxes: [...mailboxes],
      queuedAt: clock,
      incarnation: peers[write.slot]?.incarnation,
    });
    const work = mailboxes.length * workOf(size);
    this.#weight += work + memoryWeightOf(size);
    if (write.slot === NOBODY) for (const number of mailboxes) this.#homes.find(number)?.expect(1, size);
    // Advance by twice the added work, up to one stride. So the queue of a fast publisher still empties.
    this.#advance(key, Math.min(2 * work, STRIDE_WORK));
    // Beyond the bound, store at once. That delays the whole shard, but loses nothing.
    while (this.#weight > MAX_WEIGHT && queue.length > 0) this.#advance(key, STRIDE_WORK);
    if (!this.#isRunning) chores.start('storing a message in many mailboxes', this.#drain());
  }

  /** Stores all waiting messages at once. Call it before the journal closes. */
  finish(): void {
    atOnce(this.#drain());
  }

  /** Stores the messages that wait for one mailbox. Call it before that mailbox closes or moves. */
  finishFor(number: number): void {
    for (const queue of this.#queues.values())
      for (const message of queue.values()) {
        const at = message.mailboxes.indexOf(number);
        if (at >= 0) this.#storePart(message, message.mailboxes.splice(at, 1));
      }
  }

  *#drain(): Strides {
    this.#isRunning = true;
    // `add` has done the stride of this cycle.
    yield LONG_STRIDE;
    for (const key of this.#queues.keys()) {
      this.#advance(key, STRIDE_WORK);
      yield;
    }
    this.#isRunning = false;
  }

  /** Does about this much work of one queue, and moves the queue behind the others. */
  #advance(key: string, work: number): void {
    const queue = this.#queues.get(key)!;
    for (let left = work; left > 0 && queue.length > 0;) {
      const message = queue.first()!;
      const { mailboxes, size } = message;
      const some = mailboxes.splice(0, Math.ceil(left / workOf(size)));
      if (some.length > 0) this.#storePart(message, some);
      left -= some.length * workOf(size);
      if (mailboxes.length > 0) break;
      this.#weight -= memoryWeightOf(size);
      queue.shift();
    }
    this.#queues.delete(key);
    if (queue.length > 0) this.#queues.set(key, queue);
  }

  /** Each part is a write of its own, because the journal takes or refuses the records of one cycle. */
  #storePart(message: WaitingMessage, mailboxes: readonly number[]): void {
    const { write, size, queuedAt, incarnation } = message;
    const writer = this.#writer;
    const part = writer.beginWrite(write.slot, write.token);
    part.setMessageFrom(write, Math.floor(this.#exchange.clock - queuedAt));
    if (write.slot === NOBODY)
      for (const number of mailboxes) {
        this.#homes.find(number)?.expect(-1, size);
        writer.storeOrDrop(part, number);
      }
    else {
      for (const number of mailboxes) writer.store(part, number);
      part.onStored = (code) => {
        write.stored += part.stored;
        // The next process of that engine counts its tokens from 1, and would take the answer for its own.
        if (this.#exchange.peers[write.slot]?.incarnation !== incarnation) write.onStored = () => {};
        writer.release(write, code, mailboxes.length);
      };
    }
    write.isVerified = part.isVerified;
    writer.settle(part);
    this.#weight -= mailboxes.length * workOf(size);
    if (message.mailboxes.length === 0) write.releaseFrame();
  }
}

function keyOf(from: string, lane: number): string {
  return `${lane} ${from}`;
}

function memoryWeightOf(size: number): number {
  return Math.ceil((size + OVERHEAD) / BYTES_PER_WEIGHT);
}
