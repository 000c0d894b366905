/**
 * Values in the order of their offsets. A walk remembers only one offset, so it can pause while values come
 * and go. Unlike a Map, the index never copies all its values to grow.
 */

import { partition } from '../../base/queues/partition.js';

/** Offsets in a page. */
const PAGE = 128;
/** `select` passes over this many values in one stride. */
const SKIPPED_PER_STRIDE = 8;

interface Page<T> {
  readonly first: number;
  readonly values: (T | undefined)[];
  count: number;
}

/** The offsets `[from, to)`. */
export type OffsetRange = [from: number, to: number];

/** The ranges of all offsets in `[from, to)` that have a value. */
export interface OffsetWindow {
  readonly from: number;
  readonly to: number;
  readonly ranges: readonly OffsetRange[];
}

export class OffsetIndex<T> {
  size = 0;
  /** One more than the highest offset ever set. */
  end = 0;
  /** In order. Only the last one may be empty. */
  #pages: Page<T>[] = [];
  /** Where the last search ended. */
  #hint = 0;

  /** Takes all values of `other`. This index must be empty. */
  takeAll(other: OffsetIndex<T>): void {
    [this.#pages, other.#pages] = [other.#pages, []];
    [this.size, other.size] = [other.size, 0];
    this.end = other.end;
  }

  get(offset: number): T | undefined {
    const page = this.#pages.at(this.#search(offset));
    return page === undefined || offset < page.first ? undefined : page.values[offset - page.first];
  }

  set(offset: number, value: T): void {
    const page = this.#pageFor(offset);
    if (page.values[offset - page.first] === undefined) {
      page.count++;
      this.size++;
    }
    page.values[offset - page.first] = value;
    if (offset >= this.end) this.end = offset + 1;
  }

  delete(offset: number): void {
    if (this.get(offset) === undefined) return;
    const at = this.#search(offset);
    const page = this.#pages[at];
    page.values[offset - page.first] = undefined;
    this.size--;
    if (--page.count === 0 && at < this.#pages.length - 1) this.#pages.splice(at, 1);
  }

  /** The lowest offset from `from` on that has a value; Infinity: there is none. */
  next(from: number): number {
    for (let at = this.#search(from); at < this.#pages.length; at++) {
      const { first, values } = this.#pages[at];
      for (let i = Math.max(0, from - first); i < values.length; i++)
        if (values[i] !== undefined) return first + i;
    }
    return Number.POSITIVE_INFINITY;
  }

  /** In order, within `[from, to)`. The index may change between two of them. */
  *keys(from = 0, to: number = Number.POSITIVE_INFINITY): Generator<number> {
    for (let offset = this.next(from); offset < to; offset = this.next(offset + 1)) yield offset;
  }

  /**
   * The results of `pick` that are not null, for the offsets below the present `end`. It yields one null for
   * several other values, so that a chore can pause. Each yield allocates. The index may change at a yield.
   */
  *select<R>(pick: (value: T, offset: number) => R | null): Generator<R | null> {
    const { end } = this;
    let skipped = 0;
    for (let offset = this.next(0); offset < end; offset = this.next(offset + 1)) {
      const picked = pick(this.get(offset)!, offset);
      if (picked !== null || ++skipped % SKIPPED_PER_STRIDE === 0) yield picked;
    }
  }

  /** At most `most` ranges that cover all offsets. If that is too few, the last one includes gaps. */
  ranges(most: number): OffsetRange[] {
    const { ranges, to } = this.window(0, this.end, most);
    if (to < this.end) ranges[most - 1][1] = this.end;
    return [...ranges];
  }

  /** The window ends before `to` if it would need more than `most` ranges. */
  window(from: number, to: number, most: number): OffsetWindow {
    const ranges: OffsetRange[] = [];
    for (let at = this.#search(from); at < this.#pages.length && this.#pages[at].first < to; at++) {
      const { first, values, count } = this.#pages[at];
      const start = Math.max(from, first);
      const end = Math.min(to, first + values.length);
      if (count === PAGE) addRange(ranges, start, end);
      else
        for (let offset = start; offset < end; offset++)
          if (values[offset - first] !== undefined) addRange(ranges, offset, offset + 1);
      if (ranges.length > most) return { from, to: ranges[most][0], ranges: ranges.slice(0, most) };
    }
    return { from, to, ranges };
  }

  #pageFor(offset: number): Page<T> {
    const pages = this.#pages;
    const at = this.#search(offset);
    if (at < pages.length && pages[at].first <= offset) return pages[at];
    // An empty array would grow by 16 spare slots, and many mailboxes hold a single message.
    const values = new Array<T | undefined>((offset % PAGE) + 1);
    const page: Page<T> = { first: offset - (offset % PAGE), values, count: 0 };
    if (this.size === 0) this.#pages = [page];
    else if (at === pages.length && pages[at - 1].count === 0) pages[at - 1] = page;
    else pages.splice(at, 0, page);
    return page;
  }

  /** The index of the first page that ends after `offset`. */
  #search(offset: number): number {
    const pages = this.#pages;
    const hint = this.#hint;
    if (hint < pages.length && pages[hint].first <= offset && offset < pages[hint].first + PAGE) return hint;
    let low = 0;
    for (let high = pages.length; low < high;) {
      const middle = (low + high) >>> 1;
      if (pages[middle].first + PAGE <= offset) low = middle + 1;
      else high = middle;
    }
    this.#hint = low;
    return low;
  }
}

/** The ranges between `from` and `to` that `ranges` leave out. Some may be empty. */
export function* gapsOf(
  ranges: readonly OffsetRange[],
  from = 0,
  to: number = Number.MAX_SAFE_INTEGER,
): Generator<OffsetRange> {
  for (const [start, end] of ranges) {
    yield [from, start];
    from = end;
  }
  yield [from, to];
}

export function isInRanges(ranges: readonly OffsetRange[], offset: number): boolean {
  const at = partition(ranges.length, (i) => ranges[i][1] <= offset);
  return at < ranges.length && ranges[at][0] <= offset;
}

/** Appends a range, or extends the last one. `from` is not below the start of the last one. */
export function addRange(ranges: OffsetRange[], from: number, to: number): void {
  const last = ranges.at(-1);
  if (last === undefined || last[1] < from) ranges.push([from, to]);
  else last[1] = Math.max(last[1], to);
}
