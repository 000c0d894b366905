/** Outgoing batches: the memory that frames are written into, and that a transport sends. */
import { Extension, findExtension } from '../wire/extensions.js';
import {
  ANSWERED_FLAGS,
  DEFAULT_MAX_PAYLOAD,
  Flag,
  OFFSET_FLAGS,
  OFFSET_TIMESTAMP,
  OFFSET_TOTAL,
  readU32,
  readU64,
  viewOf,
  writeU32,
} from '../wire/frame.js';
import { GRAIN } from '../wire/transit.js';

/** Spare batches kept for all agents of the process together: 2 MiB at the most. */
const MAX_SPARE = 32;

const spare: OutgoingBatch[] = [];

export class OutgoingBatch {
  readonly bytes: Uint8Array;
  readonly view: DataView;
  /** Frames fill `bytes[0, used)`; those before `sent` have been given to the transport. */
  used: number;
  sent: number;
  /** There are assured messages among them. */
  isAssured: boolean;
  /** There are messages with a time to live among them. */
  expires: boolean;
  /** The outbox knows the topics of the frames in `bytes[0, noted)`. */
  noted: number;
  /** To be called once nobody reads the bytes any more. */
  readonly recycle: () => void;

  constructor(capacity: number) {
    this.bytes = new Uint8Array(capacity);
    this.view = viewOf(this.bytes);
    this.used = 0;
    this.sent = 0;
    this.isAssured = false;
    this.expires = false;
    this.noted = 0;
    this.recycle = () => {
      if (spare.length < MAX_SPARE && this.bytes.length === DEFAULT_MAX_PAYLOAD) spare.push(this);
    };
  }

  /**
   * The end of the last whole frame that lies within `room` bytes from `sent` on; `sent` when there is none.
   */
  fitting(room: number): number {
    if (this.used - this.sent <= room) return this.used;
    let end = this.sent;
    for (;;) {
      const next = end + readU32(this.bytes, end + OFFSET_TOTAL);
      if (next - this.sent > room) return end;
      end = next;
    }
  }

  /** Counts the messages from `sent` to `end` to which nobody awaits an answer. */
  countPlain(end: number = this.used): number {
    const { bytes } = this;
    let count = 0;
    for (let at = this.sent; at < end; at += readU32(bytes, at + OFFSET_TOTAL))
      if ((bytes[at + OFFSET_FLAGS] & ANSWERED_FLAGS) === 0) count++;
    return count;
  }

  /** Drops the expired frames from `sent` to `end`, and closes the holes. Returns where the others end. `now`: microseconds, as in timestamps. */
  expire(end: number, now: number): number {
    const { bytes } = this;
    let to = this.sent;
    for (let at = to; at < end; ) {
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
 * An empty batch of `capacity` bytes. The usual size comes out of the spare ones where possible: fresh memory
 * must be cleared, which costs as much as a dozen messages.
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

/** Takes the time that the unsealed frame `b[start, end)` has waited off its time to live. False: nothing is left. */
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
