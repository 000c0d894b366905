/** A lane: a first-in first-out queue of whole frames, kept in chunks. Its owner enforces the bound. */
import { Flag, FrameType, OFFSET_FLAGS, OFFSET_TOTAL, OFFSET_TYPE, readU32 } from '../wire/frame.js';
import { type Chunk, ChunkPool } from './chunks.js';

export class Lane {
  head: Chunk | null;
  tail: Chunk | null;
  bytes: number;
  frames: number;
  /** The lane has held an expiring frame since it was last empty. */
  expiring: boolean;
  /** Bytes that it may still send in this round. */
  deficit: number;
  readonly #pool: ChunkPool;

  constructor(pool: ChunkPool) {
    this.head = null;
    this.tail = null;
    this.bytes = 0;
    this.frames = 0;
    this.expiring = false;
    this.deficit = 0;
    this.#pool = pool;
  }

  /**
   * Appends a copy of the frames `src[start, end)`. `frames`: how many of them are messages. `expires`: they
   * have a time to live, and reached this node at `stamp` (monotonic ms).
   */
  append(src: Uint8Array, start: number, end: number, frames: number, expires: boolean, stamp: number): void {
    const size = end - start;
    let chunk = this.tail;
    if (chunk === null || chunk.room < size) {
      // A lane that already fills a chunk is busy: the next one may be larger. A view does not count.
      const sizeClass = chunk === null || chunk.shared !== null ? 0 : Math.min(2, chunk.sizeClass + 1);
      const fresh = this.#pool.take(size, sizeClass);
      this.#pool.held += fresh.memory;
      if (chunk === null) this.head = fresh;
      else chunk.next = fresh;
      this.tail = fresh;
      chunk = fresh;
    }
    if (expires) this.expiring = true;
    chunk.append(src, start, end, frames, expires, stamp);
    this.bytes += size;
    this.frames += frames;
  }

  /** Takes the first chunk out, whole. */
  shiftChunk(): Chunk | null {
    const chunk = this.head;
    if (chunk === null) return null;
    this.head = chunk.next;
    if (this.head === null) {
      this.tail = null;
      this.expiring = false;
    }
    chunk.next = null;
    this.#pool.held -= chunk.memory;
    this.bytes -= chunk.size;
    this.frames -= chunk.frames;
    return chunk;
  }

  /** Appends a view, or a whole chunk that `shiftChunk` returned. */
  put(chunk: Chunk): void {
    if (this.tail === null) this.head = chunk;
    else this.tail.next = chunk;
    this.tail = chunk;
    this.#pool.held += chunk.memory;
    this.bytes += chunk.size;
    this.frames += chunk.frames;
    if (chunk.marks !== null) this.expiring = true;
  }

  /** Returns a chunk from `shiftChunk` to the pool. */
  give(chunk: Chunk): void {
    this.#pool.give(chunk);
  }

  /** The size of the first frame, 0 when the lane is empty. */
  peekSize(): number {
    const chunk = this.head;
    return chunk === null ? 0 : readU32(chunk.bytes, chunk.start + OFFSET_TOTAL);
  }

  /** The arrival time of the first frame if it expires, else 0. */
  peekStamp(): number {
    const chunk = this.head;
    if (chunk === null || chunk.marks === null) return 0;
    if ((chunk.bytes[chunk.start + OFFSET_FLAGS] & Flag.expires) === 0) return 0;
    const marks = chunk.marks;
    while (marks.length >= 4 && marks[2] <= chunk.start) marks.splice(0, 2);
    return marks[1];
  }

  /** Drops the first frame. */
  skip(): void {
    const chunk = this.head;
    if (chunk === null) return;
    const size = readU32(chunk.bytes, chunk.start + OFFSET_TOTAL);
    const isMessage = countsAsMessage(chunk.bytes[chunk.start + OFFSET_TYPE]);
    chunk.start += size;
    this.bytes -= size;
    if (isMessage) {
      chunk.frames--;
      this.frames--;
    }
    if (chunk.start < chunk.end) return;
    this.head = chunk.next;
    if (this.head === null) {
      this.tail = null;
      this.expiring = false;
    }
    this.#pool.held -= chunk.memory;
    this.#pool.give(chunk);
  }

  clear(): void {
    for (let chunk = this.head; chunk !== null; ) {
      const next = chunk.next;
      this.#pool.held -= chunk.memory;
      this.#pool.give(chunk);
      chunk = next;
    }
    this.head = null;
    this.tail = null;
    this.bytes = 0;
    this.frames = 0;
    this.expiring = false;
  }
}

/** A shared placeholder for lanes that were never used, which is most of them. It must stay empty. */
export const UNUSED_LANE = new Lane(new ChunkPool(0));

/** Mailbox deliveries do not count, because a lost one is redelivered. */
function countsAsMessage(type: number): boolean {
  return type === FrameType.publish || type === FrameType.past;
}
