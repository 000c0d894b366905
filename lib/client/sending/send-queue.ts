/** A queue of unsent batches, with the sent frames that may need to be sent again. */

import { Fifo } from '../../queues/fifo.js';
import { Extension, endOfExtension, findExtension } from '../../wire/extensions.js';
import {
  ANSWERED_FLAGS,
  copyOf,
  DEFAULT_MAX_PAYLOAD,
  Flag,
  OFFSET_FLAGS,
  OFFSET_TIMESTAMP,
  OFFSET_TOTAL,
  readU32,
  readU64,
  viewOf,
  writeU32,
} from '../../wire/frame.js';
import { GRAIN } from '../../wire/transit.js';

/** Batches that wait to be sent, oldest first. New frames go into `open`. */
export class SendQueue {
  readonly full = new Fifo<OutgoingBatch>();
  open: OutgoingBatch | null = null;
  readonly unanswered: Unanswered;

  constructor(maxBuffered: number, isAwaited: IsAwaited) {
    this.unanswered = new Unanswered(maxBuffered, isAwaited);
  }

  /** Counts the waiting messages that await no answer. */
  countPlain(): number {
    let count = 0;
    for (const batch of this.batches()) count += batch.countPlain();
    return count;
  }

  /** The waiting batches, in order. */
  *batches(): Generator<OutgoingBatch> {
    yield* this.full.values();
    if (this.open !== null) yield this.open;
  }

  /** Removes and returns all waiting batches, in order. */
  takeWaiting(): OutgoingBatch[] {
    const waiting = this.full.takeAll();
    if (this.open !== null) waiting.push(this.open);
    this.open = null;
    return waiting;
  }

  /** Appends the batches. The last one becomes the open batch. */
  put(batches: readonly OutgoingBatch[]): void {
    for (const batch of batches) {
      if (this.open !== null) this.full.push(this.open);
      this.open = batch;
    }
  }
}

/** Spare batches shared by all agents of the process: at most 2 MiB. */
const MAX_SPARE = 32;

const spare: OutgoingBatch[] = [];

/** The memory that frames are written into and that a transport sends. */
export class OutgoingBatch {
  readonly bytes: Uint8Array;
  readonly view: DataView;
  /** Frames fill `bytes[0, used)`. The transport has been given the bytes before `sent`. */
  used = 0;
  sent = 0;
  /** The batch contains assured messages. */
  isAssured = false;
  /** The batch contains messages with a time to live. */
  expires = false;
  /** `SendQueues` knows the topics of the frames in `bytes[0, noted)`. */
  noted = 0;
  /** Call this once nothing reads the bytes any more. */
  readonly recycle: () => void;

  constructor(capacity: number) {
    this.bytes = new Uint8Array(capacity);
    this.view = viewOf(this.bytes);
    this.recycle = () => {
      if (spare.length < MAX_SPARE && this.bytes.length === DEFAULT_MAX_PAYLOAD) spare.push(this);
    };
  }

  /** Counts a frame of `size` bytes that was written at `used`. */
  add(size: number, flags: number): void {
    this.used += size;
    if ((flags & Flag.assured) !== 0) this.isAssured = true;
    if ((flags & Flag.expires) !== 0) this.expires = true;
  }

  /** The end of the last whole frame within `room` bytes after `sent`. Returns `sent` if no frame fits. */
  fitting(room: number): number {
    if (this.used - this.sent <= room) return this.used;
    let end = this.sent;
    for (;;) {
      const next = end + readU32(this.bytes, end + OFFSET_TOTAL);
      if (next - this.sent > room) return end;
      end = next;
    }
  }

  /** The timestamps of the messages that wait. */
  *timestamps(): Generator<number> {
    const { bytes } = this;
    for (let at = this.sent; at < this.used; at += readU32(bytes, at + OFFSET_TOTAL))
      yield readU64(bytes, at + OFFSET_TIMESTAMP);
  }

  /** Counts the messages from `sent` to `end` that await no answer. */
  countPlain(end: number = this.used): number {
    const { bytes } = this;
    let count = 0;
    for (let at = this.sent; at < end; at += readU32(bytes, at + OFFSET_TOTAL))
      if ((bytes[at + OFFSET_FLAGS] & ANSWERED_FLAGS) === 0) count++;
    return count;
  }

  /**
   * Drops the expired frames from `sent` to `end`, and closes the holes. Returns where the others end. `now`:
   * microseconds, as in timestamps.
   */
  expire(end: number, now: number): number {
    const { bytes } = this;
    let to = this.sent;
    for (let at = to; at < end;) {
      const next = at + readU32(bytes, at + OFFSET_TOTAL);
      if (age(bytes, at, next, now)) {
        if (to !== at) bytes.copyWithin(to, at, next);
        to += next - at;
      }
      at = next;
    }
    return to;
  }
}

