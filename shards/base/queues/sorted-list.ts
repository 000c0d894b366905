/** Keeps items in order, so that a page can begin at its cursor. They lie in small blocks, and no change moves them all. */
import { partition } from './partition.js';

const MAX_BLOCK = 256;

export interface Order<Item, Key> {
  /** The key of an item must not change while it is in a list. */
  keyOf(item: Item): Key;
  compare(a: Key, b: Key): number;
}

export function byText<Item>(keyOf: (item: Item) => string): Order<Item, string> {
  return { keyOf, compare: (a, b) => (a < b ? -1 : Number(a > b)) };
}

export class SortedList<Item, Key> {
  size = 0;
  readonly #order: Order<Item, Key>;
  /** No block is empty. */
  #blocks: Item[][] = [];
  #changes = 0;

  constructor(order: Order<Item, Key>) {
    this.#order = order;
  }

  add(item: Item): void {
    this.#changes++;
    if (this.size++ === 0) {
      // A `push` would reserve room for 16 more, and a shard may have 100,000 lists of one item.
      this.#blocks = [[item]];
      return;
    }
    const key = this.#order.keyOf(item);
    const at = this.#blockOf(key);
    const block = this.#blocks[at];
    block.splice(this.#countUpTo(block, key), 0, item);
    if (block.length > MAX_BLOCK) this.#blocks.splice(at + 1, 0, block.splice(MAX_BLOCK / 2));
  }

  /** `item` must be in the list. */
  delete(item: Item): void {
    this.#changes++;
    this.size--;
    let at = this.#blockOf(this.#order.keyOf(item));
    // Items with equal keys may span blocks.
    while (!this.#blocks[at].includes(item)) at++;
    const block = this.#blocks[at];
    block.splice(block.indexOf(item), 1);
    if (block.length === 0) this.#blocks.splice(at, 1);
  }

  /** The items behind `key`, or all for null. The list may change between two of them. */
  *after(key: Key | null): Generator<Item, undefined> {
    let last = key;
    // Each round seeks its place anew, and ends when the list has changed.
    for (let changes = -1; changes !== this.#changes && this.size > 0;) {
      changes = this.#changes;
      const start = last;
      let at = start === null ? 0 : this.#blockOf(start);
      for (; changes === this.#changes && at < this.#blocks.length; at++) {
        const block = this.#blocks[at];
        let i = start === null ? 0 : this.#countUpTo(block, start);
        for (; changes === this.#changes && i < block.length; i++) {
          last = this.#order.keyOf(block[i]);
          yield block[i];
        }
      }
    }
  }

  /** The first block that reaches `key`, or else the last. */
  #blockOf(key: Key): number {
    const { keyOf, compare } = this.#order;
    return partition(this.#blocks.length - 1, (at) => compare(keyOf(this.#blocks[at].at(-1)!), key) < 0);
  }

  #countUpTo(block: readonly Item[], key: Key): number {
    const { keyOf, compare } = this.#order;
    return partition(block.length, (i) => compare(keyOf(block[i]), key) <= 0);
  }
}
