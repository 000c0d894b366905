/**
 * The messages of one lane that are ready, in their order. Of a long row those far from its front lie packed:
 *
 *   objects, KEPT at least ── seam ── objects that came in this turn
 *                               └─ stands for those that are packed
 */
import { EntryList } from './entry-list.js';
import { MailboxEntry } from './mailbox-entry.js';
import { type EntryIndex, PackedEntries } from './packed-entries.js';
import { spareEntry } from './spare-entries.js';

/** Messages at the front of a lane that stay objects: what is soon handed out is not worth packing. */
const KEPT = 1024;
/** What failed comes back to the front: so many are passed over to find one that did not. */
const LOOKED_AT = 1000;
/** Taken out of the packed at once. */
const UNPACKED = 64;

export class ReadyLane {
  readonly #kept: number;
  readonly #list: EntryList;
  readonly #packed: PackedEntries;
  /** In the list while something is packed, or was a moment ago; else null. */
  #seam: MailboxEntry | null;
  /** Objects in the list. */
  #length: number;

  constructor(index: EntryIndex, kept = KEPT) {
    this.#kept = kept;
    this.#list = new EntryList();
    this.#packed = new PackedEntries(index);
    this.#seam = null;
    this.#length = 0;
  }

  get head(): MailboxEntry | null {
    while (this.#seam !== null && this.#list.head === this.#seam) this.#unpack();
    return this.#list.head;
  }

  /** The first that never failed, if at most LOOKED_AT stand before it, and none of its key: after a restart that need not hold it. */
  fresh(): MailboxEntry | null {
    const passed = new Set<string>();
    let entry = this.head;
    for (let i = 0; i < LOOKED_AT && entry !== null; i++) {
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

  /** Puts `entry` in the order of offsets among those from `first` on, but before all that are packed. */
  restore(entry: MailboxEntry, first: MailboxEntry | null): void {
    let next = first;
    while (next !== null && next !== this.#seam && next.offset < entry.offset) next = next.next;
    this.#length++;
    this.#list.insert(entry, next);
  }

  remove(entry: MailboxEntry): void {
    if (this.#packed.remove(entry)) return;
    this.#length--;
    this.#list.remove(entry);
  }

  /** Packs what stands far behind; true when it did. Nobody may refer to what is ready from before. */
  pack(): boolean {
    if (this.#seam === null) {
      if (this.#length <= 2 * this.#kept) return false;
      let next = this.#list.head;
      for (let i = 0; i < this.#kept; i++) next = next!.next;
      this.#seam = new MailboxEntry();
      this.#list.insert(this.#seam, next);
    }
    let packed = false;
    for (let entry = this.#seam.next; entry !== null; entry = this.#seam.next) {
      this.#length--;
      this.#list.remove(entry);
      this.#packed.push(entry);
      spareEntry(entry);
      packed = true;
    }
    return packed;
  }

  #unpack(): void {
    for (let i = 0; i < UNPACKED; i++) {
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
