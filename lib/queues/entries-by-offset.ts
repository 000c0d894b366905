/** The messages of a mailbox while its journal is read: found by offset, and in as little memory as those that wait far behind in a backlog. */
import { EntryBlock, ROWS } from './entry-block.js';
import type { MailboxEntry } from './mailbox-entry.js';

const LEAST_SLOTS = 16;
const EMPTY = 0;
/** A slot whose message was deleted; a search goes on behind it. */
const DELETED = -1;

export class EntriesByOffset {
  size: number;
  /** Null: all messages of the block were deleted. */
  readonly #blocks: (EntryBlock | null)[];
  /** A hash table of rows, each plus one; at most half of its slots are taken. */
  #slots: Int32Array;
  #taken: number;

  constructor() {
    this.size = 0;
    this.#blocks = [];
    this.#slots = new Int32Array(LEAST_SLOTS);
    this.#taken = 0;
  }

  /** An object that stands for the message; null when there is none. Changes count once it is `set`. */
  get(offset: number): MailboxEntry | null {
    const slot = this.#find(offset);
    if (slot < 0) return null;
    const row = this.#slots[slot] - 1;
    return this.#blockOf(row).get(row % ROWS);
  }

  /** Takes `entry` in, instead of the one with its offset. Its object may be used for another message. */
  set(entry: MailboxEntry): void {
    const slot = this.#find(entry.offset);
    if (slot >= 0) {
      const row = this.#slots[slot] - 1;
      this.#blockOf(row).set(row % ROWS, entry);
      return;
    }
    let block = this.#blocks.at(-1);
    if (block == null || block.end === ROWS) {
      block = EntryBlock.take();
      this.#blocks.push(block);
    }
    const row = (this.#blocks.length - 1) * ROWS + block.end;
    block.push(entry);
    this.size++;
    const free = -1 - slot;
    if (this.#slots[free] === EMPTY) this.#taken++;
    this.#slots[free] = row + 1;
    if (2 * this.#taken > this.#slots.length) this.#rehash();
  }

  delete(offset: number): void {
    const slot = this.#find(offset);
    if (slot < 0) return;
    const row = this.#slots[slot] - 1;
    const at = Math.floor(row / ROWS);
    const block = this.#blockOf(row);
    this.#slots[slot] = DELETED;
    this.size--;
    block.clear(row % ROWS);
    if (block.count > 0 || block.end < ROWS) return;
    this.#blocks[at] = null;
    block.free();
  }

  /** As `EntryBlock.moveTimes`. */
  moveTimes(before: number, by: number): void {
    for (const block of this.#blocks) block?.moveTimes(before, by);
  }

  /** Takes the messages out, in the order of their offsets. */
  *drain(): Generator<MailboxEntry> {
    const offsets = new Float64Array(this.size);
    let count = 0;
    for (const block of this.#blocks)
      for (let row = 0; block !== null && row < block.end; row++)
        if (block.has(row)) offsets[count++] = block.offsetOf(row);
    for (const offset of offsets.sort()) {
      const entry = this.get(offset)!;
      this.delete(offset);
      yield entry;
    }
  }

  #blockOf(row: number): EntryBlock {
    return this.#blocks[Math.floor(row / ROWS)]!;
  }

  /** The slot of the message; negative (minus one, minus a free slot) when there is none. */
  #find(offset: number): number {
    const slots = this.#slots;
    const mask = slots.length - 1;
    let free = -1;
    for (let slot = hashOf(offset) & mask; ; slot = (slot + 1) & mask) {
      const found = slots[slot];
      if (found === EMPTY) return -1 - (free < 0 ? slot : free);
      if (found === DELETED) {
        if (free < 0) free = slot;
      } else if (this.#blockOf(found - 1).offsetOf((found - 1) % ROWS) === offset) return slot;
    }
  }

  /** Into a table that has room for as many again. */
  #rehash(): void {
    const old = this.#slots;
    let length = LEAST_SLOTS;
    while (length < 4 * this.size) length *= 2;
    this.#slots = new Int32Array(length);
    this.#taken = this.size;
    for (const found of old) {
      if (found <= 0) continue;
      const offset = this.#blockOf(found - 1).offsetOf((found - 1) % ROWS);
      this.#slots[-1 - this.#find(offset)] = found;
    }
  }
}

/** Scatters offsets, which mostly count up. In neighbouring slots they would form one run, and a search for a missing offset would walk all of it. */
function hashOf(offset: number): number {
  const mixed = Math.imul(offset ^ (offset / 2 ** 32), 0x9e3779b1);
  return mixed ^ (mixed >>> 15);
}
