/**
 * Takes an agent's messages, and finds the place of each. Most are written straight into the open batch of a send
 * queue. While nothing can be sent, that batch keeps filling, so waiting messages are packed densely.
 *
 *   write ─┬─▶ send queue (urgent | bulk) ──flush, credit──▶ transport
 *          ├─▶ held topic, until a slow subscriber has caught up
 *          └─▶ the listener: large and packed messages, and those behind them. They return by `writeDiverted`.
 */

import { FlowbusError } from '../../errors.js';
import { REPLY_PREFIX } from '../../topics/topic.js';
import { passesHolds } from '../../wire/flow.js';
import { FIRST_BULK_LANE, Flag } from '../../wire/frame.js';
import type { Body } from '../../wire/task.js';
import type { Line } from '../connection/line.js';
import type { Emitter } from '../events.js';
import type { WriteOptions } from '../message-options.js';
import type { Settings } from '../options.js';
import type { Payload } from '../payload.js';
import type { Keyring } from '../signing/keyring.js';
import { FlushSchedule } from './flush-schedule.js';
import { FrameWriter } from './frame-writer.js';
import { Holds } from './holds.js';
import type { OutgoingTopic } from './outgoing-topics.js';
import { Room } from './room.js';
import type { IsAwaited, OutgoingBatch, SendQueue } from './send-queue.js';
import { SendQueues } from './send-queues.js';
import { Sender } from './sender.js';

/**
 * Messages of one tick share a timestamp, refreshed after this many (a power of two). Reading the clock costs
 * 50 ns.
 */
const STAMP_EVERY = 64;

/** A message that `write` has measured. */
export interface Outgoing {
  readonly topic: string;
  readonly lane: number;
  readonly flags: number;
  readonly extensions: WriteOptions;
  readonly size: number;
  /** The bytes of payload that fit into a frame with this topic and these extensions. */
  readonly room: number;
}

/** These are called in the middle of `write` or `flush`. They must not write, and must run no user code. */
export interface OutboxListener {
  readonly awaitsAck: IsAwaited;
  /** All queued messages have left. */
  readonly onDeparted: () => void;
  /** May keep the message, and returns like `write` then. Returns null if the message goes into a batch now. */
  divert(message: Outgoing, takeBody: () => Body): boolean | null;
}

export class Outbox {
  /** A frame up to this size is not offered to `divert`. */
  plainSize = 0;
  /** True during `writeDiverted`. */
  isWritingDiverted = false;
  readonly writer: FrameWriter;
  readonly queues: SendQueues;
  readonly room: Room;
  readonly sender: Sender;
  private readonly holds: Holds;
  private readonly schedule: FlushSchedule;
  private readonly line: Line;
  private readonly listener: OutboxListener;
  /** Why no more messages are accepted, or null. */
  private refusal: FlowbusError | null = null;
  private abandoned = false;

  constructor(
    { agentId, maxBuffered }: Settings,
    keyring: Keyring,
    line: Line,
    events: Emitter,
    listener: OutboxListener,
  ) {
    this.line = line;
    this.listener = listener;
    this.writer = new FrameWriter(agentId, keyring, line);
    this.queues = new SendQueues(maxBuffered, listener.awaitsAck);
    this.room = new Room(maxBuffered, this.queues, line, events);
    this.holds = new Holds(this.queues, this.room);
    const { queues, holds, room, writer } = this;
    this.sender = new Sender(queues, holds, room, writer.clock, line, listener.onDeparted);
    this.schedule = new FlushSchedule(queues, this.sender);
  }

  /** Messages encoded so far. */
  get published(): number {
    return this.schedule.published;
  }

  /** Bytes that wait here. */
  get waiting(): number {
    return this.room.waiting;
  }

  /** Sent messages that await no answer. */
  get plainSent(): number {
    return this.published - this.writer.answered - this.queues.dropped - this.queues.plainWaiting;
  }

  /** Messages wait for credit, or a caller waits for a hold to end. */
  get isStalled(): boolean {
    return this.room.isStalled || this.holds.awaited > 0;
  }

