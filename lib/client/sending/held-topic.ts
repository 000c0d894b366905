/**
 * A topic that the broker holds, because a slow subscriber is behind on it. Its messages wait here, in order
 * and apart from all others.
 */
import { Extension, findExtension } from '../../wire/extensions.js';
import { passesHolds } from '../../wire/flow.js';
import {
  Flag,
  HEADER_SIZE,
  LANE_CRITICAL,
  OFFSET_FLAGS,
  OFFSET_LANE,
  OFFSET_SEQUENCE,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  readU32,
} from '../../wire/frame.js';
import { equals } from '../../wire/text.js';
import type { OutgoingTopic } from './outgoing-topics.js';
import { OutgoingBatch } from './send-queue.js';
import { Wait } from './wait.js';

/**
 * The size of a topic's first batch (bytes). Each further batch doubles, up to `maxPayload`, so small topics
 * use little memory.
 */
const FIRST_BATCH = 1024;

/** Whether the frame `b[start, end)` passes a hold. */
function framePasses(b: Uint8Array, start: number, end: number): boolean {
  return passesHolds(b[start + OFFSET_LANE] & 7, findExtension(b, start, end, Extension.correlation) >= 0);
}

export class HeldTopic extends Wait {
  readonly topic: OutgoingTopic;
  /** Bytes that wait. */
  size = 0;
  /** Of `size`, the bytes published before the hold began. */
  moved = 0;
  batches: OutgoingBatch[] = [];
  /**
   * How many of the topic's messages were seen in the send queue. The first `followed` of them end with a
   * critical last value, and stay queued.
   */
  private seen = 0;
  private followed = 0;
  /** The lanes whose sequence numbers were rewound since `putAside`. */
  private rewound: boolean[] = [];

  constructor(topic: OutgoingTopic) {
    super();
    this.topic = topic;
  }

  /** Returns a batch with room for `size` bytes from `used` on. The caller adds them to `this.size`. */
  batchFor(size: number, maxPayload: number): OutgoingBatch {
    const last = this.batches.at(-1);
    if (last !== undefined && last.used + size <= last.bytes.length) return last;
    const capacity = last === undefined ? FIRST_BATCH : Math.min(2 * last.bytes.length, maxPayload);
    const batch = new OutgoingBatch(Math.max(capacity, size));
    this.batches.push(batch);
    return batch;
  }

  /** Whether the frame at `b[start…]` has this topic. */
  isOn(b: Uint8Array, start: number): boolean {
    const { id, bytes } = this.topic;
    const frameId = readU32(b, start + OFFSET_TOPIC_ID);
    const text = start + HEADER_SIZE;
    return frameId === 0
      ? equals(bytes, b, text, text + b[start + OFFSET_TOPIC_LENGTH])
      : frameId === id >>> 0;
  }

  /** Counts a queued frame of this topic. Call it for each frame, in queue order. */
  countFollowed(b: Uint8Array, start: number): void {
    this.seen++;
    const isValue = (b[start + OFFSET_FLAGS] & Flag.retain) !== 0;
    if (isValue && (b[start + OFFSET_LANE] & 7) === LANE_CRITICAL) this.followed = this.seen;
  }

  /**
   * Moves the frame `b[start, end)` from the send queue into the hold. Returns false if it passes the hold.
   * The sequence numbers of moved messages are reused, so that subscribers see no holes.
   */
  takeOut(b: Uint8Array, view: DataView, start: number, end: number, maxPayload: number): boolean {
    const lane = b[start + OFFSET_LANE] & 7;
    const passes = this.followed > 0 || framePasses(b, start, end);
    if (this.followed > 0) this.followed--;
    if (passes && this.rewound[lane]) {
      view.setUint32(start + OFFSET_SEQUENCE, this.topic.next(lane), true);
    } else if (!passes && !this.rewound[lane] && (b[start + OFFSET_FLAGS] & Flag.repeated) === 0) {
      this.topic.rewind(lane, readU32(b, start + OFFSET_SEQUENCE));
      this.rewound[lane] = true;
    }
    if (!passes) this.add(b, start, end, maxPayload);
    return !passes;
  }

  /**
   * Copies the frame `b[start, end)` and spells out its topic. The id may mean another topic by the time it
   * is sent.
   */
  private add(b: Uint8Array, start: number, end: number, maxPayload: number): void {
    const text = this.topic.bytes;
    const rest = start + HEADER_SIZE + b[start + OFFSET_TOPIC_LENGTH];
    const size = HEADER_SIZE + text.length + end - rest;
    const batch = this.batchFor(size, maxPayload);
    const { bytes, view, used } = batch;
    bytes.set(b.subarray(start, start + HEADER_SIZE), used);
    bytes.set(text, used + HEADER_SIZE);
    bytes.set(b.subarray(rest, end), used + HEADER_SIZE + text.length);
    view.setUint32(used + OFFSET_TOTAL, size, true);
    view.setUint32(used + OFFSET_TOPIC_ID, 0, true);
    bytes[used + OFFSET_TOPIC_LENGTH] = text.length;
    batch.used += size;
    this.size += size;
    this.moved += size;
  }

  /** Removes up to `most` bytes of messages, oldest first, but at least one message. */
  take(most: number, give: (bytes: Uint8Array, start: number, end: number) => void): void {
    for (let taken = 0; this.size > 0;) {
      const batch = this.batches[0];
      const start = batch.sent;
      const end = start + readU32(batch.bytes, start + OFFSET_TOTAL);
      if (taken > 0 && taken + end - start > most) return;
      give(batch.bytes, start, end);
      batch.sent = end;
      taken += end - start;
      this.size -= end - start;
      this.moved = Math.max(0, this.moved - (end - start));
      if (end === batch.used) this.batches.shift();
    }
  }

  /** Removes all waiting messages, so that older ones can be added first. */
  putAside(): OutgoingBatch[] {
    const later = this.batches;
    this.batches = [];
    this.seen = 0;
    this.followed = 0;
    this.rewound = [];
    return later;
  }

  /** Appends the batches that `putAside` removed. */
  putBack(later: readonly OutgoingBatch[]): void {
    this.batches.push(...later);
  }
}
