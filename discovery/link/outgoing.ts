/**
 * Keeps the batches for another node until they are acknowledged. Batches are numbered from 1:
 *
 *   acknowledged …│ in flight, at most WINDOW  │ unsent      │
 *                 └ first kept                 └ next to go  └ appended here
 *
 * After a broken stream, `rewind` marks every batch that the peer lacks as unsent again, so nothing is lost.
 */
import { MAX_NODE_BATCH, MAX_NODE_UNSENT } from '../../lib/mesh.js';
import { FRAME_HEADER, FrameType, writeFrameHeader } from './frame.js';
import { Slabs } from './slabs.js';

/**
 * Bytes that may be in flight without an acknowledgement. This caps throughput at one window per round trip:
 * 40 MB/s at 100 ms. It also caps the bytes ahead of an urgent message when the peer stops reading.
 */
export const WINDOW = 4 << 20;
/** Batches share a write up to the size of a record of either version, because a write has a high fixed cost. */
const WRITE_BYTES = 65_000;
/** See `isDrained`. */
const TRICKLE = 64 * 1024;
const NONE = Buffer.alloc(0);

export class Outgoing {
  /**
   * Frames, oldest first. They are acknowledged before `#first`, in flight before `#next`, and then unsent.
   */
  #frames: Buffer[] = [];
  #first = 0;
  #next = 0;
  /** The number of the batch at `#first`. */
  #number = 1;
  /** Bytes of batches, without headers. */
  unsent = 0;
  inFlight = 0;
  /** All bytes so far, and their number when `isDrained` began its present wait. */
  #appended = 0;
  #awaited: number | undefined;
  readonly #slabs = new Slabs();

  /** The number of the last batch sent, or 0. */
  get sent(): number {
    return this.#number + (this.#next - this.#first) - 1;
  }

  /** Copies a batch. Throws RangeError when it is too large, or too much is unsent. */
  append(src: Uint8Array, start: number, end: number): void {
    const length = end - start;
    if (length > MAX_NODE_BATCH)
      throw new RangeError(`A batch has ${MAX_NODE_BATCH} bytes at most, not ${length}.`);
    if (this.unsent + length > MAX_NODE_UNSENT)
      throw new RangeError(`At most ${MAX_NODE_UNSENT} bytes may wait on a link: look at \`unsent\` first.`);
    const number = this.#number + (this.#frames.length - this.#first);
    const frame = this.#slabs.allocate(number, FRAME_HEADER + length);
    writeFrameHeader(frame, 0, FrameType.batch, length, number);
    frame.set(src.subarray(start, end), FRAME_HEADER);
    this.#frames.push(frame);
    this.unsent += length;
    this.#appended += length;
  }

  /**
   * Returns the next frames to write, and marks them as in flight. Returns null if nothing is unsent or the
   * window is full. The caller must not modify the bytes.
   */
  take(): Uint8Array | null {
    const begin = this.#next;
    let bytes = 0;
    while (this.#next < this.#frames.length && this.inFlight < WINDOW) {
      const frame = this.#frames[this.#next];
      if (bytes > 0 && bytes + frame.length > WRITE_BYTES) break;
      bytes += frame.length;
      this.#next++;
      this.unsent -= frame.length - FRAME_HEADER;
      this.inFlight += frame.length - FRAME_HEADER;
    }
    const count = this.#next - begin;
    if (count === 0) return null;
    return count === 1 ? this.#frames[begin] : Buffer.concat(this.#frames.slice(begin, this.#next), bytes);
  }

  /** Releases the batches up to `number`. Returns false if that batch has not been sent. */
  acknowledge(number: number): boolean {
    if (number > this.sent) return false;
    while (this.#number <= number) {
      this.inFlight -= this.#frames[this.#first].length - FRAME_HEADER;
      this.#frames[this.#first] = NONE;
      this.#first++;
      this.#number++;
    }
    this.#slabs.release(number);
    // Compact the array only occasionally, because that moves the remaining frames.
    if (this.#first === this.#frames.length || this.#first >= 1024) {
      this.#frames = this.#frames.slice(this.#first);
      this.#next -= this.#first;
      this.#first = 0;
    }
    return true;
  }

  /** Acknowledges up to `number`, and marks the rest as unsent for a new stream. Fails like `acknowledge`. */
  rewind(number: number): boolean {
    if (!this.acknowledge(number)) return false;
    this.unsent += this.inFlight;
    this.inFlight = 0;
    this.#next = this.#first;
    return true;
  }

  /**
   * A closing node polls this. It goes on refusing its peer's calls, so some batch may always be in flight. The link is
   * drained once the earlier batches are acknowledged, and only a trickle has followed them.
   */
  isDrained(): boolean {
    this.#awaited ??= this.#appended;
    if (this.#appended - this.#awaited > TRICKLE) this.#awaited = this.#appended;
    return this.unsent === 0 && this.#appended - this.inFlight >= this.#awaited;
  }

  /** The batches that were not acknowledged, oldest first. */
  kept(): Uint8Array[] {
    return this.#frames.slice(this.#first).map((frame) => frame.subarray(FRAME_HEADER));
  }
}
