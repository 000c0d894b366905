/**
 * A file that has lost its end looks like one whose last write was torn. So the file `flushed` beside the segments says how
 * many bytes of each were safe. It is written after each flush, and is not flushed itself. So after a power cut it may
 * claim too little, but never too much.
 *
 * An entry has 16 bytes: 0 the segment's number (u32) · 4 its size (u32) · 8 the CRC-32 of both (u32) · 12 zero.
 */

import { closeSync, constants, existsSync, openSync, readFileSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import type { LostBytes } from '../../live/control/damage.js';
import type { SegmentRead } from './records.js';

export const FLUSHED_FILE = 'flushed';
const ENTRY_BYTES = 16;
/** Segments share an entry if their numbers are this far apart. The older one then has none. */
const ENTRIES = 65_536;

export class FlushedSizes {
  readonly #path: string;
  /** The file as it was when the journal was opened. */
  readonly #found: Buffer;
  readonly #entry = Buffer.alloc(ENTRY_BYTES);
  #fd = -1;

  constructor(dir: string) {
    this.#path = join(dir, FLUSHED_FILE);
    this.#found = existsSync(this.#path) ? readFileSync(this.#path) : Buffer.alloc(0);
  }

  /** 0 if the size is unknown. */
  of(segment: number): number {
    const at = positionOf(segment);
    if (at + ENTRY_BYTES > this.#found.length) return 0;
    const entry = this.#found.subarray(at, at + ENTRY_BYTES);
    const isRight =
      entry.readUInt32LE(0) === segment && entry.readUInt32LE(8) === crc32(entry.subarray(0, 8));
    return isRight ? entry.readUInt32LE(4) : 0;
  }

  /** The bytes of the segments `first` to `last`. */
  sum(first: number, last: number): number {
    let bytes = 0;
    for (let segment = Math.max(first, last - ENTRIES); segment <= last; segment++) bytes += this.of(segment);
    return bytes;
  }

  lossesOf(segment: number, { end, damaged }: SegmentRead): LostBytes[] {
    const losses: LostBytes[] = [
      { kind: 'unreadable', bytes: damaged },
      { kind: 'missing', bytes: this.of(segment) - end },
    ];
    return losses.filter(({ bytes }) => bytes > 0);
  }

  set(segment: number, size: number): void {
    const entry = this.#entry;
    entry.writeUInt32LE(segment, 0);
    entry.writeUInt32LE(size, 4);
    entry.writeUInt32LE(crc32(entry.subarray(0, 8)), 8);
    try {
      if (this.#fd < 0) this.#fd = openSync(this.#path, constants.O_WRONLY | constants.O_CREAT, 0o600);
      writeSync(this.#fd, entry, 0, ENTRY_BYTES, positionOf(segment));
    } catch {
      // The disk is full, so the entry claims too little.
    }
  }

  close(): void {
    if (this.#fd >= 0) closeSync(this.#fd);
    this.#fd = -1;
  }
}

function positionOf(segment: number): number {
  return (segment % ENTRIES) * ENTRY_BYTES;
}
