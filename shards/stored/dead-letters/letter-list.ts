/** Dead letters in the order of their numbers. They lie in small pages, so no operation touches all of them. */
import { partition } from '../../base/queues/partition.js';
import type { DeadLetter } from './dead-letter.js';

const PAGE_LETTERS = 256;

export class LetterList {
  size = 0;
  /** The sum of the letters' `bytes`. */
  bytes = 0;
  /** No page is empty. */
  readonly #pages: DeadLetter[][] = [];

  get oldest(): DeadLetter | null {
    return this.#pages[0]?.[0] ?? null;
  }

  /** No other letter may have its number. */
  add(letter: DeadLetter): void {
    const index = Math.max(0, lastBelow(this.#pages, letter.number, firstNumberOf));
    this.#pages[index] ??= [];
    const page = this.#pages[index];
    page.splice(lastBelow(page, letter.number, numberOf) + 1, 0, letter);
    if (page.length > PAGE_LETTERS) this.#pages.splice(index + 1, 0, page.splice(PAGE_LETTERS / 2));
    this.bytes += letter.bytes;
    this.size++;
  }

  /** The newest letter with a number below `number`. */
  below(number: number): DeadLetter | null {
    const index = lastBelow(this.#pages, number, firstNumberOf);
    if (index < 0) return null;
    const page = this.#pages[index];
    return page[lastBelow(page, number, numberOf)];
  }

  /** The letter must be in the list. */
  delete(letter: DeadLetter): void {
    const index = lastBelow(this.#pages, letter.number + 1, firstNumberOf);
    const page = this.#pages[index];
    page.splice(page.indexOf(letter), 1);
    if (page.length === 0) this.#pages.splice(index, 1);
    this.bytes -= letter.bytes;
    this.size--;
  }
}

function numberOf(letter: DeadLetter): number {
  return letter.number;
}

function firstNumberOf(page: DeadLetter[]): number {
  return page[0].number;
}

/** The index of the last item whose key is below `number`, or −1. */
function lastBelow<T>(items: readonly T[], number: number, keyOf: (item: T) => number): number {
  return partition(items.length, (i) => keyOf(items[i]) < number) - 1;
}
