/** Reused memory for the unacknowledged batches of a link. A new buffer for each batch keeps the collector busy. */
import { MAX_NODE_BATCH } from '../../lib/mesh.js';

const SLAB_BYTES = 4 * MAX_NODE_BATCH;
/** All links of the process share the unused slabs. This many hold the window of one link. */
const MAX_SPARE = 8;
const spare: Buffer[] = [];

interface Slab {
  readonly bytes: Buffer;
  filled: number;
  lastBatch: number;
}

export class Slabs {
  /** Oldest first. */
  readonly #used: Slab[] = [];

  /** Returns memory for the batch with this number, which must be the highest so far. */
  allocate(batch: number, size: number): Buffer {
    let slab = this.#used.at(-1);
    if (slab === undefined || slab.filled + size > SLAB_BYTES) {
      slab = { bytes: spare.pop() ?? Buffer.allocUnsafeSlow(SLAB_BYTES), filled: 0, lastBatch: batch };
      this.#used.push(slab);
    }
    slab.lastBatch = batch;
    slab.filled += size;
    return slab.bytes.subarray(slab.filled - size, slab.filled);
  }

  /** Gives up the batches up to this number. The newest slab stays, or each quiet link would often need a new one. */
  release(batch: number): void {
    while (this.#used.length > 1 && this.#used[0].lastBatch <= batch) {
      const { bytes } = this.#used.shift()!;
      if (spare.length < MAX_SPARE) spare.push(bytes);
    }
  }
}
