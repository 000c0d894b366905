/**
 * A binary heap of items by due time. Equal times keep their insertion order. Infinity is not stored. New items lie
 * unsorted behind the heap until somebody needs their order, because most are deleted before.
 */

/** Sorting this many at once takes some 0.1 ms. */
const MAX_UNSORTED = 2048;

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
  /** The items below this index form the heap. */
  #sorted = 0;
  /** No unsorted item is due before this time. */
  #unsortedFrom = Number.POSITIVE_INFINITY;

  get size(): number {
    return this.#items.length;
  }

  /** When the earliest is due; Infinity when there is none. */
  get first(): number {
    this.#sort();
    return this.notBefore;
  }

  /** Like `first`, but it sorts nothing, and may be too early. */
  get notBefore(): number {
    return this.#sorted === 0 ? this.#unsortedFrom : Math.min(this.#times[0], this.#unsortedFrom);
  }

  hasDue(now: number): boolean {
    return this.notBefore <= now && this.first <= now;
  }

  /** The earliest, whether or not it is due; null when there is none. */
  peek(): T | null {
    this.#sort();
    return this.#items.length === 0 ? null : this.#items[0];
  }

  push(item: T, time: number): void {
    if (time === Number.POSITIVE_INFINITY) return;
    if (this.size - this.#sorted === MAX_UNSORTED) this.#sort();
    this.#set(this.size, item, time, this.#pushed++);
    this.#unsortedFrom = Math.min(this.#unsortedFrom, time);
  }

  /** The earliest, if it is due at `now`; else null. */
  pop(now: number): T | null {
    if (!this.hasDue(now)) return null;
    const item = this.#items[0];
    this.delete(item);
    return item;
  }

  has(item: T): boolean {
    // A negative index would be a slow look-up of a property.
    return item.heapAt >= 0 && this.#items[item.heapAt] === item;
  }

  /** Returns false when the item is not in the heap. */
  delete(item: T): boolean {
    let hole = item.heapAt;
    if (!this.has(item)) return false;
    // The last item of the heap fills a hole in the heap, and the last of all fills a hole behind it.
    if (hole < this.#sorted) {
      const last = --this.#sorted;
      const time = this.#times[last];
      const order = this.#orders[last];
      if (last !== hole) this.#rise(this.#sink(hole, time, order), this.#items[last], time, order);
      hole = last;
    }
    const moved = this.#items.pop()!;
    const time = this.#times.pop()!;
    const order = this.#orders.pop()!;
    if (hole < this.size) this.#set(hole, moved, time, order);
    if (this.#sorted === this.size) this.#unsortedFrom = Number.POSITIVE_INFINITY;
    return true;
  }

  #sort(): void {
    for (let at = this.#sorted; at < this.size; at++)
      this.#rise(at, this.#items[at], this.#times[at], this.#orders[at]);
    this.#sorted = this.size;
    this.#unsortedFrom = Number.POSITIVE_INFINITY;
  }

  /** Moves earlier items up into the hole at `at`, and returns the hole's new index. */
  #sink(at: number, time: number, order: number): number {
    const size = this.#sorted;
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
