/**
 * Reads the batches that the broker sends. The inbox splits each batch into frames and checks them. Messages
 * go to the dispatch. Replies, jobs and control frames go to its listener.
 *
 * The broker is trusted only with the identity of senders. A damaged frame is reported and skipped. A batch
 * that cannot be read any further ends the connection.
 */

import { type ErrorCode, FlowbusError } from '../../errors.js';
import { agentAddress } from '../../topics/topic.js';
import { BatchReader, Found } from '../../wire/batch.js';
import { batchChecksumHolds, endOfIntact, forgetBatch, skipIntact } from '../../wire/batch-checksum.js';
import { DeliveryReader } from '../../wire/delivery.js';
import { Extensions } from '../../wire/extensions.js';
import { Flag, FrameType, OFFSET_TOTAL, readU32 } from '../../wire/frame.js';
import { isOfReplay, LiveOffsets, type Past, PastKind, readPast } from '../../wire/past.js';
import { readUtf8 } from '../../wire/text.js';
import { SteadyClock } from '../clock.js';
import type { Calls } from '../connection/calls.js';
import type { BrokerConnection } from '../connection/connection.js';
import type { Emitter } from '../events.js';
import { HistoryMessage, Message, type MessageOrigin, OffsetMessage } from '../message.js';
import { Announcements, IncomingTopic, type Sender } from './announcements.js';
import { RouteKind } from './backlog.js';
import type { Dispatch } from './dispatch.js';
import { acceptingReplays } from './replaying.js';
import type { Subscriptions } from './subscriptions.js';

/** The transport limits the batch, and the batch limits the frame. `maxPayload` applies only to sending. */
const ANY_SIZE = 0xffffffff;

/** Placeholder topic for messages from the history. Their stream decides the handler. */
const FROM_HISTORY = new IncomingTopic('', RouteKind.history);

export interface InboxListener {
  /** Throws for a malformed or unexpected frame. */
  onControl(frame: BatchReader, connection: BrokerConnection): void;
  /** A message has come to one of the agent's reply addresses. */
  onReply(message: Message): void;
  onJob(frame: BatchReader, topic: IncomingTopic, sender: Sender, delivery: DeliveryReader): void;
  /** `id` stands for `text` from now on. `before` is the topic that it stood for. */
  onTopic(id: number, text: string, before: string | null): void;
  /** A bad frame makes the rest of its batch unreadable, so the connection must end. */
  onBroken(error: FlowbusError): void;
}

export class Inbox {
  /** Messages received in this session, over all its connections. A resume reports this count. */
  received = 0;
  readonly announcements: Announcements;
  /** Totals since `connect()`. */
  readonly counts = { messages: 0, checksumMismatches: 0, badFrames: 0 };
  /**
   * A connection broke in the middle of a run whose offsets were announced, so the rest arrives without
   * offsets. The session resets this flag.
   */
  lacksOffsets = false;
  private readonly listener: InboxListener;
  private readonly calls: Calls;
  private readonly events: Emitter;
  private readonly dispatch: Dispatch;
  private readonly subscriptions: Subscriptions;
  private readonly origin: MessageOrigin;
  private readonly clock = new SteadyClock();
  /** When the broker was last heard (ms). Updated only while a subscription has `replay`. */
  private heardAt = 0;
  private readonly reader = new BatchReader();
  /** For the message inside a deliver frame. */
  private readonly inner = new BatchReader();
  private readonly delivery = new DeliveryReader();
  private readonly offsets = new LiveOffsets();
  private readonly extensions = new Extensions();
  /** The rest of the current batch must not be read. */
  private stopped = false;

  constructor(
    agentId: string,
    dispatch: Dispatch,
    subscriptions: Subscriptions,
    calls: Calls,
    events: Emitter,
    origin: MessageOrigin,
    listener: InboxListener,
  ) {
    this.announcements = new Announcements(agentAddress(agentId));
    this.dispatch = dispatch;
    this.subscriptions = subscriptions;
    this.calls = calls;
    this.events = events;
    this.origin = origin;
    this.listener = listener;
  }

  /** A new connection begins, with no announcements yet. */
  begin(): void {
    this.announcements.reset();
    if (this.offsets.isAhead) this.lacksOffsets = true;
    this.offsets.clear();
  }

  /** Messages older than this many milliseconds cannot have been missed. Replays resume from there. */
  get silence(): number {
    return this.clock.now() - this.heardAt + this.offsets.delay;
  }

  markHeard(): void {
    this.heardAt = this.clock.now();
  }

  /** The connection has ended, maybe in the middle of a batch. */
  stop(): void {
    this.stopped = true;
  }

