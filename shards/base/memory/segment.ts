/** The primary creates a segment, and every engine attaches to it. See layout.ts for its contents. */
import { closeSync, ftruncateSync, readSync, writeSync } from 'node:fs';
import { asleepOffset, metricsOffset, SEGMENT_VERSION, type SegmentSizes, segmentBytes } from './layout.js';
import { mapFile, openUnnamedFile } from './unnamed.js';

/** The words of the header that follow the version. */
const SIZES = [
  'engines',
  'metricsBytes',
  'urgentBytes',
  'bulkBytes',
  'historyBytes',
  'retainedBytes',
] as const;

/** Returns the descriptor of a segment full of zeros. It takes no memory yet, see pages.ts. */
export function createSegment(sizes: SegmentSizes): number {
  const fd = openUnnamedFile('segment');
  try {
    writeSync(fd, Int32Array.of(SEGMENT_VERSION, ...SIZES.map((name) => sizes[name])));
    ftruncateSync(fd, segmentBytes(sizes));
    return fd;
  } catch (error) {
    closeSync(fd);
    throw error;
  }
}

/** Maps a segment. Throws if it has another layout, because an update has replaced the program of a running node. */
export function attachSegment(fd: number): AttachedSegment {
  const header = new Int32Array(1 + SIZES.length);
  readSync(fd, header, { position: 0 });
  const [version, engines, metricsBytes, urgentBytes, bulkBytes, historyBytes, retainedBytes] = header;
  if (version !== SEGMENT_VERSION)
    throw new Error('the shared memory belongs to another version of flowbus: restart the node');
  const sizes = { engines, metricsBytes, urgentBytes, bulkBytes, historyBytes, retainedBytes };
  return new AttachedSegment(sizes, mapFile(fd, segmentBytes(sizes)));
}

export class AttachedSegment {
  readonly sizes: SegmentSizes;
  /** The whole segment. Valid for as long as the process lives. */
  readonly buffer: ArrayBuffer;
  /** The whole segment, for Atomics. */
  readonly words: Int32Array;

  constructor(sizes: SegmentSizes, buffer: ArrayBuffer) {
    this.sizes = sizes;
    this.buffer = buffer;
    this.words = new Int32Array(buffer, 0, buffer.byteLength >>> 2);
  }

  /** Index into `words` of the flag by which engine `slot` says that it waits for its doorbell. */
  asleepIndex(slot: number): number {
    return asleepOffset(this.checked(slot)) >> 2;
  }

  /** Two words with a bit for each engine that may have written to engine `slot`. */
  peersOf(slot: number): Int32Array {
    const index = this.asleepIndex(slot) + 1;
    return this.words.subarray(index, index + 2);
  }

  /** The metrics of engine `slot`: `sizes.metricsBytes` bytes, at an offset that is a multiple of 128. */
  metrics(slot: number): { buffer: ArrayBuffer; offset: number; length: number } {
    const offset = metricsOffset(this.sizes, this.checked(slot));
    return { buffer: this.buffer, offset, length: this.sizes.metricsBytes };
  }

  private checked(slot: number): number {
    if (slot >= 0 && slot < this.sizes.engines) return slot;
    throw new RangeError(`no engine ${slot} of ${this.sizes.engines}`);
  }
}
