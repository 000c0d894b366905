/**
 * Shared memory in cells of 64 bytes. A record is a chain of cells, so free memory never needs compaction.
 * The free cells form a stack that engines change by compare-and-swap. An engine that dies loses the chain
 * that it holds, and harms nothing else.
 */

export const CELL = 64;
/** A cell and its link to the next one. */
export const LINKED_CELL = CELL + 4;

export function cellsFor(bytes: number): number {
  return Math.ceil(bytes / CELL);
}

export class Cells {
  readonly count: number;
  readonly bytes: Uint8Array;
  readonly words: Int32Array;
  readonly doubles: Float64Array;
  /** The distance to the next cell, less one. So zeroed memory is a stack of all cells. */
  readonly #links: Int32Array;
  /** The top of the stack in the low half, and a count of changes in the high half. */
  readonly #top: BigUint64Array;

  /** Takes `count * LINKED_CELL + 8` bytes. `count` is even. */
  constructor(buffer: ArrayBuffer, offset: number, count: number) {
    this.count = count;
    this.bytes = new Uint8Array(buffer, offset, count * CELL);
    this.words = new Int32Array(buffer, offset, (count * CELL) >> 2);
    this.doubles = new Float64Array(buffer, offset, (count * CELL) >> 3);
    this.#links = new Int32Array(buffer, offset + count * CELL, count);
    this.#top = new BigUint64Array(buffer, offset + count * LINKED_CELL, 1);
  }

  /** The first cell of a chain of `length` cells; -1: too few are free. */
  take(length: number): number {
    for (;;) {
      const top = Atomics.load(this.#top, 0);
      const first = Number(top & 0xffff_ffffn);
      const last = this.#last(first, length);
      const isEnough = last < this.count;
      if (this.#replaceTop(top, isEnough ? this.#next(last) : first)) return isEnough ? first : -1;
    }
  }

  free(first: number, length: number): void {
    const last = this.#last(first, length);
    for (;;) {
      const top = Atomics.load(this.#top, 0);
      this.#links[last] = Number(top & 0xffff_ffffn) - last - 1;
      if (this.#replaceTop(top, first)) return;
    }
  }

  /** Copies `length` cells from `src` into a chain. */
  write(first: number, length: number, src: Int32Array): void {
    const { words } = this;
    for (let i = 0, cell = first; i < length; i++, cell = this.#next(cell))
      for (let k = 0; k < 16; k++) words[(cell << 4) + k] = src[(i << 4) + k];
  }

  /** Copies `length` cells of a chain to `out`. The caller checks afterwards that the chain was not freed. */
  read(first: number, length: number, out: Int32Array): void {
    const { words, count } = this;
    for (let i = 0, cell = first; i < length && cell < count; i++, cell = this.#next(cell))
      for (let k = 0; k < 16; k++) out[(i << 4) + k] = words[(cell << 4) + k];
  }

  #next(cell: number): number {
    return cell + 1 + this.#links[cell];
  }

  #last(first: number, length: number): number {
    let cell = first;
    for (let i = 1; i < length && cell < this.count; i++) cell = this.#next(cell);
    return cell;
  }

  #replaceTop(top: bigint, cell: number): boolean {
    return Atomics.compareExchange(this.#top, 0, top, (top | 0xffff_ffffn) + BigInt(cell + 1)) === top;
  }
}
