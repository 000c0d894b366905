/**
 * Backs a segment with memory, one worker at a time. A segment is a sparse file. A process that touches a hole
 * of a full file system dies of SIGBUS, even if it only reads. So the primary writes zeros wherever a worker can
 * reach, before that worker starts.
 */
import { closeSync, openSync, write } from 'node:fs';
import { dirname } from 'node:path';
import { promisify } from 'node:util';
import { FlowbusError } from '../../../lib/errors.js';
import { type SegmentSizes, SHARE, type Span, workerSpans } from './layout.js';
import { freeSharedMemory, isNoSpace, sizesOf, ZEROS } from './segment.js';

/** A span takes whole pages, so it may cost this many bytes more than its length. */
const PAGE = 4096;

const writeAt = promisify(write);

export class SegmentPages {
  /** The open segment. It outlasts the file's name, which systemd's RemoveIPC deletes at a logout. */
  readonly fd: number;
  readonly #dir: string;
  readonly #sizes: SegmentSizes;
  /** The workers that have their pages. */
  readonly #served = new Set<number>();
  /** Reservations run one after the other, because each depends on who has been served. */
  #last: Promise<unknown> = Promise.resolve();
  #isClosed = false;

  constructor(path: string) {
    this.fd = openSync(path, 'r+');
    this.#dir = dirname(path);
    this.#sizes = sizesOf(this.fd);
  }

  /**
   * Gives a worker its pages, among them the rings to and from all earlier workers. Rejects with
   * SHARED_MEMORY_FULL, and may then be called again.
   */
  reserve(slot: number): Promise<void> {
    const done = this.#last.then(() => this.#reserve(slot));
    this.#last = done.catch(() => {});
    return done;
  }

  /** Safe to call twice. */
  close(): void {
    if (!this.#isClosed) void this.#last.then(() => closeSync(this.fd));
    this.#isClosed = true;
  }

  async #reserve(slot: number): Promise<void> {
    if (this.#served.has(slot)) return;
    const spans = workerSpans(this.#sizes, slot, this.#served);
    const needed = Math.ceil(spans.reduce((sum, [start, end]) => sum + end - start + PAGE, 0) / SHARE);
    // Ask first: beyond a container's limit, a write does not fail but kills a process.
    if (needed > freeSharedMemory(this.#dir)) throw this.#full(needed);
    try {
      for (const span of spans) await this.#fill(span);
    } catch (error) {
      throw isNoSpace(error) ? this.#full(needed) : error;
    }
    this.#served.add(slot);
  }

  /** The rings of a large node take 100 MiB for each worker, so the writes must not block the primary. */
  async #fill([start, end]: Span): Promise<void> {
    for (let at = start; at < end && !this.#isClosed;)
      at += (await writeAt(this.fd, ZEROS, 0, Math.min(ZEROS.length, end - at), at)).bytesWritten;
  }

  #full(needed: number): FlowbusError {
    return new FlowbusError(
      'SHARED_MEMORY_FULL',
      `The worker needs ${needed} free bytes of shared memory, and ${freeSharedMemory(this.#dir)} are free. ` +
        `Free some memory or space in ${this.#dir}, or provide more (containers: --shm-size).`,
    );
  }
}
