/** The states of one holder, by name. Their order is kept only once somebody has listed them. */
import { byText, SortedList } from '../../base/queues/sorted-list.js';

const BY_NAME = byText<string>((name) => name);

export class NamedMaps<Value> extends Map<string, Value> {
  #names: SortedList<string, string> | null = null;

  open(name: string, create: () => Value): Value {
    if (!this.has(name)) this.#names?.add(name);
    return this.getOrInsertComputed(name, create);
  }

  override delete(name: string): boolean {
    if (this.has(name)) this.#names?.delete(name);
    return super.delete(name);
  }

  namesAfter(cursor: string): Iterable<string> {
    if (this.#names === null) {
      this.#names = new SortedList(BY_NAME);
      for (const name of this.keys()) this.#names.add(name);
    }
    return this.#names.after(cursor);
  }
}
