/**
 * A copy of the last value of one topic.
 *
 * The higher version is the later value, on every node of a cluster. A version is the time on the publisher's
 * node (µs since the Unix epoch), but always above the version that it replaces. This is a hybrid logical
 * clock (Kulkarni et al., 2014), so wall clocks decide only between concurrent values.
 */
import { decodeTopic } from '../../../lib/topics/topic.js';
import { Extension, endOfExtension, findExtension, readTimeToLive } from '../../../lib/wire/extensions.js';
import {
  FIRST_BULK_LANE,
  Flag,
  OFFSET_FLAGS,
  OFFSET_LANE,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_TOPIC_ID,
  OFFSET_TOTAL,
  readU32,
  viewOf,
} from '../../../lib/wire/frame.js';
import { PastKind, writePast } from '../../../lib/wire/past.js';
import { equals, utf8Size, writeUtf8 } from '../../../lib/wire/text.js';

/**
 * A cleared or expired value is remembered this long after its publish (ms), so no older value revives. A
 * clearing also stays while a node is cut off, and this long afterwards.
 */
export const REMEMBERED = 60_000;

export class RetainedValue {
  /** The engine that stored it. */
  readonly slot: number;
  /** When it was published (monotonic ms). */
  readonly time: number;
  /** Sender · topic · frame. */
  readonly bytes: Uint8Array;
  readonly senderEnd: number;
  readonly topicEnd: number;
  readonly topic: string;
  version = 0;
  /** The offset of its message in the history (see `packOffset`), or 0 if it has none. */
  offset = 0;
  /** The value came from another node after the fact, so local subscribers did not get its message. */
  isLate = false;
  /** Its number among the values of this node. */
  serial = 0;
  /** Its first cell in the store, or -1 if it has none. */
  cell = -1;

  constructor(slot: number, time: number, bytes: Uint8Array, senderEnd: number, topicEnd: number) {
    this.slot = slot;
    this.time = time;
    this.bytes = bytes;
    this.senderEnd = senderEnd;
    this.topicEnd = topicEnd;
    this.topic = decodeTopic(bytes, senderEnd, topicEnd) ?? '';
  }

  static of(slot: number, time: number, sender: Uint8Array, topic: string, frame: Uint8Array): RetainedValue {
    const topicEnd = sender.length + utf8Size(topic);
    const bytes = newBytes(topicEnd + frame.length);
    bytes.set(sender);
    writeUtf8(bytes, sender.length, topic);
    bytes.set(frame, topicEnd);
    return new RetainedValue(slot, time, bytes, sender.length, topicEnd);
  }

  get sender(): Uint8Array {
    return this.bytes.subarray(0, this.senderEnd);
  }

  /** The topic was cleared. */
  get isEmpty(): boolean {
    return readU32(this.bytes, this.topicEnd + OFFSET_PAYLOAD_SIZE) === 0;
  }

  /** When the store may remove it (monotonic ms). */
  get forgetAt(): number {
    return this.time + Math.max(REMEMBERED, this.isEmpty ? 0 : this.#timeToLive);
  }

  get #timeToLive(): number {
    const expires = (this.bytes[this.topicEnd + OFFSET_FLAGS] & Flag.expires) !== 0;
    return expires ? readTimeToLive(this.bytes, this.topicEnd) : Number.POSITIVE_INFINITY;
  }

  /** Its message takes the urgent path of a link. */
  get isUrgent(): boolean {
    return (this.bytes[this.topicEnd + OFFSET_LANE] & 7) < FIRST_BULK_LANE;
  }

  hasExpired(now: number): boolean {
    return now - this.time >= this.#timeToLive;
  }

  /** Negative if the value with this version and sender is later than this one, and 0 if it is this one. */
  compare(version: number, sender: Uint8Array): number {
    return this.version - version || Buffer.compare(this.sender, sender);
  }

  /** Whether it is a later value of its topic than the other one. */
  isAfter(other: RetainedValue): boolean {
    return (this.compare(other.version, other.sender) || this.slot - other.slot) > 0;
  }

  /** Whether the value was made from the publish frame at `src[start…]` of this sender. */
  isOf(sender: Uint8Array, src: Uint8Array, start: number): boolean {
    // No hop changes the header from the sizes to the checksum.
    for (let at = OFFSET_TOTAL; at < OFFSET_TOPIC_ID; at++)
      if (src[start + at] !== this.bytes[this.topicEnd + at]) return false;
    return equals(sender, this.bytes, 0, this.senderEnd);
  }

  /** Whether it is the assured message with this id. */
  hasId(id: Uint8Array): boolean {
    const { bytes, topicEnd } = this;
    const at = findExtension(bytes, topicEnd, bytes.length, Extension.messageId);
    return at >= 0 && equals(id, bytes, at, endOfExtension(bytes, at));
  }

  /** Writes the value as a `past` frame at the start of `out`, and returns the size. */
  toPast(
    out: Uint8Array,
    stream: number,
    offset: number,
    now: number,
    kind: PastKind = PastKind.retained,
  ): number {
    const { bytes, senderEnd, topicEnd, slot, time } = this;
    return writePast(out, viewOf(out), {
      stream,
      kind,
      slot,
      offset: offset,
      age: Math.max(0, now - time),
      src: bytes,
      senderEnd,
      topicEnd,
      start: topicEnd,
      end: bytes.length,
    });
  }
}

/** Memory for a value. Node cuts small buffers out of a pool, which is faster than a new array. */
export function newBytes(size: number): Uint8Array {
  return Buffer.allocUnsafe(size);
}
