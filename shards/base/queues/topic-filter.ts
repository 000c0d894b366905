/**
 * A Bloom filter of a chunk's topics. The first search of a lane builds it, and later ones skip most chunks.
 */
import {
  FrameType,
  HEADER_SIZE,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU32,
} from '../../../lib/wire/frame.js';
import { PAST_HEADER } from '../../../lib/wire/past.js';

/** Where a past frame has the sizes of its sender and its topic. */
const PAST_SENDER_SIZE = HEADER_SIZE + 6;
const PAST_TOPIC_SIZE = HEADER_SIZE + 7;

/** All deliver frames share this key. */
export const JOB_KEY = -1;

/** The key of a topic that is spelled out (FNV-1a). The key of a topic id is the id. */
export function topicKey(bytes: Uint8Array, start: number = 0, end: number = bytes.length): number {
  let hash = 0x811c_9dc5 | 0;
  for (let i = start; i < end; i++) hash = Math.imul(hash ^ bytes[i], 0x0100_0193);
  return hash;
}

/** The key of the topic of the publish or past frame at `at`, or JOB_KEY. */
export function keyAt(bytes: Uint8Array, at: number): number {
  if (bytes[at + OFFSET_TYPE] === FrameType.deliver) return JOB_KEY;
  if (bytes[at + OFFSET_TYPE] === FrameType.past) {
    const start = at + HEADER_SIZE + PAST_HEADER + bytes[at + PAST_SENDER_SIZE];
    return topicKey(bytes, start, start + bytes[at + PAST_TOPIC_SIZE]);
  }
  const length = bytes[at + OFFSET_TOPIC_LENGTH];
  return length === 0
    ? readU32(bytes, at + OFFSET_TOPIC_ID)
    : topicKey(bytes, at + HEADER_SIZE, at + HEADER_SIZE + length);
}

export class TopicFilter {
  /** The frames before this offset are in the filter. */
  end: number = 0;
  /** The last of these frames is a place frame. It belongs to the first message of the next chunk. */
  endsInPlace: boolean = false;
  /** The sieve that has taken all that it seeks from these frames, see advance.ts. */
  siftedBy: object | null = null;
  readonly #words: Int32Array;

  /** `size`: bytes of the chunk. The filter takes a sixteenth of that. */
  constructor(size: number) {
    this.#words = new Int32Array((size >> 6) | 1);
  }

  /** Adds the frames of `bytes[start, end)` that are new. */
  update(bytes: Uint8Array, start: number, end: number): void {
    const words = this.#words;
    for (let at = Math.max(start, this.end); at < end; at += readU32(bytes, at + OFFSET_TOTAL)) {
      const key = keyAt(bytes, at);
      words[(key >>> 0) % words.length] |= bitsOf(key);
      this.endsInPlace = bytes[at + OFFSET_TYPE] === FrameType.place;
    }
    if (end > this.end) this.siftedBy = null;
    this.end = end;
  }

  mayHave(key: number): boolean {
    const bits = bitsOf(key);
    return (this.#words[(key >>> 0) % this.#words.length] & bits) === bits;
  }
}

/** Four bits of one word. */
function bitsOf(key: number): number {
  const hash = Math.imul(key, 0x9e37_79b1);
  return (1 << (hash >>> 27)) | (1 << (hash >>> 22)) | (1 << (hash >>> 17)) | (1 << (hash >>> 12));
}
