/**
 * A simulation of the links between workers that `shards/base/links/links.ts` describes. Each path keeps its order and has
 * its own pace, so messages on different paths overtake each other.
 */
import type { LinkOut, LinkReader, Links, RecordKind } from '../../shards/base/links/links.js';
import { Random } from './random.js';
import type { Process, World } from './world.js';

/** The most records that a reader takes in one turn. */
const MAX_PER_CYCLE = 64;

interface LinkRecord {
  readonly kind: RecordKind;
  readonly stamp: number;
  readonly bytes: Uint8Array;
}

interface Path {
  readonly from: number;
  readonly to: number;
  readonly urgent: boolean;
  readonly pace: Random;
  readonly records: LinkRecord[];
  bytes: number;
  /** Records that the writer has flushed. */
  flushed: number;
  /** The reader is still handling a record. */
  isBeingRead: boolean;
  /** A wake-up of the reader is scheduled. */
  isRung: boolean;
  /** The writer found no room. */
  wasFull: boolean;
}

interface Reading {
  readonly reader: LinkReader;
  readonly process: Process;
}

export interface LinkSettings {
  /** The capacity of a path (bytes). */
  capacity: number;
  /** The share of slow wake-ups, and their longest delay (ms). */
  slowShare: number;
  slowest: number;
  /** A reader takes all records at once, as it does unless it is busy. */
  readsAll?: boolean;
}

export class NodeLinks {
  readonly #world: World;
  readonly #name: string;
  readonly #settings: LinkSettings;
  readonly #readings: (Reading | null)[];
  readonly #paths: Map<string, Path>;

  constructor(world: World, name: string, workers: number, settings: LinkSettings) {
    this.#world = world;
    this.#name = name;
    this.#settings = settings;
    this.#readings = Array.from({ length: workers }, () => null);
    this.#paths = new Map();
  }

  /** The links of the worker that `process` runs in `slot`. */
  of(slot: number, process: Process): Links {
    const outs = this.#readings.map((_, to) => this.#out(slot, to, process));
    return {
      to: (peer) => outs[peer],
      start: async (reader) => {
        this.#readings[slot] = { reader, process };
        for (const path of this.#paths.values()) if (path.to === slot) this.#ring(path);
      },
      drain: (from, onDrained) => {
        for (const urgent of [true, false])
          this.#read(this.#path(from, slot, urgent), Number.POSITIVE_INFINITY);
        onDrained();
      },
      readAhead: (from, urgent) => this.#offer(this.#path(from, slot, urgent)),
      close: async () => {},
    };
  }

  /** The process in `slot` was killed. Records that it had flushed can still be read. */
  kill(slot: number): void {
    this.#readings[slot] = null;
    for (const path of this.#paths.values()) {
      if (path.to === slot) path.isRung = false;
      if (path.from !== slot) continue;
      for (const { bytes } of path.records.splice(path.flushed)) path.bytes -= bytes.length;
      path.wasFull = false;
    }
  }

  #path(from: number, to: number, urgent: boolean): Path {
    const name = `${this.#name} ${from}→${to} ${urgent}`;
    let path = this.#paths.get(name);
    if (path === undefined) {
      const pace = new Random(this.#world.seed, name);
      path = {
        from,
        to,
        urgent,
        pace,
        records: [],
        bytes: 0,
        flushed: 0,
        isBeingRead: false,
        isRung: false,
        wasFull: false,
      };
      this.#paths.set(name, path);
    }
    return path;
  }

  #out(from: number, to: number, process: Process): LinkOut {
    const urgentPath = this.#path(from, to, true);
    const bulkPath = this.#path(from, to, false);
    return {
      write: (urgent, kind, stamp, src, start, end) => {
        // The promises of a killed process still run here.
        if (process.isDead) return true;
        const path = urgent ? urgentPath : bulkPath;
        if (path.bytes > 0 && path.bytes + end - start > this.#settings.capacity) {
          path.wasFull = true;
          return false;
        }
        path.records.push({ kind, stamp, bytes: Uint8Array.prototype.slice.call(src, start, end) });
        path.bytes += end - start;
        return true;
      },
      flush: () => {
        for (const path of [urgentPath, bulkPath]) {
          path.flushed = path.records.length;
          this.#ring(path);
        }
      },
    };
  }

  #ring(path: Path): void {
    const reading = this.#readings[path.to];
    if (path.isRung || path.flushed === 0 || reading === null) return;
    path.isRung = true;
    const { slowShare, slowest, readsAll } = this.#settings;
    const delay = path.pace.between(0.002, path.pace.chance(slowShare) ? slowest : 0.1);
    const read = (): void => {
      path.isRung = false;
      this.#read(path, readsAll ? MAX_PER_CYCLE : 1 + path.pace.below(MAX_PER_CYCLE));
      this.#ring(path);
    };
    this.#world.after(delay, read, reading.process);
  }

  #read(path: Path, most: number): void {
    const reading = this.#readings[path.to];
    if (reading === null) return;
    for (let left = most; left > 0 && this.#offer(path); left--);
    reading.reader.onBatchEnd();
    if (!path.wasFull) return;
    path.wasFull = false;
    const writing = this.#readings[path.from];
    if (writing !== null) this.#world.after(0, () => writing.reader.onBatchEnd(), writing.process);
  }

  /** Offers the next record to the reader. Returns false if there is none to offer. */
  #offer(path: Path): boolean {
    const reading = this.#readings[path.to];
    if (reading === null || path.isBeingRead || path.flushed === 0) return false;
    const { kind, stamp, bytes } = path.records[0];
    path.isBeingRead = true;
    const isTaken = reading.reader.onRecord(path.from, path.urgent, kind, stamp, bytes, 0, bytes.length);
    path.isBeingRead = false;
    if (isTaken) {
      path.records.shift();
      path.flushed--;
      path.bytes -= bytes.length;
    }
    return true;
  }
}
