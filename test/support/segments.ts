/** What the workers of a node share, for tests that have no primary. */
import { closeSync, existsSync, readdirSync, readlinkSync, statSync } from 'node:fs';
import { posixCall } from '../../lib/libc.js';
import { RingLinks, type RingLinksOptions } from '../../shards/base/links/ring-links.js';
import { type SegmentSizes, segmentBytes } from '../../shards/base/memory/layout.js';
import { AttachedSegment, attachSegment, createSegment } from '../../shards/base/memory/segment.js';
import { openPipe, type Pipe } from '../../shards/base/memory/unnamed.js';

/** A `Doorbell` closes its descriptor, so each one in this process needs a copy. */
export const copyOfDescriptor: (fd: number) => number = posixCall('int dup(int fd)')!;

/** A segment in this process's own memory, for shards whose links are imitated. */
export function privateSegment(engines: number, historyBytes = 0, retainedBytes = 262_144): AttachedSegment {
  const sizes = { engines, metricsBytes: 0, urgentBytes: 4096, bulkBytes: 4096, historyBytes, retainedBytes };
  return new AttachedSegment(sizes, new ArrayBuffer(segmentBytes(sizes)));
}

/** A real segment, with a doorbell for each worker. */
export class SharedRings {
  readonly fd: number;
  readonly segment: AttachedSegment;
  readonly doorbells: readonly Pipe[];
  readonly #opened: RingLinks[] = [];

  constructor(engines: number, urgentBytes = 4096, bulkBytes = 4096) {
    const sizes: SegmentSizes = {
      engines,
      metricsBytes: 0,
      urgentBytes,
      bulkBytes,
      historyBytes: 0,
      retainedBytes: 0,
    };
    this.fd = createSegment(sizes);
    this.segment = attachSegment(this.fd);
    this.doorbells = Array.from({ length: engines }, openPipe);
  }

  /** The links of a worker in this process. */
  open(slot: number, onPoison?: RingLinksOptions['onPoison']): RingLinks {
    const [read, write] = this.doorbells[slot];
    const doorbells = this.doorbells.with(slot, [copyOfDescriptor(read), write]);
    this.#opened.push(new RingLinks({ slot, segment: this.segment, doorbells, onPoison }));
    return this.#opened.at(-1)!;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#opened.map((links) => links.close()));
    for (const fd of [this.fd, ...this.doorbells.flat()]) closeSync(fd);
  }
}

/** The paths in /proc of the files in memory that a process of a node has open. */
export function sharedFilesOf(pid: number): string[] {
  const paths = readdirSync(`/proc/${pid}/fd`).map((fd) => `/proc/${pid}/fd/${fd}`);
  // The descriptor of the listing itself is gone by now.
  return paths.filter((path) => existsSync(path) && readlinkSync(path).startsWith('/memfd:flowbus-'));
}

/** The memory that those files take. */
export function sharedBytesOf(pid: number): number {
  return sharedFilesOf(pid).reduce((sum, path) => sum + 512 * statSync(path).blocks, 0);
}
