/** Publishes the frames of a binary connection at its agent's rate. Frames beyond the rate wait in blocks. */
import { Fifo } from '../../../lib/queues/fifo.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { forgetBatch } from '../../../lib/wire/batch-checksum.js';
import { frameChecksum } from '../../../lib/wire/checksum.js';
import { Extension, Extensions, findExtension, readTimeToLive } from '../../../lib/wire/extensions.js';
import {
  ANSWERED_FLAGS,
  Flag,
  OFFSET_CHECKSUM,
  OFFSET_FLAGS,
  OFFSET_SENDER,
  OFFSET_TOTAL,
  readU32,
  writeU24,
  writeU32,
} from '../../../lib/wire/frame.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Rate } from '../../live/routing/rate.js';
import type { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import type { ConnectionContext } from './context.js';
import { isPublishOf } from './publishing.js';
import { MESSAGES_PER_STRIDE, timeLeft, WaitingPublishes } from './waiting-publishes.js';

/** A block has at least this many bytes, so that small messages share an allocation. */
const BLOCK_BYTES = 16 * 1024;

/** Waiting frames fill `bytes[start, end)`. */
interface Block {
  readonly bytes: Buffer;
  start: number;
  end: number;
}

/** All connections share these, because only one of them publishes at a time. */
const READER = new BatchReader();
const EXTENSIONS = new Extensions();
const NOBODY: Pick<Sink, 'refuse'> = {};

export interface FrameDoor extends Pick<Sink, 'refuse'> {
  reportPace(session: Session): void;
}

export class PacedFrames extends WaitingPublishes {
  readonly #door: FrameDoor;
  readonly #blocks = new Fifo<Block>();
  #last: Block | null = null;
  /** For each waiting live frame with a time to live: when that time began to run (monotonic ms). */
  readonly #sentAt = new Fifo<number>();

  constructor(context: ConnectionContext, session: Session, door: FrameDoor) {
    super(context, session, 0);
    this.#door = door;
  }

  /**
   * Like `Publishing.publishRun`: publishes or queues the frame that `reader` stands on, and some that follow
   * it. `inTransit` is the time that the batch has spent in the network (ms).
   */
  take(reader: BatchReader, rate: Rate, inTransit: number): Found {
    const { agent } = this.session;
    const { pacer } = this.context.limiter;
    const { bytes, start } = reader;
    let paidEnd = start;
    let found: Found;
    let frames = 0;
    do {
      if (paidEnd === reader.start && pacer.admit(agent.agentId, rate, reader.end - paidEnd))
        paidEnd = reader.end;
      else this.#keep(reader, inTransit);
      found = reader.next();
    } while (
      ++frames < MESSAGES_PER_STRIDE &&
      isPublishOf(this.session, reader, found) &&
      // The gate must see these frames first. They may have to wait, or have expired in the network.
      (reader.flags & Flag.retain) === 0 &&
      (inTransit === 0 || !expires(reader.flags))
    );
    this.#publish(bytes, start, paidEnd);
    return found;
  }

  #keep({ bytes, start, end, flags }: BatchReader, inTransit: number): void {
    const size = end - start;
    let block = this.#last;
    if (block === null || block.end + size > block.bytes.length) {
      block = { bytes: Buffer.allocUnsafe(Math.max(size, BLOCK_BYTES)), start: 0, end: 0 };
      this.#blocks.push(block);
      this.#last = block;
    }
    // A loop needs no view of the frame, and so no allocation.
    for (let at = start; at < end; at++) block.bytes[block.end++] = bytes[at];
    if (expires(flags)) this.#sentAt.push(this.context.exchange.clock - inTransit);
    const isFirst = this.isEmpty;
    this.added(size);
    if (isFirst) this.#door.reportPace(this.session);
  }

  protected publishOldest(rate: Rate): number {
    const { exchange, publishing } = this.context;
    const block = this.#blocks.first()!;
    const { bytes, start } = block;
    let from = start;
    // The checksum cache may hold an older state of this block.
    forgetBatch();
    for (let frames = 0; frames < MESSAGES_PER_STRIDE && block.start < block.end; frames++) {
      const at = block.start;
      const size = readU32(bytes, at + OFFSET_TOTAL);
      const flags = bytes[at + OFFSET_FLAGS];
      if ((flags & Flag.retain) !== 0) {
        // `mayLeave` may end the session, and the heir takes over only the frames from `block.start` on.
        this.#publish(bytes, from, at);
        forgetBatch();
        from = at;
      }
      const left = expires(flags) ? this.#timeLeft(bytes, at, size) : Number.POSITIVE_INFINITY;
      if (!this.mayLeave(rate, size, left, publishing.valueTopicOf(bytes, at))) break;
      block.start += size;
      if (expires(flags)) this.#sentAt.shift();
      if (left > 0) {
        if (left !== Number.POSITIVE_INFINITY) setTimeToLive(bytes, at, size, left);
        continue;
      }
      this.#publish(bytes, from, at);
      forgetBatch();
      from = block.start;
      dropExpired(exchange, this.session, bytes, at);
    }
    this.#publish(bytes, from, block.start);
    if (block.start === block.end && this.#blocks.shift() === this.#last) this.#last = null;
    return block.start - start;
  }

  #timeLeft(bytes: Buffer, at: number, size: number): number {
    READER.open(bytes, at, at + size, size);
    READER.next();
    return timeLeft(timeToLiveOf(READER), this.context.exchange.clock - this.#sentAt.first()!);
  }

  #publish(bytes: Uint8Array, start: number, end: number): void {
    const sink = this.isLeftover ? NOBODY : this.#door;
    READER.open(bytes, start, end, end - start);
    for (let found = READER.next(); found === Found.frame && !this.session.ended;)
      found = this.context.publishing.publishRun(this.session, READER, sink);
  }

  protected override bequeath(heir: Session): void {
    const { session } = this;
    heir.ids.knownTopics.copy(session.ids.knownTopics);
    for (const { bytes, start, end } of this.#blocks.values())
      for (let at = start; at < end; at += readU32(bytes, at + OFFSET_TOTAL)) {
        writeU24(bytes, at + OFFSET_SENDER, heir.sender.number);
        // After a resume, the client must not report the message as lost.
        if ((bytes[at + OFFSET_FLAGS] & ANSWERED_FLAGS) === 0) session.taken++;
      }
  }

  protected drop(reason: Reason): void {
    for (const { bytes, start, end } of this.#blocks.takeAll())
      for (let at = start; at < end; at += readU32(bytes, at + OFFSET_TOTAL))
        this.context.exchange.traffic.dropped(bytes, at, reason, 1);
  }
}

/** Whether a wait counts against a frame's time to live. That of an assured message begins in its mailbox. */
export function expires(flags: number): boolean {
  return (flags & (Flag.expires | Flag.assured)) === Flag.expires;
}

/** In milliseconds. Infinity if no wait counts against the frame, or if publishing will refuse its extensions. */
export function timeToLiveOf({ bytes, start, flags, extensionsStart, payloadStart }: BatchReader): number {
  const counts = expires(flags) && EXTENSIONS.read(bytes, extensionsStart, payloadStart) === null;
  return counts ? readTimeToLive(bytes, start) : Number.POSITIVE_INFINITY;
}

export function dropExpired(exchange: Exchange, session: Session, bytes: Uint8Array, start: number): void {
  exchange.traffic.dropped(bytes, start, Reason.expired, 1);
  if ((bytes[start + OFFSET_FLAGS] & ANSWERED_FLAGS) === 0) session.taken++;
}

/** A CRC is linear, so the checksum can follow the change without its seed. A wrong checksum stays wrong. */
function setTimeToLive(bytes: Buffer, at: number, size: number, ttl: number): void {
  const before = frameChecksum(bytes, at, size, 0);
  writeU32(bytes, findExtension(bytes, at, at + size, Extension.ttl), ttl);
  const change = before ^ frameChecksum(bytes, at, size, 0);
  writeU32(bytes, at + OFFSET_CHECKSUM, readU32(bytes, at + OFFSET_CHECKSUM) ^ change);
}
