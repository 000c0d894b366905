/**
 * Batches outgoing acks. Consecutive offsets are sent as one run. An ack waits up to a millisecond for
 * others, unless it makes room for the next message: then it leaves in the same cycle.
 */
import { ACK_SIZE, AT_WORK, NOT_BEGUN, nackPayload, writeAck } from '../../wire/delivery.js';
import { FrameType } from '../../wire/frame.js';
import { nextCycle } from '../clock.js';

/** The most runs, and the most acked messages, in one frame. The broker handles a frame in one step. */
const MAX_PER_FRAME = 512;
/** How long an ack waits for others (ms). */
const HOLD = 1;
/** The fraction of the prefetch whose acks may be delayed. */
const HELD_PART = 0.25;

/**
 * Sends a frame to the broker. Without a connection it does nothing, and unacked messages are redelivered.
 */
export type SendFrame = (type: FrameType, payload: Uint8Array) => void;

export class Acks {
  /** Counts connections. Each connection has its own mailbox numbers. */
  connection = 0;
  private readonly sendFrame: SendFrame;
  private readonly prefetchOf: (mailbox: number) => number;
  private readonly runs = new Uint8Array(MAX_PER_FRAME * ACK_SIZE);
  private count = 0;
  /** The run being collected. */
  private mailbox = 0;
  private first = 0;
  private length = 0;
  /** Messages acked since the last flush. */
  private gathered = 0;
  private scheduled = false;
  private timer: ReturnType<typeof setTimeout> | undefined = undefined;
  private readonly onCycle = (): void => this.flush();

  /** `prefetchOf`: how many unacked messages of a mailbox this agent may hold. */
  constructor(sendFrame: SendFrame, prefetchOf: (mailbox: number) => number) {
    this.sendFrame = sendFrame;
    this.prefetchOf = prefetchOf;
  }

  /** `ordered`: the message has a key, and later messages with that key wait for this ack. */
  ack(mailbox: number, offset: number, ordered: boolean): void {
    if (this.gathered === MAX_PER_FRAME) this.flush();
    this.gathered++;
    // The next message with the key waits for this one.
    if (ordered || this.gathered >= this.prefetchOf(mailbox) * HELD_PART) this.schedule();
    else if (!this.scheduled) this.timer ??= setTimeout(this.onCycle, HOLD);
    if (this.length > 0 && mailbox === this.mailbox && offset === this.first + this.length) {
      this.length++;
      return;
    }
    this.endRun();
    this.mailbox = mailbox;
    this.first = offset;
    this.length = 1;
  }

  /** `retry`: as in a nack frame. */
  nack(mailbox: number, offset: number, reason: string, retry: number, stack = ''): void {
    this.flush();
    this.sendFrame(FrameType.nack, nackPayload(mailbox, offset, reason, retry, stack));
  }

  /** Returns a message that no handler has started. That does not count as a failure. */
  release(mailbox: number, offset: number): void {
    this.endRun();
    this.write(mailbox, offset, NOT_BEGUN);
    this.schedule();
  }

  /** Restarts the lease of a message. Sent at once, because the handler may block the process next. */
  renew(mailbox: number, offset: number): void {
    this.endRun();
    this.write(mailbox, offset, AT_WORK);
    this.flush();
  }

  /** Drops the collected acks, because their mailbox numbers belong to the lost connection. */
  disconnected(): void {
    this.connection++;
    this.count = 0;
    this.length = 0;
  }

  flush(): void {
    this.scheduled = false;
    this.gathered = 0;
    clearTimeout(this.timer);
    this.timer = undefined;
    this.endRun();
    this.send();
  }

  private send(): void {
    if (this.count === 0) return;
    const payload = this.runs.slice(0, this.count * ACK_SIZE);
    this.count = 0;
    this.sendFrame(FrameType.ack, payload);
  }

  private schedule(): void {
    if (this.scheduled) return;
    this.scheduled = true;
    nextCycle(this.onCycle);
  }

  private endRun(): void {
    if (this.length === 0) return;
    this.write(this.mailbox, this.first, this.length);
    this.length = 0;
  }

  private write(mailbox: number, offset: number, count: number): void {
    if (this.count === MAX_PER_FRAME) this.send();
    writeAck(this.runs, this.count * ACK_SIZE, mailbox, offset, count);
    this.count++;
  }
}
