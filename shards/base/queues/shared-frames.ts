/**
 * One copy of a stream of runs, for the lanes of many subscribers. Consecutive runs lie in the same chunk, so a
 * lane that gets them all only lengthens its view. With a copy in each lane, a burst to 1,500 subscribers takes 100 MB.
 */
import { LANE_COUNT } from '../../../lib/wire/frame.js';
import type { Chunk, ChunkPool, SharedStream } from './chunks.js';

export class SharedFrames {
  /** A view of the current run, from `add` until `release`. */
  current: Chunk | null = null;
  readonly #pool: ChunkPool;
  /** By priority. With one stream for all, a few waiting critical messages would keep all others in memory. */
  readonly #streams: SharedStream[];

  constructor(pool: ChunkPool) {
    this.#pool = pool;
    this.#streams = Array.from({ length: LANE_COUNT }, () => ({ chunk: null }));
  }

  /** Copies the run `src[start, end)`, and returns `current`. */
  add(lane: number, src: Uint8Array, start: number, end: number, frames: number): Chunk {
    const chunk = this.#chunkFor(lane, end - start);
    this.current = this.#pool.viewOf(chunk, chunk.end);
    this.current.extend(end - start, frames, false, 0);
    chunk.append(src, start, end, frames, false, 0);
    return this.current;
  }

  /** Call it when all lanes have the current run. */
  release(): void {
    if (this.current !== null) this.#pool.give(this.current);
    this.current = null;
  }

  #chunkFor(lane: number, size: number): Chunk {
    const stream = this.#streams[lane];
    if (stream.chunk === null || stream.chunk.room < size) {
      stream.chunk = this.#pool.takeAfter(stream.chunk, size);
      stream.chunk.stream = stream;
    }
    return stream.chunk;
  }
}
