/** The JSON size at which a page is full. The last item may exceed it, and the page still fits a record. */
export const PAGE_BYTES = 64 * 1024;

/** Collects items until the page is full by count or by size. */
export class PageWriter<Item> {
  readonly items: Item[] = [];
  readonly #limit: number;
  #bytes = 0;

  constructor(limit: number) {
    this.#limit = limit;
  }

  get isFull(): boolean {
    return this.items.length >= this.#limit || this.#bytes > PAGE_BYTES;
  }

  add(item: Item): void {
    this.items.push(item);
    this.#bytes += Buffer.byteLength(JSON.stringify(item));
  }
}