/**
 * Returns an empty batch of `capacity` bytes, reusing a spare one if possible. Clearing fresh memory costs as
 * much as a dozen messages.
 */
export function takeBatch(capacity: number): OutgoingBatch {
  const batch = capacity === DEFAULT_MAX_PAYLOAD ? spare.pop() : undefined;
  if (batch === undefined) return new OutgoingBatch(capacity);
  batch.used = 0;
  batch.sent = 0;
  batch.isAssured = false;
  batch.expires = false;
  batch.noted = 0;
  return batch;
}

/**
 * Deducts the waiting time from the time to live of the unsealed frame `b[start, end)`. Returns false if it
 * has expired.
 */
function age(b: Uint8Array, start: number, end: number, now: number): boolean {
  const flags = b[start + OFFSET_FLAGS];
  if ((flags & Flag.expires) === 0) return true;
  const waited = Math.floor((now - readU64(b, start + OFFSET_TIMESTAMP)) / 1000);
  if (waited <= GRAIN) return true;
  const ttl = findExtension(b, start, end, Extension.ttl);
  const left = readU32(b, ttl) - waited;
  // An assured message may be sent again, and its delay must stay below its time to live.
  if (left > 0 && (flags & Flag.assured) === 0) writeU32(b, ttl, left);
  return left > 0;
}

/** The frames in `bytes[sent, used)`. */
export interface Frames {
  readonly bytes: Uint8Array;
  sent: number;
  readonly used: number;
}

/** Whether the message with the id `b[start, end)` still awaits its ack. */
export type IsAwaited = (b: Uint8Array, start: number, end: number) => boolean;

/**
 * Copies of sent assured messages that have no ack yet, to send again if the connection breaks. Acks mostly
 * arrive in order, so the copies are dropped from the front. This costs one copy per batch and one lookup per
 * message.
 */
export class Unanswered {
  private readonly limit: number;
  private readonly isAwaited: IsAwaited;
  private readonly kept = new Fifo<Frames>();
  private size = 0;

  /** `limit`: the most bytes to keep. Beyond it, the oldest frames are dropped. */
  constructor(limit: number, isAwaited: IsAwaited) {
    this.limit = limit;
    this.isAwaited = isAwaited;
  }

  /** Keeps the frames `bytes[start, end)`, which include assured messages and are being sent. */
  add(bytes: Uint8Array, start: number, end: number): void {
    this.letGo();
    this.keep({ bytes: copyOf(bytes, start, end), sent: 0, used: end - start });
  }

  /** Removes and returns the unacked messages, or those of them with a `wanted` id. They are marked as repeated. */
  take(isWanted = this.isAwaited): Frames[] {
    const taken: Frames[] = [];
    for (const { bytes, sent, used } of this.takeAll()) {
      for (let at = sent; at < used;) {
        const end = at + readU32(bytes, at + OFFSET_TOTAL);
        if (this.isOpen(bytes, at, isWanted)) {
          bytes[at + OFFSET_FLAGS] |= Flag.repeated;
          taken.push({ bytes, sent: at, used: end });
        } else if (this.isOpen(bytes, at))
          this.keep({ bytes: copyOf(bytes, at, end), sent: 0, used: end - at });
        at = end;
      }
    }
    return taken;
  }

  /** Replaces all frames with the result of `rewrite`. */
  replace(rewrite: (frames: Frames[]) => Frames[]): void {
    for (const frames of rewrite(this.takeAll())) this.keep(frames);
  }

  private keep(frames: Frames): void {
    this.kept.push(frames);
    this.size += frames.used;
    while (this.size > this.limit) this.size -= this.kept.shift()!.used;
  }

  private takeAll(): Frames[] {
    this.size = 0;
    return this.kept.takeAll();
  }

  private letGo(): void {
    for (let first = this.kept.first(); first !== undefined; first = this.kept.first()) {
      const { bytes, used } = first;
      while (first.sent < used) {
        if (this.isOpen(bytes, first.sent)) return;
        first.sent += readU32(bytes, first.sent + OFFSET_TOTAL);
      }
      this.size -= used;
      this.kept.shift();
    }
  }

  private isOpen(b: Uint8Array, at: number, isAwaited = this.isAwaited): boolean {
    if ((b[at + OFFSET_FLAGS] & Flag.assured) === 0) return false;
    const id = findExtension(b, at, at + readU32(b, at + OFFSET_TOTAL), Extension.messageId);
    return id >= 0 && isAwaited(b, id, endOfExtension(b, id));
  }
}
