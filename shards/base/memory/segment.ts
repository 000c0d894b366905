/**
 * The primary creates and removes a segment, and every worker attaches to it. See layout.ts for its contents.
 */
import {
  closeSync,
  fstatSync,
  ftruncateSync,
  openSync,
  readdirSync,
  readSync,
  rmSync,
  writeSync,
} from 'node:fs';
import { join } from 'node:path';
import { usableMemory } from '../../../lib/config/cgroup.js';
import { freeBytesIn } from '../../../lib/config/disk.js';
import { FlowbusError } from '../../../lib/errors.js';
import { SHARED_MEMORY_DIR } from './folder.js';
import { hasEnded, hold, letGo } from './hold.js';
import {
  asleepOffset,
  commonSpans,
  HEADER_BYTES,
  HELD,
  metricsOffset,
  SEGMENT_MAGIC,
  SEGMENT_VERSION,
  type SegmentSizes,
  segmentBytes,
} from './layout.js';
import { type Owner, thisProcess } from './owner.js';

const PREFIX = 'flowbus-';
const INSTANCE = /^[A-Za-z0-9_-]{1,64}$/;
export const ZEROS = new Uint8Array(1024 * 1024);
/** A file without a valid header may still be under construction for this long (ms). */
const CREATION_TIME = 10_000;

type Write = (fd: number, bytes: Uint8Array, offset: number, length: number, position: number) => number;

export interface SegmentOptions {
  sizes: SegmentSizes;
  /** Names the node instance: 1 to 64 of A-Z a-z 0-9 _ and -. */
  instance: string;
  /** Default: `SHARED_MEMORY_DIR`. */
  dir?: string;
  /** Default: `fs.writeSync`. */
  write?: Write;
}

interface SegmentHeader {
  sizes: SegmentSizes;
  owner: Owner;
}

/**
 * Bytes available for a segment: the smaller of the file system's free space and this process's usable
 * memory. A container's limit includes shared memory, and exceeding it kills the process.
 */
export function freeSharedMemory(dir = SHARED_MEMORY_DIR): number {
  return Math.min(freeBytesIn(dir), usableMemory());
}

/**
 * Creates the segment `flowbus-<instance>`, owned by this process and full of zeros. Only its common spans are
 * backed by memory: see pages.ts for the rest. Returns its path. Throws SHARED_MEMORY_FULL when the file system
 * has no room (nothing is left behind then), and an EEXIST of `fs` when the instance has a segment already.
 */
export function createSegment(options: SegmentOptions): string {
  const { sizes, instance, dir = SHARED_MEMORY_DIR, write = writeSync } = options;
  if (!INSTANCE.test(instance)) {
    throw new FlowbusError('BAD_CONFIG', `instance must match ${INSTANCE.source}, not "${instance}"`);
  }
  const path = join(dir, PREFIX + instance);
  const total = segmentBytes(sizes);
  const free = freeBytesIn(dir);
  const fd = openSync(path, 'wx', 0o600);
  const isHeld = hold(path) === true;
  try {
    writeAll(write, fd, headerBytes(sizes, isHeld, false), 0);
    ftruncateSync(fd, total);
    for (const [start, end] of commonSpans(sizes)) {
      for (let at = start; at < end; at += ZEROS.length)
        writeAll(write, fd, ZEROS.subarray(0, Math.min(ZEROS.length, end - at)), at);
    }
    writeAll(write, fd, headerBytes(sizes, isHeld, true), 0);
  } catch (error) {
    removeSegment(path);
    if (!isNoSpace(error)) throw error;
    throw new FlowbusError(
      'SHARED_MEMORY_FULL',
      `The segment takes ${total} bytes of ${dir}, where ${free} are free. Provide more (containers: --shm-size), ` +
        'run fewer shards, or use links of kind unix-socket.',
      { cause: error },
    );
  } finally {
    closeSync(fd);
  }
  return path;
}

export function isNoSpace(error: unknown): boolean {
  return error instanceof Error && 'code' in error && error.code === 'ENOSPC';
}

/**
 * Unlinks the file. Attached processes keep their mapping, and the memory is freed when the last one ends.
 */
export function removeSegment(path: string): void {
  letGo(path);
  rmSync(path, { force: true });
}

/**
 * Removes the segments whose owner is dead, and returns their paths. Without file locks it leaves the
 * segments of other containers alone.
 */
export function removeStaleSegments(dir = SHARED_MEMORY_DIR): string[] {
  const removed: string[] = [];
  for (const name of readdirSync(dir)) {
    if (!name.startsWith(PREFIX)) continue;
    const path = join(dir, name);
    if (isStale(path)) {
      removeSegment(path);
      removed.push(path);
    }
  }
  return removed;
}

/**
 * Maps a segment, and closes `fd`. Throws when the file is not a segment, has another version or is truncated.
 * With `fd`, the file need not have its name any more.
 */
export async function attachSegment(path: string, fd = openSync(path, 'r+')): Promise<AttachedSegment> {
  try {
    const { sizes, owner } = headerOf(fd, path);
    const { mapFile } = await import('./mmap.js');
    return new AttachedSegment(path, sizes, owner, mapFile(fd, segmentBytes(sizes)));
  } finally {
    closeSync(fd);
  }
}

