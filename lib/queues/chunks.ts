/**
 * Chunks: the pieces of memory that frames wait in on their way to a socket. A chunk is handed to the socket as it is,
 * so it is filled once and comes back to the pool when the write is done.
 */
import type { TopicFilter } from './topic-filter.js';

/** Left free at the front of every chunk: the longest header that a server puts before a WebSocket message. */
export const HEADROOM = 10;

/** One piece of a lane: whole frames, back to back, in `bytes[start, end)`. */
export class Chunk {
  readonly bytes: Buffer;
  start: number;
  end: number;
  /** Messages inside, live and past ones; what mailboxes deliver, announcements and other control frames are not counted. */
  frames: number;
  /**
   * Arrival times of expiring frames, as pairs (offset, milliseconds): a frame came at the time of the last mark at
   * or before its offset. Empty unless a frame that expires is inside. At most one pair a millisecond.
   */
  marks: number[] | null;
  /** Null until `advance` searches it. */
  filter: TopicFilter | null;
  readonly sizeClass: number;
  /** When it was taken out of the pool: no frame inside is older (monotonic ms, low 32 bits). */
  since: number;
  next: Chunk | null;

  constructor(bytes: Buffer, sizeClass: number) {
    this.bytes = bytes;
    this.start = HEADROOM;
    this.end = HEADROOM;
    this.frames = 0;
    this.marks = null;
    this.filter = null;
    this.sizeClass = sizeClass;
    this.since = 0;
    this.next = null;
  }

  get size(): number {
    return this.end - this.start;
  }

  get room(): number {
    return this.bytes.length - this.end;
  }
}

/** Idle connections hold no chunk, quiet ones a small one: 10,000 of them hit by one broadcast take 20 MB, not 640. */
const SMALL = 2 * 1024;
const MEDIUM = 16 * 1024;
/** Free chunks that `surplus` leaves for reuse, per size class: 2 MiB + 4 MiB + 16 MiB at the most. */
const KEPT = [1024, 256, 256];

export class ChunkPool {
  readonly #sizes: number[];
  readonly #free: Chunk[][];
  /** Per size class, the free chunks that nobody has needed since the last `surplus`. */
  readonly #idle: number[];
  /** The time (monotonic ms, low 32 bits); the owner keeps it. */
  now: number;
  /** Bytes of memory that backlogs take. A chunk in a lane counts whole, however little of it is filled. */
  held: number;

  /** `largest`: bytes of the largest chunk; nothing longer can be stored in one piece. */
  constructor(largest: number) {
    this.#sizes = [Math.min(SMALL, largest), Math.min(MEDIUM, largest), largest];
    this.#free = [[], [], []];
    this.#idle = [0, 0, 0];
    this.now = 0;
    this.held = 0;
  }

  get largest(): number {
    return this.#sizes[2];
  }

  /** A chunk with room for `atLeast` bytes, of size class `wanted` (0 to 2) or above. */
  take(atLeast: number, wanted: number): Chunk {
    let sizeClass = wanted;
    while (sizeClass < 2 && this.#sizes[sizeClass] < atLeast) sizeClass++;
    if (atLeast > this.#sizes[sizeClass]) throw new RangeError(`${atLeast} bytes do not fit a chunk`);
    const chunk =
      this.#free[sizeClass].pop() ??
      new Chunk(Buffer.allocUnsafeSlow(HEADROOM + this.#sizes[sizeClass]), sizeClass);
    this.#idle[sizeClass] = Math.min(this.#idle[sizeClass], this.#free[sizeClass].length);
    chunk.since = this.now;
    return chunk;
  }

  /** Nobody may look at the chunk's bytes any more. */
  give(chunk: Chunk): void {
    chunk.start = HEADROOM;
    chunk.end = HEADROOM;
    chunk.frames = 0;
    chunk.marks = null;
    chunk.filter = null;
    chunk.next = null;
    this.#free[chunk.sizeClass].push(chunk);
  }

  /** Now and then: gives up the free chunks that nobody has needed since the last time. The pool may be used meanwhile. */
  *surplus(): Generator<Chunk> {
    for (const [sizeClass, free] of this.#free.entries()) {
      while (this.#idle[sizeClass] > KEPT[sizeClass]) {
        this.#idle[sizeClass]--;
        yield free.pop()!;
      }
      this.#idle[sizeClass] = free.length;
    }
  }
}