  /**
   * Encodes one message into the open batch. Returns false if the caller should await `drained()`. Throws
   * PAYLOAD_TOO_LARGE, BUFFER_FULL or BAD_OPTION without writing anything. `flags` are the frame flags that
   * no extension implies.
   */
  write(
    topic: OutgoingTopic,
    given: Payload,
    lane: number,
    flags: number,
    extensions: WriteOptions | null,
  ): boolean {
    if (this.refusal !== null) this.checkRefusal(this.refusal, topic);
    const { writer, queues, room, schedule } = this;
    // A diverted message was encrypted before it began to wait.
    const encrypts = writer.encryption.encrypts && !this.isWritingDiverted;
    const payload = encrypts ? writer.encrypted(topic.text, given, flags) : given;
    const bare = writer.measure(payload, flags, extensions);
    // Count the full topic text, so that the limits do not depend on which topics have ids.
    const most = bare + topic.size;
    if (most > this.plainSize || extensions?.compress) {
      const mayGoOn = this.divert(topic, payload, lane, flags, extensions ?? {}, most);
      if (mayGoOn !== null) return mayGoOn;
    }
    // This comes before reading `topic.isHeld`, because the flush may end the hold.
    if (!room.fits(most)) {
      this.sender.flush();
      room.check(most);
    }
    const isHeld = topic.isHeld && !passesHolds(lane, extensions?.correlation !== undefined);
    if ((flags & Flag.retain) !== 0 && lane < FIRST_BULK_LANE && !isHeld) this.holds.letOlderFirst(topic);
    const id = isHeld ? 0 : topic.id;
    const size = id === 0 ? most : bare;
    const batch = isHeld ? this.holds.batchFor(topic, size) : this.batchIn(queues.of(lane), size);
    if (schedule.begin() || (schedule.published & (STAMP_EVERY - 1)) === 0 || extensions?.ttl !== undefined)
      writer.stamp();
    writer.write(batch, topic, id, lane, isHeld ? 0 : topic.next(lane), extensions);
    schedule.published++;
    if (isHeld) this.holds.added(topic, size);
    else queues.bytes += size;
    return !isHeld && room.mayGoOn();
  }

  /** Writes a message that the listener has kept. */
  writeDiverted(...message: Parameters<Outbox['write']>): void {
    this.isWritingDiverted = true;
    try {
      this.write(...message);
    } finally {
      this.isWritingDiverted = false;
    }
  }

  /**
   * Resolves when `publish()` may continue on `topic`. With null, it waits for all topics on which `write`
   * has returned false since the last call. Rejects if the agent ends first.
   */
  drained(topic: OutgoingTopic | null): Promise<void> {
    if (this.abandoned) return Promise.reject(this.refusal);
    const pressureEnded = this.room.pressureEnded();
    const ends = this.holds.ends(topic);
    if (ends.length === 0) return pressureEnded;
    this.line.listen();
    return Promise.all([pressureEnded, ...ends]).then(() => undefined);
  }

  /** From now on `write` throws `error`, except for replies. Waiting messages are still sent. */
  refuseWrites(error: FlowbusError): void {
    this.refusal ??= error;
  }

  /**
   * The agent has ended: `write` throws the error, and `drained()` rejects with it. Waiting messages are sent
   * until `sender.detach`.
   */
  abandon(error: FlowbusError): void {
    this.refusal = error;
    this.abandoned = true;
    this.room.abandon(error);
    this.holds.abandon(error);
  }

  /** A draining agent may still send replies, and what it has published before. */
  private checkRefusal({ code, message }: FlowbusError, topic: OutgoingTopic): void {
    const isAllowed = this.isWritingDiverted || topic.text.startsWith(REPLY_PREFIX);
    if (this.abandoned || !isAllowed) throw new FlowbusError(code, message);
  }

  /** Apart from `write`, which would otherwise allocate a scope for the closure with every message. */
  private divert(
    topic: OutgoingTopic,
    payload: Payload,
    lane: number,
    flags: number,
    extensions: WriteOptions,
    frameSize: number,
  ): boolean | null {
    const size = this.writer.payloadSize;
    const room = this.queues.maxPayload - frameSize + size;
    const message = { topic: topic.text, lane, flags, extensions, size, room };
    return this.listener.divert(message, () => this.writer.take(payload));
  }

  /** Returns a batch with room for `size` bytes. A full one is sent first, if possible. */
  private batchIn(queue: SendQueue, size: number): OutgoingBatch {
    const { open } = queue;
    if (open !== null) {
      if (open.used + size <= open.bytes.length) return open;
      queue.full.push(open);
      queue.open = null;
      this.sender.flush();
    }
    return this.queues.openFor(queue, size);
  }
}
