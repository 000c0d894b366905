/**
 * Chunks are the buffers in which frames wait for a socket. A chunk is filled once and passed to the socket
 * without a copy. It returns to the pool when the write is done.
 *
 * Many lanes can share one chunk, each through a view. A view has its own range of the shared bytes. It has
 * no headroom, so it is copied when it leaves its lane.
 */
import type { TopicFilter } from './topic-filter.js';

/**
 * Left free at the front of every chunk: the longest header that a server puts before a WebSocket message.
 */
export const HEADROOM = 10;

/** The memory of a view without the bytes that it shares. */
const VIEW_MEMORY = 128;
const NO_BYTES = Buffer.alloc(0);

/** A sequence of shared chunks, see `SharedFrames`. */
export interface SharedStream {
  /** The chunk that is being filled. Null once its last view is gone. */
  chunk: Chunk | null;
}

/** One piece of a lane: whole frames, back to back, in `bytes[start, end)`. */
export class Chunk {
  bytes: Buffer;
  start: number = HEADROOM;
  end: number = HEADROOM;
  /**
   * Live and history messages in the chunk. Mailbox deliveries, announcements and control frames do not
   * count.
   */
  frames = 0;
  /**
   * Arrival times of expiring frames, as pairs (offset, milliseconds), at most one pair a millisecond. A
   * frame's time is that of the last mark at or before its offset. Null unless the chunk holds an expiring
   * frame.
   */
  marks: number[] | null = null;
  /** Null until `advance` searches it. */
  filter: TopicFilter | null = null;
  readonly sizeClass: number;
  /** When the chunk left the pool (monotonic ms, low 32 bits). No frame in it is older. */
  since = 0;
  /** The messages that its timed frames stand for, or 0, and when the first such frame began its way (ms). */
  weight = 0;
  origin = 0;
  next: Chunk | null = null;
  /** The shared chunk, if this is a view. Nothing may change its frames. */
  shared: Chunk | null = null;
  /** The number of views of this chunk. */
  views = 0;
  /** The stream that has filled it, if it is shared. */
  stream: SharedStream | null = null;

  constructor(bytes: Buffer, sizeClass: number) {
    this.bytes = bytes;
    this.sizeClass = sizeClass;
  }

  /** Notes that the chunk holds a timed frame. */
  time(origin: number, weight: number): void {
    if (this.weight === 0) this.origin = origin;
    this.weight += weight;
  }

  get size(): number {
    return this.end - this.start;
  }

  get room(): number {
    return this.shared === null ? this.bytes.length - this.end : 0;
  }

  /** The bytes that it adds to `ChunkPool.held` while it is in a lane. */
  get memory(): number {
    return this.shared === null ? this.bytes.length : VIEW_MEMORY;
  }

  /** Appends a copy of `src[start, end)`, see `Lane.append`. */
  append(src: Uint8Array, start: number, end: number, frames: number, expires: boolean, stamp: number): void {
    this.bytes.set(end - start === src.length ? src : src.subarray(start, end), this.end);
    this.extend(end - start, frames, expires, stamp);
  }

  /** Includes the next `size` bytes of the buffer, without writing them. */
  extend(size: number, frames: number, expires: boolean, stamp: number): void {
    if (expires) {
      if (this.marks === null) this.marks = [this.end, stamp];
      else if (this.marks[this.marks.length - 1] !== stamp) this.marks.push(this.end, stamp);
    }
    this.end += size;
    this.frames += frames;
  }
}

/** An idle connection holds no chunk and a quiet one a small chunk. So 10,000 quiet connections take 20 MB, not 640. */
const SMALL = 2 * 1024;
const MEDIUM = 16 * 1024;
/** Free chunks that `surplus` leaves for reuse, per size class: 2 MiB + 4 MiB + 16 MiB at the most. */
const KEPT = [1024, 256, 256];
/** Free views beyond this number go to the garbage collector. */
const KEPT_VIEWS = 16_384;

export class ChunkPool {
  readonly #sizes: number[];
  readonly #free: Chunk[][];
  readonly #freeViews: Chunk[] = [];
  /** Per size class, the number of free chunks that went unused since the last `surplus`. */
  readonly #idle: number[];
  /** The current time (monotonic ms, low 32 bits). The pool's owner updates it. */
  now = 0;
  /**
   * Bytes of memory that backlogs take. A chunk in a lane counts whole, however little of it is filled. A
   * shared chunk counts once.
   */
  held = 0;

  /** `largest`: bytes of the largest chunk; nothing longer can be stored in one piece. */
  constructor(largest: number) {
    this.#sizes = [Math.min(SMALL, largest), Math.min(MEDIUM, largest), largest];
    this.#free = [[], [], []];
    this.#idle = [0, 0, 0];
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

  /** The chunk that follows `full`. A queue that fills a chunk is busy, so it gets a larger one. */
  takeAfter(full: Chunk | null, atLeast: number): Chunk {
    return this.take(atLeast, full === null || full.shared !== null ? 0 : Math.min(2, full.sizeClass + 1));
  }

  /** An empty view that begins at `start`. The shared chunk returns to the pool with its last view. */
  viewOf(shared: Chunk, start: number): Chunk {
    const view = this.#freeViews.pop() ?? new Chunk(NO_BYTES, 0);
    if (shared.views++ === 0) this.held += shared.memory;
    view.shared = shared;
    view.bytes = shared.bytes;
    view.start = start;
    view.end = start;
    view.since = this.now;
    return view;
  }

  #release(shared: Chunk): void {
    if (--shared.views > 0) return;
    if (shared.stream?.chunk === shared) shared.stream.chunk = null;
    shared.stream = null;
    this.held -= shared.memory;
    this.give(shared);
  }

  /** Takes a chunk back. The caller must not use its bytes afterwards. */
  give(chunk: Chunk): void {
    chunk.start = HEADROOM;
    chunk.end = HEADROOM;
    chunk.frames = 0;
    chunk.weight = 0;
    chunk.marks = null;
    chunk.filter = null;
    chunk.next = null;
    if (chunk.shared === null) {
      this.#free[chunk.sizeClass].push(chunk);
      return;
    }
    this.#release(chunk.shared);
    chunk.shared = null;
    chunk.bytes = NO_BYTES;
    if (this.#freeViews.length < KEPT_VIEWS) this.#freeViews.push(chunk);
  }

  /**
   * Called periodically. Yields the free chunks that went unused since the last call. The pool may be used
   * meanwhile. Some stay for reuse, unless it `takesAll`.
   */
  *surplus(takesAll = false): Generator<Chunk> {
    for (const [sizeClass, free] of this.#free.entries()) {
      while (this.#idle[sizeClass] > (takesAll ? 0 : KEPT[sizeClass])) {
        this.#idle[sizeClass]--;
        yield free.pop()!;
      }
      this.#idle[sizeClass] = free.length;
    }
  }
}