  /** Reads one batch, and then lets waiting handlers run. `isSlow`: the handlers are slow. */
  receive(connection: BrokerConnection, bytes: Uint8Array, isSlow: boolean): void {
    // A batch that arrives before or with the welcome does not show that nothing was missed until then.
    const heardAt = connection.isGreeted && this.subscriptions.hasReplaying ? this.clock.now() : null;
    // Nothing can overtake a frame that comes alone.
    this.dispatch.handlers.cycle.beginBatch(isSlow && readU32(bytes, OFFSET_TOTAL) < bytes.length);
    this.dispatch.blocking.isSlow = isSlow;
    this.read(connection, bytes);
    if (heardAt !== null && connection.isUpToDate) this.heardAt = heardAt;
    this.dispatch.proceed();
  }

  private read(connection: BrokerConnection, bytes: Uint8Array): void {
    const reader = this.reader;
    this.stopped = false;
    forgetBatch();
    reader.open(bytes, 0, bytes.length, ANY_SIZE);
    while (!this.stopped) {
      const found = reader.next();
      if (found === Found.frame) {
        if (reader.type === FrameType.publish) this.readMessage(reader);
        else if (reader.type === FrameType.deliver) this.readDelivery(reader);
        else if (reader.type === FrameType.past) this.readPast(reader);
        else this.readControl(connection, reader);
      } else if (found === Found.refused) {
        // A newer broker may send frame types that this client does not know. Ignore them.
        if (reader.error !== 'BAD_TYPE') this.bad(reader.error ?? 'BAD_FLAGS', 'from the broker');
      } else {
        if (found === Found.broken)
          this.listener.onBroken(new FlowbusError(reader.error ?? 'BAD_SIZE', FROM_BROKER));
        return;
      }
    }
  }

  /** Checks a live message, and passes it to its handlers or to the request that it answers. */
  private readMessage(reader: BatchReader): void {
    this.received++;
    const { bytes, start, end, topicId } = reader;
    const topic =
      topicId === 0
        ? this.announcements.spelledOut(bytes, reader.topicStart, reader.extensionsStart)
        : this.announcements.topic(topicId);
    if (topic === null) {
      if (topicId === 0) this.bad('BAD_UTF8', 'in a topic from the broker');
      else this.bad('UNKNOWN_TOPIC_ID', `topic id ${topicId} was not announced`);
      return;
    }
    const sender = this.announcements.sender(reader.sender);
    if (sender === null) {
      this.bad('UNKNOWN_TOPIC_ID', `sender number ${reader.sender} was not announced`);
      return;
    }
    if (!batchChecksumHolds(bytes, start, end - start, topic.seedOf(sender))) {
      this.bad('CHECKSUM_MISMATCH', `on ${topic.text} from ${sender.text}`);
      return;
    }
    if (reader.flags & Flag.extensions) {
      const code = this.extensions.read(bytes, reader.extensionsStart, reader.payloadStart);
      if (code !== null) {
        this.bad(code, `on ${topic.text} from ${sender.text}`);
        return;
      }
    }
    this.counts.messages++;
    const { lane } = reader;
    const offset = this.offsets.isExpected(lane) ? this.offsets.next(lane, reader.timestamp) : 0;
    if ((offset !== 0 || this.subscriptions.isCatchingUp) && topic.kind === RouteKind.subscriptions) {
      const message = new OffsetMessage(bytes, start, end, topic, sender, this.origin);
      const isKept = this.subscriptions.isKept(topic, offset !== 0);
      message.replays = acceptingReplays(
        this.subscriptions.targets(topic),
        this.offsets.slot,
        lane,
        offset,
        isKept || (this.offsets.mayBeLost(lane) ? null : false),
      );
      this.dispatch.deliver(message, topic);
      return;
    }
    const message = new Message(bytes, start, end, topic, sender, this.origin);
    if (topic.kind !== RouteKind.reply) this.deliverRun(reader, message, topic, sender);
    else this.listener.onReply(message);
  }

  /** Delivers `first` and the alike frames behind it. They share its checks, which saves a third of their cost. */
  private deliverRun(reader: BatchReader, first: Message, topic: IncomingTopic, sender: Sender): void {
    const { bytes, lane } = reader;
    const { dispatch, subscriptions, origin, counts } = this;
    // A message with an offset needs `readMessage`, so the run ends after `first`.
    const intactEnd = this.offsets.isExpected(lane) ? 0 : endOfIntact(bytes);
    dispatch.deliver(first, topic);
    // A handler may have ended the connection, or subscribed with `replay`.
    while (reader.end < intactEnd && !this.stopped && !subscriptions.isCatchingUp && reader.nextAlike()) {
      this.received++;
      counts.messages++;
      dispatch.deliverAlike(new Message(bytes, reader.start, reader.end, topic, sender, origin), topic);
    }
    skipIntact(bytes, reader.end);
  }

