/**
 * Keeps rows sorted by a text key: one list has all rows, and each value of a field has a list of its own. So a page that
 * filters by a field need not skip the rows with other values.
 */
import { isDeepStrictEqual } from 'node:util';
import { LargeMap } from '../../../lib/large-map.js';
import type { Strides } from './chores.js';
import { byText, SortedList } from './sorted-list.js';

/** An undefined field has no list. In a filter, it matches every row. */
type Fields = Readonly<Record<string, string | undefined>>;

interface Entry<Row> {
  readonly row: Row;
  readonly key: string;
  readonly fields: Fields;
}

const BY_KEY = byText<{ readonly key: string }>(({ key }) => key);

export class Listing<Row, F extends Fields> {
  readonly #entries = new Map<Row, Entry<Row>>();
  /** By `namesOf`. No list is empty. */
  readonly #lists = new LargeMap<string, SortedList<Entry<Row>, string>>();

  /** Adds the row, or changes its fields. Its key must stay the same. */
  set(row: Row, key: string, fields: F): void {
    if (isDeepStrictEqual(this.#entries.get(row)?.fields, fields)) return;
    this.delete(row);
    const entry = { row, key, fields };
    this.#entries.set(row, entry);
    for (const name of namesOf(fields))
      this.#lists.getOrInsertComputed(name, () => new SortedList<Entry<Row>, string>(BY_KEY)).add(entry);
  }

  delete(row: Row): void {
    const entry = this.#entries.get(row);
    if (entry === undefined) return;
    this.#entries.delete(row);
    for (const name of namesOf(entry.fields)) {
      const list = this.#lists.get(name)!;
      list.delete(entry);
      if (list.size === 0) this.#lists.delete(name);
    }
  }

  /** The first `count` rows behind `cursor` that have the fields of `filter`, and that `accepts` takes. */
  *first(count: number, cursor: string | null, filter: F, accepts: (row: Row) => boolean): Strides<Row[]> {
    const lists = namesOf(filter).map((name) => this.#lists.get(name));
    const [shortest] = lists.includes(undefined) ? [] : lists.sort((a, b) => a!.size - b!.size);
    const wanted = Object.entries(filter).filter(([, value]) => value !== undefined);
    const rows: Row[] = [];
    for (const { row, fields } of shortest?.after(cursor) ?? []) {
      const matches = wanted.every(([name, value]) => fields[name] === value) && accepts(row);
      if (matches && rows.push(row) === count) break;
      yield;
    }
    return rows;
  }
}

function namesOf(fields: Fields): string[] {
  return [
    '',
    ...Object.entries(fields).flatMap(([name, value]) => (value === undefined ? [] : `${name}=${value}`)),
  ];
}
