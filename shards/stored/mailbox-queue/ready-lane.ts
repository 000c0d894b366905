/**
 * The ready messages of one lane, in order. In a long lane, messages far from the front are packed:
 *
 *   objects, KEPT at least ── seam ── objects that came in this cycle
 *                               └─ placeholder for the packed messages
 */

import { EntryBlock, ROWS } from './entry-block.js';
import { EntryList } from './entry-list.js';
import { MailboxEntry, spareEntry } from './mailbox-entry.js';
import { OffsetIndex } from './offset-index.js';

/** This many messages at the front stay objects. They leave too soon to be worth packing. */
const KEPT = 1024;
/** Failed messages return to the front. `fresh` skips at most this many of them. */
const MAX_SKIPPED = 1000;
/** Messages unpacked at a time. */
const UNPACK_BATCH = 64;
/** A new block takes about as long as packing this many messages. */
const BLOCK_WORK = 256;

type KeyVisitor = (key: string, offset: number) => void;

export class ReadyLane {
  readonly #kept: number;
  readonly #list = new EntryList();
  readonly #packed: PackedEntries;
  /** The placeholder for the packed messages in the list. Null once they are all unpacked. */
  #seam: MailboxEntry | null = null;
  /** Objects in the list. */
  #length = 0;
  /** The entry restored last. Entries mostly return in rising or falling order, so the next search starts there. */
  #restored: MailboxEntry | null = null;

  constructor(index: EntryIndex, kept = KEPT) {
    this.#kept = kept;
    this.#packed = new PackedEntries(index);
  }

  get head(): MailboxEntry | null {
    while (this.#seam !== null && this.#list.head === this.#seam) this.#unpack();
    return this.#list.head;
  }

  /** Whether `pack` would pack a new message. */
  get isLong(): boolean {
    return this.#seam !== null || this.#length > 2 * this.#kept;
  }

  /** Whether no message ahead of `entry` has its key. False if packed messages hide the answer. */
  isFirstOfKey(entry: MailboxEntry): boolean {
    for (let ahead = entry.previous; ahead !== null; ahead = ahead.previous)
      if (ahead.key === entry.key || ahead === this.#seam) return false;
    return entry.block === null;
  }

  /** Visits the keys that its messages have yet to take, in order. A key may be ''. */
  eachKey(visit: KeyVisitor): void {
    for (let entry = this.#list.head; entry !== null; entry = entry.next) {
      if (entry === this.#seam) this.#packed.eachKey(visit);
      else if (!entry.holdsKey) visit(entry.key, entry.offset);
    }
  }

  /**
   * The first message that never failed, among the first MAX_SKIPPED. It must not overtake a message with its
   * key, because after a restart that message may not hold the key yet.
   */
  fresh(): MailboxEntry | null {
    const passed = new Set<string>();
    let entry = this.head;
    for (let i = 0; i < MAX_SKIPPED && entry !== null; i++) {
      if (entry === this.#seam) {
        const before: MailboxEntry = entry.previous!;
        this.#unpack();
        entry = before.next;
      } else if (entry.failures === 0 && !passed.has(entry.key)) return entry;
      else {
        if (entry.key !== '') passed.add(entry.key);
        entry = entry.next;
      }
    }
    return null;
  }

  append(entry: MailboxEntry): void {
    this.#length++;
    this.#list.append(entry);
  }

  prepend(entry: MailboxEntry): void {
    this.#length++;
    this.#list.prepend(entry);
  }

  /** Inserts `entry` in offset order, searching both ways from `first`, but before all packed messages. */
  restore(entry: MailboxEntry, first = this.#restored ?? this.head): void {
    let next = first;
    while (next?.previous != null && next.offset > entry.offset) next = next.previous;
    while (next !== null && next !== this.#seam && next.offset < entry.offset) next = next.next;
    this.#length++;
    this.#list.insert(entry, next);
    this.#restored = entry;
  }

  remove(entry: MailboxEntry): void {
    if (this.#restored === entry) this.#restored = null;
    if (this.#packed.remove(entry)) return;
    this.#length--;
    this.#list.remove(entry);
  }

  /**
   * Packs the messages far from the front. Returns the work that this took, counted in messages. Invalidates
   * references to ready entries.
   */
  pack(): number {
    if (!this.isLong) return 0;
    if (this.#seam === null) {
      let next = this.#list.head;
      for (let i = 0; i < this.#kept; i++) next = next!.next;
      this.#seam = new MailboxEntry();
      this.#list.insert(this.#seam, next);
    }
    const { blocks } = this.#packed;
    let packed = 0;
    for (let entry = this.#seam.next; entry !== null; entry = this.#seam.next) {
      this.#length--;
      this.#list.remove(entry);
      this.#packed.push(entry);
      spareEntry(entry);
      packed++;
    }
    if (packed > 0) this.#restored = null;
    return packed + BLOCK_WORK * (this.#packed.blocks - blocks);
  }

  #unpack(): void {
    for (let i = 0; i < UNPACK_BATCH; i++) {
      const entry = this.#packed.shift();
      if (entry === null) {
        this.#list.remove(this.#seam!);
        this.#seam = null;
        return;
      }
      this.#length++;
      this.#list.insert(entry, this.#seam);
    }
  }
}

/** The object of each message of a mailbox, or its block if it has no object. */
export type EntryIndex = OffsetIndex<MailboxEntry | EntryBlock>;

/**
 * The far end of a long lane, first in, first out. Messages are numbers in typed arrays here. As objects, a
 * backlog of a million would cost more in garbage collection than in storing. Messages that are not plain
 * (see `isPlain`) keep their objects.
 */
export class PackedEntries {
  readonly #blocks: EntryBlock[] = [];
  readonly #index: EntryIndex;

  constructor(index: EntryIndex = new OffsetIndex()) {
    this.#index = index;
  }

  get blocks(): number {
    return this.#blocks.length;
  }

  eachKey(visit: KeyVisitor): void {
    for (const block of this.#blocks)
      for (let row = block.first; row < block.end; row++) visit(block.wantedKeyOf(row), block.offsetOf(row));
  }

  /** Appends a ready message. The object of a plain message may be reused afterwards. */
  push(entry: MailboxEntry): void {
    let block = this.#blocks.at(-1);
    if (block === undefined || block.end === ROWS) {
      block = EntryBlock.take();
      block.party = entry.party;
      this.#blocks.push(block);
    }
    if (block.push(entry)) entry.block = block;
    else this.#index.set(entry.offset, block);
  }

  /** Removes a message that expires or skips the queue. Returns false if it is not packed. */
  remove(entry: MailboxEntry): boolean {
    const { block } = entry;
    if (block === null) return false;
    entry.block = null;
    block.clear(block.rowOf(entry.offset));
    // Free an empty block now, since earlier messages may stay long. Keep the last block while it has room.
    if (block.count === 0 && (block.end === ROWS || block !== this.#blocks.at(-1))) {
      this.#blocks.splice(this.#blocks.indexOf(block), 1);
      block.free();
    }
    return true;
  }

  /** Removes and returns the first message, or null. */
  shift(): MailboxEntry | null {
    for (let block = this.#blocks[0]; block !== undefined; block = this.#blocks[0]) {
      const row = block.first++;
      const entry = block.get(row);
      if (entry !== null) {
        entry.block = null;
        this.#index.set(entry.offset, entry);
        // The block must not keep a large frame alive.
        block.clear(row);
      }
      if (block.first === block.end) {
        this.#blocks.shift();
        block.free();
      }
      if (entry !== null) return entry;
    }
    return null;
  }
}
