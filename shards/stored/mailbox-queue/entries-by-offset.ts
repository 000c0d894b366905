/**
 * The messages of a mailbox by offset, while its journal is read. They take no more memory than in the
 * mailbox.
 *
 * Offsets are grouped in pages. A dense page is a block with one row for each offset. A sparse page holds
 * objects, because a block takes 96 KiB.
 */
import { EntryBlock, ROWS } from './entry-block.js';
import type { MailboxEntry } from './mailbox-entry.js';
import { spareEntry } from './mailbox-entry.js';

/**
 * This many objects take about as much memory as a block. A block turns back into objects at half as many.
 */
const MAX_OBJECTS = 256;

/** The objects are sorted by offset. */
type Page = EntryBlock | MailboxEntry[];

export class EntriesByOffset {
  readonly #pages = new Map<number, Page>();

  /** An object for the message, or null. A caller that changes it must `set` it. */
  get(offset: number): MailboxEntry | null {
    const page = this.#pages.get(pageOf(offset));
    if (page instanceof EntryBlock) return page.get(offset % ROWS);
    const entry = page?.[indexIn(page, offset)];
    return entry?.offset === offset ? entry : null;
  }

  /** Stores `entry`, replacing any entry at its offset. The caller must not use the object afterwards. */
  set(entry: MailboxEntry): void {
    const number = pageOf(entry.offset);
    const page = this.#pages.get(number);
    if (page === undefined) this.#pages.set(number, [entry]);
    else if (page instanceof EntryBlock) putInto(page, entry);
    else {
      const at = indexIn(page, entry.offset);
      if (at === page.length || page[at].offset === entry.offset) page[at] = entry;
      else page.splice(at, 0, entry);
      if (page.length > MAX_OBJECTS) this.#pages.set(number, blockOf(page));
    }
  }

  delete(offset: number): void {
    const number = pageOf(offset);
    const page = this.#pages.get(number);
    if (page instanceof EntryBlock) {
      if (page.has(offset % ROWS)) page.clear(offset % ROWS);
      if (page.count < MAX_OBJECTS / 2) this.#pages.set(number, page.unpack());
    } else if (page !== undefined) {
      const at = indexIn(page, offset);
      if (page[at]?.offset === offset) spareEntry(page.splice(at, 1)[0]);
      if (page.length === 0) this.#pages.delete(number);
    }
  }

  /** As `EntryBlock.moveTimes`. */
  moveTimes(before: number, by: number): void {
    for (const page of this.#pages.values()) {
      if (page instanceof EntryBlock) page.moveTimes(before, by);
      else for (const entry of page) if (entry.storedAt <= before) entry.moveTimes(by);
    }
  }

  /** Takes the messages out, in the order of their offsets. */
  *drain(): Generator<MailboxEntry> {
    for (const number of [...this.#pages.keys()].sort((a, b) => a - b)) {
      const page = this.#pages.get(number)!;
      this.#pages.delete(number);
      yield* page instanceof EntryBlock ? page.unpack() : page;
    }
  }
}

function pageOf(offset: number): number {
  return Math.floor(offset / ROWS);
}

/** The index of the first entry with this offset or a higher one. */
function indexIn(entries: readonly MailboxEntry[], offset: number): number {
  let low = 0;
  for (let high = entries.length; low < high;) {
    const middle = (low + high) >> 1;
    if (entries[middle].offset < offset) low = middle + 1;
    else high = middle;
  }
  return low;
}

function putInto(block: EntryBlock, entry: MailboxEntry): void {
  const row = entry.offset % ROWS;
  if (!block.has(row)) block.count++;
  const keepsObject = block.set(row, entry);
  if (!keepsObject) spareEntry(entry);
}

function blockOf(entries: readonly MailboxEntry[]): EntryBlock {
  const block = EntryBlock.take();
  block.end = ROWS;
  for (const entry of entries) putInto(block, entry);
  return block;
}
