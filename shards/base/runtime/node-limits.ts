/**
 * Limits that the shards of a node share. Each limit has a table with one row per shard. A shard writes only
 * its own row, and reads all rows. There is no lock, so a killed or stalled shard cannot block the others.
 */
import { readSync, writeSync } from 'node:fs';

export interface SharedTable {
  /** The row of this shard, and the number of rows. */
  readonly slot: number;
  readonly shards: number;
  write(row: Float64Array): void;
  /** All rows, back to back. A row that was never written holds zeros. */
  read(): Float64Array;
}

export type Limit = 'journal' | 'backlogs';

/** Opens the table of a limit, whose rows have `width` numbers. */
export type LimitTables = (limit: Limit, width: number) => SharedTable;

/** Keeps each table in an open file. */
export function tablesInFiles(
  files: Readonly<Record<Limit, number>>,
  slot: number,
  shards: number,
): LimitTables {
  return (limit, width) => {
    const fd = files[limit];
    const rows = new Float64Array(shards * width);
    return {
      slot,
      shards,
      write(row: Float64Array): void {
        try {
          writeSync(fd, row, 0, row.byteLength, slot * row.byteLength);
        } catch {
          // A lack of room must not stop live messages. The other shards see the old row until a later write
          // succeeds.
        }
      },
      read(): Float64Array {
        readSync(fd, rows, 0, rows.byteLength, 0);
        return rows;
      },
    };
  };
}

/**
 * For shards in one process, which pass the same `tables`. The defaults suit an engine that shares nothing.
 */
export function tablesInMemory(tables = new Map<string, Float64Array>(), slot = 0, shards = 1): LimitTables {
  return (limit, width) => {
    const rows = tables.getOrInsertComputed(limit, () => new Float64Array(shards * width));
    return { slot, shards, write: (row) => rows.set(row, slot * width), read: () => rows };
  };
}

/** The unused blocks of all shards add up to at most this part of a pool. */
const UNUSED = 1 / 64;
const LARGEST_BLOCK = 1024 * 1024;

/**
 * One shard's view of a byte limit of the node. The shard claims bytes in blocks, so most messages cost one
 * comparison.
 */
export class Pool {
  readonly size: number;
  /** Bytes that a shard claims beyond its need. */
  readonly block: number;
  readonly #table: SharedTable;
  readonly #claim: Float64Array;
  /** The claims of the other shards, as last read. */
  #others = 0;

  /** The claim of an earlier process of this shard stands until the first `settle`. */
  constructor(size: number, limitTables: LimitTables, limit: Limit) {
    this.size = size;
    this.#table = limitTables(limit, 1);
    this.block = Math.min(LARGEST_BLOCK, Math.floor((size * UNUSED) / this.#table.shards));
    this.#claim = Float64Array.of(this.#table.read()[this.#table.slot]);
  }

  get shards(): number {
    return this.#table.shards;
  }

  /** Bytes that the node has left while this shard uses `used`. */
  room(used: number): number {
    return this.size - this.#others - used;
  }

  /** Whether this shard may use `bytes` in all. It claims more if it has to. */
  covers(bytes: number): boolean {
    const before = this.#claim[0];
    if (bytes <= before) return true;
    // The second try knows the current claims, and asks for the rest of a nearly empty pool.
    for (let tries = 0; tries < 2 && this.room(bytes) >= 0; tries++) {
      const claim = bytes + Math.min(this.block, this.room(bytes));
      // A shard writes before it reads. Of two shards that want the last block, at least one sees the other.
      this.settle(claim);
      if (this.room(claim) >= 0) return true;
      this.settle(before);
    }
    return false;
  }

  /**
   * Claims exactly `bytes`, even beyond the limit, and reads the other shards' claims. Call it periodically.
   */
  settle(bytes: number): void {
    const table = this.#table;
    if (bytes !== this.#claim[0]) {
      this.#claim[0] = bytes;
      table.write(this.#claim);
    }
    const claims = table.read();
    this.#others = 0;
    for (let slot = 0; slot < claims.length; slot++) if (slot !== table.slot) this.#others += claims[slot];
  }
}
