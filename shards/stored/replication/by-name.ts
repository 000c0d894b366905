import { LargeMap } from '../../../lib/large-map.js';

/** The homes or copies of each mailbox. There is usually one. A list that `get` has returned never changes. */
export class ByName<T> {
  readonly #lists = new LargeMap<string, readonly T[]>();

  get(name: string): readonly T[] {
    return this.#lists.get(name) ?? [];
  }

  add(name: string, item: T): void {
    this.#lists.set(name, [...this.get(name), item]);
  }

  delete(name: string, item: T): void {
    const others = this.get(name).filter((other) => other !== item);
    if (others.length === 0) this.#lists.delete(name);
    else this.#lists.set(name, others);
  }
}
