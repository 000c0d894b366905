/**
 * Tables of numbers by key, which all shards of a node read and write. They lie in one sparse file, so they
 * outlive a killed shard. There is no lock, so no shard can block the others.
 *
 * A key has its place in one set of 16 entries. In a full set the lowest number is replaced. Callers store
 * numbers whose loss only makes a limit milder.
 */
import { createHash } from 'node:crypto';
import { readSync, writeSync } from 'node:fs';

export interface SharedNumbers {
  /** Returns 0 for an unknown key. */
  get(table: number, key: number): number;
  set(table: number, key: number, value: number): void;
  /** Removes all keys but those of `kept`. */
  clear(table: number, kept?: ReadonlyMap<number, unknown>): void;
}

/** With 200,000 keys in a table, about one set in 5,000 is full. */
const SETS = 32_768;
/** An entry is a key and a number, both doubles. */
const ENTRY_BYTES = 16;
const SET_BYTES = 16 * ENTRY_BYTES;
const TABLE_BYTES = SETS * SET_BYTES;
const PAGE_BYTES = 4096;

/** Turns a name into a key of 52 bits. The hash is strong, because agents choose their names. */
export function keyOf(name: string): number {
  return Number.parseInt(createHash('sha256').update(name).digest('hex').slice(0, 13), 16);
}

export class NumbersInFile implements SharedNumbers {
  readonly #fd: number;
  /** The set that was read last: a key in each even cell, and its number in the next. */
  readonly #set: Float64Array;

  constructor(fd: number) {
    this.#fd = fd;
    this.#set = new Float64Array(SET_BYTES / Float64Array.BYTES_PER_ELEMENT);
  }

  get(table: number, key: number): number {
    const cell = this.#find(table, key);
    return this.#set[cell] === key ? this.#set[cell + 1] : 0;
  }

  set(table: number, key: number, value: number): void {
    const cell = this.#find(table, key);
    this.#set[cell] = key;
    this.#set[cell + 1] = value;
    const offset = cell * Float64Array.BYTES_PER_ELEMENT;
    this.#write(this.#set, offset, ENTRY_BYTES, positionOf(table, key) + offset);
  }

  /** Writes only the pages that were in use, so that the file stays sparse. */
  clear(table: number, kept?: ReadonlyMap<number, unknown>): void {
    const cells = new Float64Array(PAGE_BYTES / Float64Array.BYTES_PER_ELEMENT);
    const page = Buffer.from(cells.buffer);
    const zeros = Buffer.alloc(PAGE_BYTES);
    for (let at = table * TABLE_BYTES; at < (table + 1) * TABLE_BYTES; at += PAGE_BYTES) {
      if (readSync(this.#fd, page.fill(0), 0, PAGE_BYTES, at) === 0) return;
      if (page.equals(zeros)) continue;
      for (let cell = 0; cell < cells.length; cell += 2)
        if (!kept?.has(cells[cell])) cells.fill(0, cell, cell + 2);
      this.#write(page, 0, PAGE_BYTES, at);
    }
  }

  /** Reads the key's set. Returns the cell of the key, or else that of the entry with the lowest number. */
  #find(table: number, key: number): number {
    const set = this.#set.fill(0);
    readSync(this.#fd, set, 0, SET_BYTES, positionOf(table, key));
    let lowest = 0;
    for (let cell = 0; cell < set.length; cell += 2) {
      if (set[cell] === key) return cell;
      if (set[cell + 1] < set[lowest + 1]) lowest = cell;
    }
    return lowest;
  }

  #write(from: NodeJS.ArrayBufferView, offset: number, length: number, position: number): void {
    try {
      writeSync(this.#fd, from, offset, length, position);
    } catch {
      // A full disk must not stop live messages.
    }
  }
}

function positionOf(table: number, key: number): number {
  return table * TABLE_BYTES + (key % SETS) * SET_BYTES;
}

/** For shards in one process, and for a shard that shares nothing. */
export class NumbersInMemory implements SharedNumbers {
  readonly #tables: Map<number, number>[] = [];

  get(table: number, key: number): number {
    return this.#tables[table]?.get(key) ?? 0;
  }

  set(table: number, key: number, value: number): void {
    this.#tables[table] ??= new Map();
    this.#tables[table].set(key, value);
  }

  clear(table: number, kept?: ReadonlyMap<number, unknown>): void {
    for (const key of this.#tables[table]?.keys() ?? []) if (!kept?.has(key)) this.#tables[table].delete(key);
  }
}
