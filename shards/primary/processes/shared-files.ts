/**
 * The files through which the engines of a node talk. The primary opens them without names, and each engine
 * inherits them. So they outlive any engine, and a node leaves nothing behind, however it ends.
 *
 * Node.js marks the descriptors that it inherits as close-on-exec, so an engine passes none on.
 */
import { closeSync, fstatSync } from 'node:fs';
import type { BrokerConfig } from '../../../lib/config/index.js';
import { memoryPlanFor } from '../../../lib/config/memory-plan.js';
import { metricsOffset, sizeSegment } from '../../base/memory/layout.js';
import { SegmentPages } from '../../base/memory/pages.js';
import { createSegment } from '../../base/memory/segment.js';
import { openPipe, openUnnamedFile, type Pipe, roomForUnnamedFiles } from '../../base/memory/unnamed.js';
import { TELEMETRY_BYTES } from '../../base/telemetry/block.js';
import { SOCKET_PIPE_FD } from './socket-pipe.js';

/**
 * The files besides the segment, which start empty: the numbers of shared-numbers.ts, the two tables of node-limits.ts,
 * and the mesh engine's last refusal.
 */
const SMALL_FILES = ['limits', 'journal', 'backlogs', 'refusal'] as const;
/** The unit of `Stats.blocks`. */
const BLOCK = 512;

type SmallFile = (typeof SMALL_FILES)[number];

export interface InheritedFiles extends Readonly<Record<SmallFile, number>> {
  readonly segment: number;
  /** By slot. */
  readonly doorbells: readonly Pipe[];
}

/** The descriptors in an engine. They follow the socket pipe, in the order of `SharedFiles.descriptors`. */
export function inheritedFiles(engines: number): InheritedFiles {
  let last = SOCKET_PIPE_FD;
  const next = (): number => ++last;
  const segment = next();
  const small = Object.fromEntries(SMALL_FILES.map((name) => [name, next()])) as Record<SmallFile, number>;
  return { segment, ...small, doorbells: Array.from({ length: engines }, () => [next(), next()]) };
}

/** The primary's side. */
export class SharedFiles {
  readonly segment: number;
  /** Where the engines' telemetry blocks begin in the segment. */
  readonly telemetryOffset: number;
  readonly #pages: SegmentPages;
  readonly #smallFiles: number[] = [];
  readonly #pipeEnds: number[] = [];

  constructor({ history, historySize, retainedSize, memory }: BrokerConfig, engines: number) {
    const sizes = sizeSegment({
      engines,
      metricsBytes: TELEMETRY_BYTES,
      historyBytes: history.length === 0 ? 0 : historySize,
      retainedBytes: retainedSize,
      free: roomForUnnamedFiles(),
      largest: memoryPlanFor(memory).segment,
    });
    this.segment = createSegment(sizes);
    this.telemetryOffset = metricsOffset(sizes, 0);
    this.#pages = new SegmentPages(this.segment, sizes);
    try {
      for (const name of SMALL_FILES) this.#smallFiles.push(openUnnamedFile(name));
      for (let slot = 0; slot < engines; slot++) this.#pipeEnds.push(...openPipe());
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /** The descriptors for a new engine. */
  get descriptors(): number[] {
    return [this.segment, ...this.#smallFiles, ...this.#pipeEnds];
  }

  /** The memory that the files take now. */
  get bytes(): number {
    return [this.segment, ...this.#smallFiles].reduce((sum, fd) => sum + fstatSync(fd).blocks * BLOCK, 0);
  }

  /** Takes the memory that an engine needs. Call it before its first start. Rejects with SHARED_MEMORY_FULL. */
  reserve(slot: number): Promise<void> {
    return this.#pages.reserve(slot);
  }

  /** Safe to call twice. */
  close(): void {
    this.#pages.close();
    for (const fd of [...this.#smallFiles.splice(0), ...this.#pipeEnds.splice(0)]) closeSync(fd);
  }
}
