/**
 * The copies of a run that the subscribers of a large route share. The first subscriber that needs a copy makes
 * it.
 */
import type { ChunkPool } from '../../base/queues/chunks.js';
import { SharedFrames } from '../../base/queues/shared-frames.js';

export class RouteCopies {
  readonly plain: SharedFrames;
  /** Each run stands behind a `place` frame, see offsets.ts. */
  readonly withOffsets: SharedFrames;
  /** The run's last frame, for the slow subscribers that keep only the newest message. */
  lastFrame: Uint8Array | null = null;

  constructor(pool: ChunkPool) {
    this.plain = new SharedFrames(pool);
    this.withOffsets = new SharedFrames(pool);
  }

  /** Call it when all subscribers have the run. */
  release(): void {
    this.plain.release();
    this.withOffsets.release();
    this.lastFrame = null;
  }
}
