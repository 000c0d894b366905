/** A binary heap of items by due time. Equal times keep their insertion order. Infinity is not stored. */

/** An item knows its index, so it can be deleted at any time. It can be in only one heap. */
export interface HeapItem {
  heapAt: number;
}

export class DeadlineHeap<T extends HeapItem> {
  readonly #items: T[] = [];
  readonly #times: number[] = [];
  /** Insertion numbers, which break ties. */
  readonly #orders: number[] = [];
  #pushed = 0;

  get size(): number {
    return this.#items.length;
  }

  /** When the earliest is due; Infinity when there is none. */
  get first(): number {
    return this.#times.length === 0 ? Number.POSITIVE_INFINITY : this.#times[0];
  }

  /** The earliest, whether or not it is due; null when there is none. */
  peek(): T | null {
    return this.#items.length === 0 ? null : this.#items[0];
  }

  push(item: T, time: number): void {
    if (time !== Number.POSITIVE_INFINITY) this.#rise(this.#items.length, item, time, this.#pushed++);
  }

  /** The earliest, if it is due at `now`; else null. */
  pop(now: number): T | null {
    if (this.first > now) return null;
    const item = this.#items[0];
    this.delete(item);
    return item;
  }

  has(item: T): boolean {
    return this.#items[item.heapAt] === item;
  }

  /** Returns false when the item is not in the heap. */
  delete(item: T): boolean {
    const at = item.heapAt;
    if (!this.has(item)) return false;
    const last = this.#items.pop()!;
    const time = this.#times.pop()!;
    const order = this.#orders.pop()!;
    if (last !== item) this.#rise(this.#sink(at, time, order), last, time, order);
    return true;
  }

  /** Moves earlier items up into the hole at `at`, and returns the hole's new index. */
  #sink(at: number, time: number, order: number): number {
    const size = this.#items.length;
    for (let child = 2 * at + 1; child < size; child = 2 * at + 1) {
      if (child + 1 < size && this.#isBefore(child + 1, this.#times[child], this.#orders[child])) child++;
      if (!this.#isBefore(child, time, order)) break;
      this.#set(at, this.#items[child], this.#times[child], this.#orders[child]);
      at = child;
    }
    return at;
  }

  /** Puts the item into the hole at `at`, or higher up. */
  #rise(at: number, item: T, time: number, order: number): void {
    while (at > 0) {
      const parent = (at - 1) >>> 1;
      if (this.#isBefore(parent, time, order)) break;
      this.#set(at, this.#items[parent], this.#times[parent], this.#orders[parent]);
      at = parent;
    }
    this.#set(at, item, time, order);
  }

  #isBefore(at: number, time: number, order: number): boolean {
    const own = this.#times[at];
    return own < time || (own === time && this.#orders[at] < order);
  }

  #set(at: number, item: T, time: number, order: number): void {
    this.#items[at] = item;
    this.#times[at] = time;
    this.#orders[at] = order;
    item.heapAt = at;
  }
}
