/**
 * Backs a segment with memory, one engine at a time. A segment is a sparse file. A process that touches a hole
 * dies if there is no room for the page, even if it only reads. So the primary writes zeros wherever an engine
 * can reach, before that engine starts.
 */
import { closeSync, write } from 'node:fs';
import { promisify } from 'node:util';
import { FlowbusError } from '../../../lib/errors.js';
import { commonSpans, engineSpans, FRACTION, type SegmentSizes, type Span } from './layout.js';
import { roomForUnnamedFiles } from './unnamed.js';

/** A span takes whole pages, so it may cost this many bytes more than its length. */
const PAGE = 4096;
const MIB = 1024 * 1024;
const ZEROS = new Uint8Array(MIB);

const writeAt = promisify(write);

export class SegmentPages {
  readonly #fd: number;
  readonly #sizes: SegmentSizes;
  /** The engines that have their pages. */
  readonly #served = new Set<number>();
  /** Reservations run one after the other, because each depends on who has been served. */
  #last: Promise<unknown> = Promise.resolve();
  #isClosed = false;

  constructor(fd: number, sizes: SegmentSizes) {
    this.#fd = fd;
    this.#sizes = sizes;
  }

  /**
   * Gives an engine its pages, among them the rings to and from all earlier engines. Rejects with
   * SHARED_MEMORY_FULL, and may then be called again.
   */
  reserve(slot: number): Promise<void> {
    const done = this.#last.then(() => this.#reserve(slot));
    this.#last = done.catch(() => {});
    return done;
  }

  /** Closes the segment after the last write. Safe to call twice. */
  close(): void {
    if (!this.#isClosed) void this.#last.then(() => closeSync(this.#fd));
    this.#isClosed = true;
  }

  async #reserve(slot: number): Promise<void> {
    if (this.#served.has(slot)) return;
    const spans = engineSpans(this.#sizes, slot, this.#served);
    if (this.#served.size === 0) spans.push(...commonSpans(this.#sizes));
    const needed = Math.ceil(spans.reduce((sum, [start, end]) => sum + end - start + PAGE, 0) / FRACTION);
    // Ask first: beyond a container's limit, a write does not fail but kills a process.
    if (needed > roomForUnnamedFiles()) throw noRoomFor(needed);
    try {
      for (const span of spans) await this.#fill(span);
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      throw code === 'ENOSPC' || code === 'ENOMEM' ? noRoomFor(needed) : error;
    }
    this.#served.add(slot);
  }

  /** The rings of a large node take 100 MiB for each engine, so the writes must not block the primary. */
  async #fill([start, end]: Span): Promise<void> {
    for (let at = start; at < end && !this.#isClosed;)
      at += (await writeAt(this.#fd, ZEROS, 0, Math.min(ZEROS.length, end - at), at)).bytesWritten;
  }
}

function noRoomFor(needed: number): FlowbusError {
  const free = Math.floor(roomForUnnamedFiles() / MIB);
  return new FlowbusError(
    'SHARED_MEMORY_FULL',
    `The shared memory of a shard needs ${Math.ceil(needed / MIB)} MiB of free memory, and ${free} MiB are free. ` +
      'Give the node more memory, or lower shards, historySize or retainedSize.',
  );
}