/** The sizes of an open segment. Throws like `attachSegment`. */
export function sizesOf(fd: number): SegmentSizes {
  return headerOf(fd, `descriptor ${fd}`).sizes;
}

function headerOf(fd: number, name: string): SegmentHeader {
  const header = readHeader(fd);
  if (header === null) throw new Error(`${name} is not a segment of this version of flowbus`);
  return header;
}

export class AttachedSegment {
  readonly path: string;
  readonly sizes: SegmentSizes;
  readonly owner: Owner;
  /** The whole segment. Valid for as long as the process lives. */
  readonly buffer: ArrayBuffer;
  /** The whole segment, for Atomics. */
  readonly words: Int32Array;

  constructor(path: string, sizes: SegmentSizes, owner: Owner, buffer: ArrayBuffer) {
    this.path = path;
    this.sizes = sizes;
    this.owner = owner;
    this.buffer = buffer;
    this.words = new Int32Array(buffer, 0, buffer.byteLength >>> 2);
  }

  /** Index into `words` of the flag by which worker `slot` says that it waits for its doorbell. */
  asleepIndex(slot: number): number {
    return asleepOffset(this.checked(slot)) >> 2;
  }

  /** Two words with a bit for each worker that may have written to worker `slot`. */
  peersOf(slot: number): Int32Array {
    const index = this.asleepIndex(slot) + 1;
    return this.words.subarray(index, index + 2);
  }

  /** The metrics of worker `slot`: `sizes.metricsBytes` bytes, at an offset that is a multiple of 128. */
  metrics(slot: number): { buffer: ArrayBuffer; offset: number; length: number } {
    const offset = metricsOffset(this.sizes, this.checked(slot));
    return { buffer: this.buffer, offset, length: this.sizes.metricsBytes };
  }

  private checked(slot: number): number {
    if (slot >= 0 && slot < this.sizes.workers) return slot;
    throw new RangeError(`no worker ${slot} of ${this.sizes.workers}`);
  }
}

function writeAll(write: Write, fd: number, bytes: Uint8Array, position: number): void {
  let done = 0;
  // A write that runs out of space is cut short first. Only the next one fails.
  while (done < bytes.length) done += write(fd, bytes, done, bytes.length - done, position + done);
}

function headerBytes(sizes: SegmentSizes, isHeld: boolean, ready: boolean): Uint8Array {
  const bytes = new Uint8Array(HEADER_BYTES);
  const view = new DataView(bytes.buffer);
  const owner = thisProcess();
  view.setInt32(0, SEGMENT_MAGIC, true);
  view.setInt32(4, SEGMENT_VERSION, true);
  view.setInt32(8, sizes.workers, true);
  view.setInt32(12, sizes.metricsBytes, true);
  view.setInt32(16, sizes.urgentBytes, true);
  view.setInt32(20, sizes.bulkBytes, true);
  view.setInt32(24, owner.pid, true);
  view.setInt32(28, ready ? 1 : 0, true);
  view.setFloat64(32, owner.start, true);
  view.setFloat64(40, segmentBytes(sizes), true);
  view.setFloat64(48, owner.namespace, true);
  view.setInt32(56, sizes.historyBytes, true);
  view.setInt32(60, sizes.retainedBytes, true);
  view.setInt32(HELD, isHeld ? 1 : 0, true);
  return bytes;
}

function headerView(fd: number): DataView | null {
  const bytes = new Uint8Array(HEADER_BYTES);
  if (readSync(fd, bytes, 0, HEADER_BYTES, 0) < HEADER_BYTES) return null;
  const view = new DataView(bytes.buffer);
  return view.getInt32(0, true) === SEGMENT_MAGIC ? view : null;
}

function ownerOf(view: DataView): Owner {
  return {
    pid: view.getInt32(24, true),
    start: view.getFloat64(32, true),
    namespace: view.getFloat64(48, true),
  };
}

function readHeader(fd: number): SegmentHeader | null {
  const view = headerView(fd);
  if (view === null || view.getInt32(4, true) !== SEGMENT_VERSION || view.getInt32(28, true) !== 1)
    return null;
  const sizes = {
    workers: view.getInt32(8, true),
    metricsBytes: view.getInt32(12, true),
    urgentBytes: view.getInt32(16, true),
    bulkBytes: view.getInt32(20, true),
    historyBytes: view.getInt32(56, true),
    retainedBytes: view.getInt32(60, true),
  };
  const total = segmentBytes(sizes);
  // A mapping longer than its file kills the process at the first access past the end.
  if (total !== view.getFloat64(40, true) || fstatSync(fd).size < total) return null;
  return { sizes, owner: ownerOf(view) };
}

function isStale(path: string): boolean {
  let fd: number;
  try {
    fd = openSync(path, 'r');
  } catch {
    // The file was removed meanwhile, or belongs to another user.
    return false;
  }
  try {
    const view = headerView(fd);
    if (view !== null) return hasEnded(ownerOf(view), path, view.getInt32(HELD, true) === 1);
    const stats = fstatSync(fd);
    return stats.isFile() && Date.now() - stats.mtimeMs > CREATION_TIME;
  } catch {
    return false;
  } finally {
    closeSync(fd);
  }
}
