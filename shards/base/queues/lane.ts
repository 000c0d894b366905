/** A lane: a first-in first-out queue of whole frames, kept in chunks. Its owner enforces the bound. */
import {
  Flag,
  FrameType,
  OFFSET_FLAGS,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU32,
} from '../../../lib/wire/frame.js';
import { type Chunk, ChunkPool } from './chunks.js';

/**
 * A view keeps its whole chunk in memory, even for one small message. So a lane with this many views takes another
 * only if it is likely to fill half of its chunk.
 */
const MANY_VIEWS = 128;

export class Lane {
  head: Chunk | null = null;
  tail: Chunk | null = null;
  bytes = 0;
  frames = 0;
  /** The lane has held an expiring frame since it was last empty. */
  expiring = false;
  /** Bytes that it may still send in this round. */
  deficit = 0;
  #views = 0;
  readonly #pool: ChunkPool;

  constructor(pool: ChunkPool) {
    this.#pool = pool;
  }

  /**
   * Appends a copy of the frames `src[start, end)`. `frames`: how many of them are messages. `expires`: they
   * have a time to live, and reached this node at `stamp` (monotonic ms).
   */
  append(src: Uint8Array, start: number, end: number, frames: number, expires: boolean, stamp: number): void {
    const size = end - start;
    if (this.tail === null || this.tail.room < size) this.put(this.#pool.takeAfter(this.tail, size));
    this.tail!.append(src, start, end, frames, expires, stamp);
    this.#count(size, frames, expires);
  }

  /** Like `append`, for frames in a shared chunk. It copies them only if a view would waste memory. */
  share(shared: Chunk, start: number, end: number, frames: number, expires: boolean, stamp: number): void {
    const { tail } = this;
    const size = end - start;
    if (tail === null || tail.shared !== shared || tail.end !== start) {
      if (!this.#isViewWorthwhile(shared, size)) {
        this.append(shared.bytes, start, end, frames, expires, stamp);
        return;
      }
      this.put(this.#pool.viewOf(shared, start));
    }
    this.tail!.extend(size, frames, expires, stamp);
    this.#count(size, frames, expires);
  }

  #isViewWorthwhile(shared: Chunk, size: number): boolean {
    const { tail } = this;
    // A view would leave the room in the lane's own chunk unused.
    if (tail !== null && tail.room >= size) return false;
    if (this.#views < MANY_VIEWS) return true;
    const expected = tail?.shared?.stream === shared.stream ? Math.max(size, tail.size) : size;
    return 2 * expected >= shared.bytes.length;
  }

  #count(size: number, frames: number, expires: boolean): void {
    if (expires) this.expiring = true;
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
    if (chunk.shared !== null) this.#views--;
    this.#pool.held -= chunk.memory;
    this.bytes -= chunk.size;
    this.frames -= chunk.frames;
    return chunk;
  }

  /** Appends a whole chunk that is in no lane. */
  put(chunk: Chunk): void {
    if (this.tail === null) this.head = chunk;
    else this.tail.next = chunk;
    this.tail = chunk;
    if (chunk.shared !== null) this.#views++;
    this.#pool.held += chunk.memory;
    this.bytes += chunk.size;
    this.frames += chunk.frames;
    if (chunk.marks !== null) this.expiring = true;
  }

  /** Notes that it has a message from the time `since`. No chunk may look younger than a message in or behind it. */
  backdate(since: number): void {
    for (let chunk = this.head; chunk !== null; chunk = chunk.next)
      if (((chunk.since - since) | 0) > 0) chunk.since = since;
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
    if (chunk.size === 0) this.give(this.shiftChunk()!);
  }

  clear(): void {
    while (this.head !== null) this.give(this.shiftChunk()!);
  }
}

/** A shared placeholder for lanes that were never used, which is most of them. It must stay empty. */
export const UNUSED_LANE = new Lane(new ChunkPool(0));

/** Mailbox deliveries do not count, because a lost one is redelivered. */
function countsAsMessage(type: number): boolean {
  return type === FrameType.publish || type === FrameType.past;
}
