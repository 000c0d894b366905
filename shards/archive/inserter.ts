/** Adds rows to a table, many in one statement. A call into the driver costs more than SQLite needs for a row. */
import type { Database, Value } from './database.js';

/** The most rows of one statement. */
const AT_ONCE = 32;

export class Inserter {
  readonly #db: Database;
  readonly #columns: number;
  /** Inserts `AT_ONCE` rows, and one row. */
  readonly #many: string;
  readonly #one: string;
  #values: Value[] = [];

  constructor(db: Database, table: string, columns: number) {
    const row = `(${Array(columns).fill('?')})`;
    this.#db = db;
    this.#columns = columns;
    // Without FAIL, SQLite would keep a journal to undo the statement. An error ends the transaction anyway.
    this.#many = `INSERT OR FAIL INTO ${table} VALUES ${Array(AT_ONCE).fill(row)}`;
    this.#one = `INSERT INTO ${table} VALUES ${row}`;
  }

  /** The table may lack the row until `flush`. */
  add(...values: Value[]): void {
    if (this.#values.push(...values) < AT_ONCE * this.#columns) return;
    this.#db.run(this.#many, this.#values);
    this.#values = [];
  }

  flush(): void {
    while (this.#values.length > 0) this.#db.run(this.#one, this.#values.splice(0, this.#columns));
  }
}
