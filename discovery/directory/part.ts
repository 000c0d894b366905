/**
 * One node's part of the directory: records by key. Only that node writes them, and the others copy them.
 * Each change gets the next sequence number. The records form a list, ordered by their last change:
 *
 *   floor         oldest                                    newest = sequence
 *     │  forgotten  │ record ─ record ─ tombstone ─ record ─ record
 *
 * So the state is its own log. A copy that is complete up to some sequence number only needs the records
 * after it, however often they changed. A removed record leaves a tombstone, so that copies learn of the
 * removal. The oldest tombstones are dropped, and a copy that stopped before them must be rebuilt.
 */
import { crc32 } from 'node:zlib';

/** The new value of a key. Null means that the key was removed. */
export interface Change {
  readonly key: string;
  readonly value: Buffer | null;
  readonly sequence: number;
}

/** Tombstones that are kept even in a part without records. */
const SPARE_TOMBSTONES = 1024;

class PartRecord {
  readonly key: string;
  value: Buffer | null = null;
  sequence = 0;
  older: PartRecord | null = null;
  newer: PartRecord | null = null;

  constructor(key: string) {
    this.key = key;
  }
}

export class Part {
  /** The sequence number of the last change, or 0. */
  sequence = 0;
  /** The sequence number of the last tombstone that was dropped. */
  floor = 0;
  /** The number of records, without tombstones. */
  count = 0;
  /** The total size of their keys and values. */
  bytes = 0;
  /** The 32-bit sum of the records' hashes. Equal parts have equal sums, and a change rehashes one record. */
  hash = 0;
  /** Includes tombstones, of which there are at most 2 × (`count` + SPARE_TOMBSTONES). */
  readonly #records = new Map<string, PartRecord>();
  #oldest: PartRecord | null = null;
  #newest: PartRecord | null = null;
  #tombstones = 0;

  get(key: string): Buffer | null {
    return this.#records.get(key)?.value ?? null;
  }

  /** Makes the owner's next change. Returns null for the removal of a key that does not exist. */
  write(key: string, value: Buffer | null): Change | null {
    if (value === null && this.get(key) === null) return null;
    const change = { key, value, sequence: this.sequence + 1 };
    this.apply(change);
    return change;
  }

  /** Applies a change. Returns false, and does nothing, unless the change is newer than the part. */
  apply({ key, value, sequence }: Change): boolean {
    if (sequence <= this.sequence) return false;
    let record = this.#records.get(key);
    if (record === undefined) {
      record = new PartRecord(key);
      this.#records.set(key, record);
    } else {
      this.#uncount(record);
      this.#unlink(record);
    }
    record.value = value;
    record.sequence = sequence;
    this.sequence = sequence;
    this.#link(record);
    this.#count(record);
    this.#forget();
    return true;
  }

  /** Marks the part as complete up to `sequence`. The skipped numbers belong to overwritten changes. */
  advanceTo(sequence: number): void {
    if (sequence > this.sequence) this.sequence = sequence;
  }

  /**
   * Returns about `bytes` of the changes after `sequence`, oldest first. A copy that applies them is complete
   * up to `to`. `last` says that no more changes follow.
   */
  since(sequence: number, bytes: number): { changes: Change[]; to: number; last: boolean } {
    let record = this.#firstAfter(sequence);
    const changes: Change[] = [];
    for (let left = bytes; record !== null && left > 0; record = record.newer) {
      changes.push({ key: record.key, value: record.value, sequence: record.sequence });
      left -= sizeOf(record);
    }
    const last = record === null;
    return { changes, to: last ? this.sequence : changes[changes.length - 1].sequence, last };
  }

  /** Yields the records without tombstones, in the order of their last changes. */
  *live(): Generator<{ key: string; value: Buffer }> {
    for (let record = this.#oldest; record !== null; record = record.newer)
      if (record.value !== null) yield { key: record.key, value: record.value };
  }

  /** Searches from the newest record, because most requests are for a few recent changes. */
  #firstAfter(sequence: number): PartRecord | null {
    if (sequence === 0) return this.#oldest;
    let first: PartRecord | null = null;
    for (let record = this.#newest; record !== null && record.sequence > sequence; record = record.older)
      first = record;
    return first;
  }

  #link(record: PartRecord): void {
    record.older = this.#newest;
    record.newer = null;
    if (this.#newest === null) this.#oldest = record;
    else this.#newest.newer = record;
    this.#newest = record;
  }

  #unlink(record: PartRecord): void {
    if (record.older === null) this.#oldest = record.newer;
    else record.older.newer = record.newer;
    if (record.newer === null) this.#newest = record.older;
    else record.newer.older = record.older;
  }

  #count(record: PartRecord): void {
    if (record.value === null) this.#tombstones++;
    else {
      this.count++;
      this.bytes += sizeOf(record);
      this.hash = (this.hash + hashOf(record)) >>> 0;
    }
  }

  #uncount(record: PartRecord): void {
    if (record.value === null) this.#tombstones--;
    else {
      this.count--;
      this.bytes -= sizeOf(record);
      this.hash = (this.hash - hashOf(record)) >>> 0;
    }
  }

  #forget(): void {
    // Drop half of the tombstones at a time, so that many removals share one walk over the records.
    const enough = this.count + SPARE_TOMBSTONES;
    if (this.#tombstones <= 2 * enough) return;
    for (let record = this.#oldest; record !== null && this.#tombstones > enough;) {
      const { newer } = record;
      if (record.value === null) {
        this.floor = record.sequence;
        this.#tombstones--;
        this.#unlink(record);
        this.#records.delete(record.key);
      }
      record = newer;
    }
  }
}

function sizeOf({ key, value }: { key: string; value: Buffer | null }): number {
  return key.length + (value?.length ?? 0);
}

/** CRC-32 is linear, so changes could cancel out in a sum. The finalizer of MurmurHash3 mixes the bits. */
function hashOf({ key, value, sequence }: PartRecord): number {
  let h = crc32(value!, (crc32(key) ^ key.length) >>> 0) ^ Math.imul(sequence, 0x9e3779b1);
  h = Math.imul(h ^ (h >>> 16), 0x85ebca6b);
  h = Math.imul(h ^ (h >>> 13), 0xc2b2ae35);
  return (h ^ (h >>> 16)) >>> 0;
}