  /** Reads a `past` frame, which wraps a message from the history or a last value. */
  private readPast(outer: BatchReader): void {
    const { bytes } = outer;
    const past = readPast(bytes, outer.payloadStart, outer.end);
    if (past?.kind !== PastKind.answer) this.received++;
    const reader = this.inner;
    if (
      past === null ||
      !batchChecksumHolds(bytes, outer.start, outer.end - outer.start, 0) ||
      !isMessage(reader, bytes, past.start, past.end)
    ) {
      this.bad('BAD_CONTROL', 'in a message from the history');
      return;
    }
    const { start, end, lane } = reader;
    const topic = this.announcements.topicOf(past.topic);
    const sender = this.announcements.senderOf(past.from);
    if (!batchChecksumHolds(bytes, start, end - start, topic.seedOf(sender))) {
      this.bad('CHECKSUM_MISMATCH', `in a message from the history, sent by ${sender.text}`);
      return;
    }
    this.counts.messages++;
    const message = new HistoryMessage(bytes, start, end, topic, sender, this.origin, past);
    if (past.kind === PastKind.answer) this.calls.settle(past.stream, message);
    else this.routeHistory(message, topic, past, lane);
  }

  private routeHistory(message: HistoryMessage, topic: IncomingTopic, past: Past, lane: number): void {
    if (!isOfReplay(past.kind, past.stream)) {
      this.dispatch.deliver(message, topic);
      return;
    }
    const replaying = this.subscriptions.ofStream(past.stream)?.replaying ?? null;
    if (replaying === null) return;
    const takes = message.retained
      ? replaying.takesValues
      : replaying.takesHistory(past.slot, lane, past.offset, past.age);
    if (takes) this.dispatch.deliver(message, FROM_HISTORY);
  }

  /** Reads a deliver frame, which wraps a message from a mailbox. */
  private readDelivery(outer: BatchReader): void {
    const { bytes, end } = outer;
    const reader = this.inner;
    const { delivery } = this;
    if (
      !delivery.read(bytes, outer.payloadStart, end) ||
      !batchChecksumHolds(bytes, outer.start, delivery.start - outer.start, 0) ||
      !isMessage(reader, bytes, delivery.start, end)
    ) {
      this.bad('BAD_CONTROL', 'in a delivery from a mailbox');
      return;
    }
    const { start } = reader;
    const topic =
      reader.topicLength === 0
        ? this.announcements.topicOf(delivery.topic)
        : this.announcements.spelledOut(bytes, reader.topicStart, reader.extensionsStart);
    const sender = this.announcements.senderOf(delivery.from);
    if (topic === null || !batchChecksumHolds(bytes, start, end - start, topic.seedOf(sender))) {
      this.bad('CHECKSUM_MISMATCH', `in a delivery from ${sender.text}`);
      return;
    }
    this.counts.messages++;
    this.listener.onJob(reader, topic, sender, delivery);
  }

  private readControl(connection: BrokerConnection, reader: BatchReader): void {
    const { bytes, start, end } = reader;
    if (!batchChecksumHolds(bytes, start, end - start, 0)) {
      this.bad('CHECKSUM_MISMATCH', `in a frame of type ${reader.type}`);
      return;
    }
    try {
      if (reader.type === FrameType.topic) this.readTopic(reader);
      else if (reader.type === FrameType.place) {
        if (!this.offsets.note(reader.lane, bytes, reader.payloadStart, end))
          throw new FlowbusError('BAD_CONTROL', 'The broker sent a malformed place frame.');
      } else if (reader.type === FrameType.sender) {
        this.announcements.addSender(reader.sender, readUtf8(bytes, reader.payloadStart, end));
      } else this.listener.onControl(reader, connection);
    } catch (cause) {
      if (!(cause instanceof FlowbusError)) throw cause;
      if (cause.code === 'LIMIT_REACHED') this.listener.onBroken(cause);
      else this.badFrame(cause);
    }
  }

  private readTopic(reader: BatchReader): void {
    const { bytes, topicId } = reader;
    const text = readUtf8(bytes, reader.topicStart, reader.extensionsStart);
    if (topicId === 0 || text === '') {
      throw new FlowbusError('BAD_CONTROL', 'A topic announcement lacks its id or its topic.');
    }
    const before = this.announcements.topic(topicId)?.text ?? null;
    if (before === text) return;
    this.listener.onTopic(topicId, text, before);
    this.announcements.addTopic(topicId, text);
  }

  private bad(code: ErrorCode, what: string): void {
    if (code === 'CHECKSUM_MISMATCH') this.counts.checksumMismatches++;
    this.badFrame(new FlowbusError(code, `${new FlowbusError(code).message} (${what})`));
  }

  private badFrame(error: FlowbusError): void {
    this.counts.badFrames++;
    this.events.error(error);
  }
}

/** Whether `bytes[start, end)` is exactly one message. If so, `reader` is left on it. */
function isMessage(reader: BatchReader, bytes: Uint8Array, start: number, end: number): boolean {
  reader.open(bytes, start, end, ANY_SIZE);
  return reader.next() === Found.frame && reader.type === FrameType.publish && reader.end === end;
}

const FROM_BROKER = 'The broker sent data that is not a batch of frames.';
