/**
 * Telemetry without shared memory. Each worker counts in private memory, and writes it to its region of a
 * shared file four times a second. The regions lie end to end, as in shared memory. A killed worker loses
 * only the counts since its last write, because its successor continues from the file.
 *
 * A read that overlaps a write can see a mix of old and new cells. No single number is torn, because the
 * kernel copies whole pages and the cells are aligned.
 */
import { closeSync, ftruncateSync, openSync, readSync, write, writeSync } from 'node:fs';
import {
  attachBlock,
  type BlockRegion,
  TELEMETRY_BYTES,
  type TelemetryBlock,
  type TelemetryReader,
} from './block.js';

const WRITE_INTERVAL = 250;
const OWNER_ONLY = 0o600;

/** Creates or empties the file, with a region for each of `slots` workers. File system errors propagate. */
export function createCounterFile(path: string, slots: number): void {
  const file = openSync(path, 'w', OWNER_ONLY);
  try {
    ftruncateSync(file, slots * TELEMETRY_BYTES);
  } finally {
    closeSync(file);
  }
}

export interface CounterFileOptions {
  /** Milliseconds between two writes. Default: 250. */
  interval?: number;
  /** Called once for each run of failed writes. Counting continues. By default failures are ignored. */
  onError?: (error: Error) => void;
}

/** A worker's side of the file: the block that it counts in, and the timer that writes it out. */
export class CounterFile {
  readonly block: TelemetryBlock;
  private readonly bytes = new Uint8Array(TELEMETRY_BYTES);
  private readonly file: number;
  private readonly position: number;
  private readonly onError: (error: Error) => void;
  private readonly timer: NodeJS.Timeout;
  private writing = false;
  private failing = false;
  private closed = false;

  /**
   * @param path a file from `createCounterFile`
   * @param slot of this worker, from 0
   */
  constructor(path: string, slot: number, { interval = WRITE_INTERVAL, onError }: CounterFileOptions = {}) {
    this.file = openSync(path, 'r+');
    this.position = slot * TELEMETRY_BYTES;
    this.onError = onError ?? ((): void => {});
    readSync(this.file, this.bytes, 0, TELEMETRY_BYTES, this.position);
    this.block = attachBlock(this.bytes.buffer);
    this.writeNow();
    this.timer = setInterval(() => this.writeOut(), interval);
    this.timer.unref();
  }

  /** Writes the last state and closes the file. */
  close(): void {
    if (this.closed) return;
    this.closed = true;
    clearInterval(this.timer);
    this.writeNow();
    // A pending write closes the descriptor when it finishes.
    if (!this.writing) closeSync(this.file);
  }

  private writeNow(): void {
    try {
      writeSync(this.file, this.bytes, 0, TELEMETRY_BYTES, this.position);
    } catch (error) {
      this.fail(error as Error);
    }
  }

  private writeOut(): void {
    if (this.writing) return;
    this.writing = true;
    write(this.file, this.bytes, 0, TELEMETRY_BYTES, this.position, (error) => {
      this.writing = false;
      if (error !== null) this.fail(error);
      else this.failing = false;
      if (this.closed) closeSync(this.file);
    });
  }

  private fail(error: Error): void {
    if (this.failing) return;
    this.failing = true;
    this.onError(error);
  }
}

/** Rereads the whole file at each call of `blocks()`. */
export class CounterFileReader implements TelemetryReader {
  private readonly path: string;
  private readonly workers: readonly string[];

  /** @param workers the names of the workers by slot */
  constructor(path: string, workers: readonly string[]) {
    this.path = path;
    this.workers = workers;
  }

  /** File system errors propagate. */
  blocks(): readonly BlockRegion[] {
    const bytes = new Uint8Array(this.workers.length * TELEMETRY_BYTES);
    const file = openSync(this.path, 'r');
    try {
      // A short file leaves zeros, which read as uninitialised blocks.
      readSync(file, bytes, 0, bytes.length, 0);
    } finally {
      closeSync(file);
    }
    return this.workers.map((worker, slot) => ({
      worker,
      buffer: bytes.buffer,
      offset: slot * TELEMETRY_BYTES,
    }));
  }
}
