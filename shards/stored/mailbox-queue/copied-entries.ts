/**
 * The messages of a mailbox's copy, by offset. A large copy packs them into blocks as a long lane does,
 * because each garbage collection slows down with the size of the heap.
 */
import type { Strides } from '../../base/queues/chores.js';
import { type ChecksumVisitor, EntryBlock, ROWS, visitChecksums } from './entry-block.js';
import { isPlain, type MailboxEntry, spareEntry } from './mailbox-entry.js';
import { OffsetIndex, type OffsetWindow } from './offset-index.js';

/** A block with fewer messages turns back into objects, which then take less memory. */
const LEAST_IN_BLOCK = 128;

export class CopiedEntries {
  readonly #index = new OffsetIndex<MailboxEntry | EntryBlock>();
  /** `pack` has passed all offsets below this one. */
  #packedBelow = 0;
  /** The number of messages from `#packedBelow` on. */
  #unpacked = 0;
  /** The size of all frames. */
  bytes = 0;

  get size(): number {
    return this.#index.size;
  }

  /** One more than the highest offset ever added. */
  get end(): number {
    return this.#index.end;
  }

  /** Whether `pack` has something to do. */
  get isPackable(): boolean {
    return this.#unpacked >= ROWS;
  }

  has(offset: number): boolean {
    return this.#index.get(offset) !== undefined;
  }

  /** See `OffsetIndex.next`. */
  next(from: number): number {
    return this.#index.next(from);
  }

  /** See `OffsetIndex.keys`. */
  keys(): Iterable<number> {
    return this.#index.keys();
  }

  /** See `OffsetIndex.window`. */
  window(from: number, to: number, most: number): OffsetWindow {
    return this.#index.window(from, to, most);
  }

  visitChecksums(visit: ChecksumVisitor): Strides {
    return visitChecksums(this.#index, visit);
  }

  /** Moves all messages into the empty index of a mailbox, as they are. */
  moveTo(index: OffsetIndex<MailboxEntry | EntryBlock>): void {
    index.takeAll(this.#index);
    this.bytes = 0;
    this.#unpacked = 0;
  }

  /** As `Mailbox.peek`. */
  peek(offset: number): MailboxEntry | null {
    const found = this.#index.get(offset) ?? null;
    return found instanceof EntryBlock ? found.get(found.rowOf(offset)) : found;
  }

  /** Adds a message at an offset that has none. */
  add(entry: MailboxEntry): void {
    this.#index.set(entry.offset, entry);
    this.bytes += entry.size;
    if (entry.offset >= this.#packedBelow) this.#unpacked++;
  }

  /** Removes and returns a message. Null if there is none at this offset. */
  take(offset: number): MailboxEntry | null {
    const found = this.#index.get(offset);
    if (found === undefined) return null;
    this.#index.delete(offset);
    if (offset >= this.#packedBelow) this.#unpacked--;
    const entry = found instanceof EntryBlock ? this.#takeRow(found, found.rowOf(offset)) : found;
    this.bytes -= entry.size;
    return entry;
  }

  #takeRow(block: EntryBlock, row: number): MailboxEntry {
    const entry = block.get(row)!;
    block.clear(row);
    this.#unpackIfSparse(block);
    return entry;
  }

  /** As `Mailbox.entriesIn`. */
  entriesIn(segment: number): Iterable<MailboxEntry | null> {
    return this.#index.select((found, offset) => {
      if (!(found instanceof EntryBlock)) return found.segment === segment ? found : null;
      const row = found.rowOf(offset);
      return found.segmentOf(row) === segment ? found.get(row) : null;
    });
  }

  /** As `Mailbox.save`. */
  save(entry: MailboxEntry): void {
    const found = this.#index.get(entry.offset);
    if (found instanceof EntryBlock) found.save(entry);
  }

  /** Packs the messages that fill whole blocks. No reference to an entry may remain. */
  pack(): void {
    for (; this.isPackable; this.#unpacked -= ROWS) {
      const block = EntryBlock.take();
      for (let i = 0; i < ROWS; i++) {
        const offset = this.#index.next(this.#packedBelow);
        const entry = this.#index.get(offset) as MailboxEntry;
        this.#packedBelow = offset + 1;
        if (!isPlain(entry)) continue;
        block.push(entry);
        this.#index.set(offset, block);
        spareEntry(entry);
      }
      this.#unpackIfSparse(block);
    }
  }

  #unpackIfSparse(block: EntryBlock): void {
    if (block.count >= LEAST_IN_BLOCK) return;
    for (const entry of block.unpack()) this.#index.set(entry.offset, entry);
  }
}
