/**
 * Iterates over the frames of a batch. The reader is safe on untrusted bytes: it reads only headers, and
 * every offset that it returns lies inside the batch. Reuse one reader for many batches.
 */
import {
  Flag,
  HEADER_SIZE,
  LANE_COUNT,
  LAST_FRAME_TYPE,
  MAGIC,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_SEQUENCE,
  OFFSET_TIMESTAMP,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  OFFSET_VERSION,
  readU32,
  readU64,
  VERSION,
  viewOf,
} from './frame.js';

export const Found = {
  end: 0,
  frame: 1,
  /** This frame is invalid, but the batch continues after it. `error` says why. */
  refused: 2,
  /** The rest of the batch cannot be read. `error` says why. */
  broken: 3,
} as const;
export type Found = (typeof Found)[keyof typeof Found];

export type BatchError =
  | 'TRUNCATED'
  | 'BAD_MAGIC'
  | 'BAD_VERSION'
  | 'BAD_SIZE'
  | 'OVERSIZED'
  | 'BAD_TYPE'
  | 'BAD_FLAGS'
  | 'BAD_EXTENSION'
  | 'BAD_TOPIC';

const HIGHEST_ENCODING = 3;
/** The flag `repeated` is valid only together with `assured`. */
const ASSURED_REPEAT = Flag.repeated | Flag.assured;

/**
 * Splits the `frames` frames at `start` into runs with one topic id. A frame without an id is its own run.
 */
export function* topicRuns(
  bytes: Uint8Array,
  start: number,
  frames: number,
): Generator<{ at: number; frames: number }> {
  let at = start;
  for (let left = frames; left > 0;) {
    const begin = at;
    const topicId = readU32(bytes, at + OFFSET_TOPIC_ID);
    let count = 0;
    do {
      count++;
      at += readU32(bytes, at + OFFSET_TOTAL);
    } while (count < left && topicId !== 0 && readU32(bytes, at + OFFSET_TOPIC_ID) === topicId);
    left -= count;
    yield { at: begin, frames: count };
  }
}

export class BatchReader {
  bytes: Uint8Array = new Uint8Array(0);
  /** The current frame is `bytes[start, end)`. */
  start = 0;
  end = 0;
  type = 0;
  flags = 0;
  lane = 0;
  encoding = 0;
  payloadSize = 0;
  topicId = 0;
  topicLength = 0;
  sender = 0;
  error: BatchError | null = null;
  /** The header word with version, type, flags, lane and encoding. */
  #kinds = 0;
  #view: DataView;
  #limit = 0;
  #largest = 0;

  constructor() {
    this.#view = viewOf(this.bytes);
  }

  /** Starts reading the batch `bytes[start, end)`. `largest` is the size limit of a frame, in bytes. */
  open(bytes: Uint8Array, start: number, end: number, largest: number): void {
    // Rings pass the same memory each time, and a new view costs as much as reading two frames.
    if (bytes !== this.bytes) {
      this.bytes = bytes;
      this.#view = viewOf(bytes);
    }
    this.start = start;
    this.end = start;
    this.error = null;
    this.#limit = end;
    this.#largest = largest;
  }

  next(): Found {
    const view = this.#view;
    const at = this.end;
    const left = this.#limit - at;
    if (left === 0) return Found.end;
    if (left < HEADER_SIZE) return this.#broken('TRUNCATED');
    if (view.getUint32(at, true) !== MAGIC) return this.#broken('BAD_MAGIC');
    const kinds = view.getUint32(at + OFFSET_VERSION, true);
    if ((kinds & 0xff) !== VERSION) return this.#broken('BAD_VERSION');
    const total = view.getUint32(at + OFFSET_TOTAL, true);
    const payloadSize = view.getUint32(at + OFFSET_PAYLOAD_SIZE, true);
    const origin = view.getUint32(at + OFFSET_TOPIC_LENGTH, true);
    const topicLength = origin & 0xff;
    // Both sizes are below 2^32, so their sum is exact in a double and cannot wrap.
    const known = HEADER_SIZE + topicLength + payloadSize;
    if (total < known) return this.#broken('BAD_SIZE');
    if (total > this.#largest) return this.#broken('OVERSIZED');
    if (total > left) return this.#broken('TRUNCATED');

    const type = (kinds >>> 8) & 0xff;
    const flags = (kinds >>> 16) & 0xff;
    const lane = (kinds >>> 24) & 7;
    const encoding = kinds >>> 27;
    this.start = at;
    this.end = at + total;
    this.#kinds = kinds | 0;
    this.type = type;
    this.flags = flags;
    this.lane = lane;
    this.encoding = encoding;
    this.payloadSize = payloadSize;
    this.topicLength = topicLength;
    this.topicId = view.getUint32(at + OFFSET_TOPIC_ID, true);
    this.sender = origin >>> 8;
    if ((flags & Flag.extensions) === 0) {
      if (total !== known) return this.#broken('BAD_SIZE');
    } else if (total === known) return this.#refused('BAD_EXTENSION');
    if (type === 0 || type > LAST_FRAME_TYPE) return this.#refused('BAD_TYPE');
    if ((flags & ASSURED_REPEAT) === Flag.repeated || lane >= LANE_COUNT || encoding > HIGHEST_ENCODING)
      return this.#refused('BAD_FLAGS');
    return Found.frame;
  }

  /**
   * Moves on from a valid frame if the next one is alike: it has the same topic id, sender, type, flags, lane and
   * encoding, and no extensions. Otherwise the reader stays. This takes half the time of `next`.
   */
  nextAlike(): boolean {
    const view = this.#view;
    const at = this.end;
    const left = this.#limit - at;
    if (left < HEADER_SIZE || this.topicLength !== 0 || (this.flags & Flag.extensions) !== 0) return false;
    const total = view.getInt32(at + OFFSET_TOTAL, true);
    const isAlike =
      view.getInt32(at, true) === MAGIC &&
      view.getInt32(at + OFFSET_VERSION, true) === this.#kinds &&
      view.getInt32(at + OFFSET_TOPIC_ID, true) === (this.topicId | 0) &&
      view.getInt32(at + OFFSET_TOPIC_LENGTH, true) === this.sender << 8;
    if (!isAlike || total < HEADER_SIZE || total > left || total > this.#largest) return false;
    if (view.getInt32(at + OFFSET_PAYLOAD_SIZE, true) !== total - HEADER_SIZE) return false;
    this.start = at;
    this.end = at + total;
    this.payloadSize = total - HEADER_SIZE;
    return true;
  }

  /** Fields that few readers need are read on demand. */
  get sequence(): number {
    return readU32(this.bytes, this.start + OFFSET_SEQUENCE);
  }

  get timestamp(): number {
    return readU64(this.bytes, this.start + OFFSET_TIMESTAMP);
  }

  get topicStart(): number {
    return this.start + HEADER_SIZE;
  }

  get extensionsStart(): number {
    return this.start + HEADER_SIZE + this.topicLength;
  }

  get payloadStart(): number {
    return this.end - this.payloadSize;
  }

  #refused(error: BatchError): Found {
    this.error = error;
    return Found.refused;
  }

  #broken(error: BatchError): Found {
    this.error = error;
    this.start = this.end;
    this.end = this.#limit;
    return Found.broken;
  }
}
