/**
 * Messages that wait far behind in a long row, first in, first out: as numbers in typed arrays rather than as objects, of which a backlog of a million
 * would keep the garbage collector busy for longer than storing them takes. Those of which there is more to say than when they came keep their objects.
 */

import { EntryBlock, ROWS } from './entry-block.js';
import type { MailboxEntry } from './mailbox-entry.js';
import { OffsetIndex } from './offset-index.js';

/** The object of each message of a mailbox, or its block if it has no object. */
export type EntryIndex = OffsetIndex<MailboxEntry | EntryBlock>;

export class PackedEntries {
  readonly #blocks: EntryBlock[];
  readonly #index: EntryIndex;

  constructor(index: EntryIndex = new OffsetIndex()) {
    this.#blocks = [];
    this.#index = index;
  }

  /** Takes in what is ready; the object of what `isPlain` is of no more use. */
  push(entry: MailboxEntry): void {
    let block = this.#blocks.at(-1);
    if (block === undefined || block.end === ROWS) {
      block = EntryBlock.take();
      this.#blocks.push(block);
    }
    if (block.push(entry)) entry.block = block;
    else this.#index.set(entry.offset, block);
  }

  /** Takes out one that expires, or is handed out ahead of its turn. False: it is not here. */
  remove(entry: MailboxEntry): boolean {
    const { block } = entry;
    if (block === null) return false;
    entry.block = null;
    block.clear(block.rowOf(entry.offset));
    // What waits in front may stay for long; the last block is kept while it has room for more.
    if (block.count === 0 && (block.end === ROWS || block !== this.#blocks.at(-1))) {
      this.#blocks.splice(this.#blocks.indexOf(block), 1);
      block.free();
    }
    return true;
  }

  /** The first; null when there is none. */
  shift(): MailboxEntry | null {
    for (let block = this.#blocks[0]; block !== undefined; block = this.#blocks[0]) {
      const row = block.first++;
      const entry = block.get(row);
      if (entry !== null) {
        entry.block = null;
        this.#index.set(entry.offset, entry);
        // What is large is not kept alive by its neighbours.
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
