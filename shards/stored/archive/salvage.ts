/** Reads the intact rows of a damaged file, for its successor. Nothing in that file is trusted without its checksum. */
import { Database, isBusy } from './database.js';
import { intactRow } from './intact.js';
import { type Row, storedSizeOf } from './rows.js';

const ROWS_AT_ONCE = 512;
const BYTES_AT_ONCE = 4 * 1024 * 1024;

/** The `seq` up to which the rows of the damaged file have been read. Null if there is nothing left to read. */
export function salvagedUpTo(db: Database): number | null {
  return (db.hasGapTable ? db.get<[number]>('SELECT seq FROM salvage')?.[0] : null) ?? null;
}

/** The first `seq` above `after`. It is 0 at the end of the file, and undefined if it looks damaged. */
function nextSeq(db: Database, after: number): number | undefined {
  const firstFrom = (seq: number) =>
    db.number('SELECT seq FROM tasks WHERE seq >= ? ORDER BY seq LIMIT 1', [seq]);
  const seq = firstFrom(after + 1);
  if (seq === 0) return 0;
  // A flipped bit in a `seq` must not skip the rows behind it.
  return firstFrom(seq) === seq && seq > after ? seq : undefined;
}

export class DamagedFile {
  readonly path: string;
  #db: Database | undefined;

  constructor(path: string) {
    this.path = path;
  }

  /** Undefined if `work` meets damage. */
  read<T>(work: (db: Database) => T): T | undefined {
    try {
      if (this.#db === undefined) {
        this.#db = new Database(this.path);
        // Otherwise SQLite refuses the whole of a file that is too short, or has a flaw in its schema.
        this.#db.exec('PRAGMA writable_schema = ON');
      }
      return work(this.#db);
    } catch (error) {
      if (isBusy(error)) throw error;
      return undefined;
    }
  }

  /** Some rows with a `seq` above `after`. `upTo` is null at the end of the file. */
  rowsAfter(after: number): { rows: Row<Uint8Array>[]; upTo: number | null } {
    const rows: Row<Uint8Array>[] = [];
    let upTo: number | null = after;
    for (let tried = 0, bytes = 0; upTo !== null && tried < ROWS_AT_ONCE && bytes < BYTES_AT_ONCE; tried++) {
      const seq: number | null = this.#seqAfter(upTo);
      const row = seq === null ? null : this.read((db) => intactRow(db, seq));
      if (row) rows.push(row);
      bytes += row ? storedSizeOf(row) : 0;
      upTo = seq;
    }
    return { rows, upTo };
  }

  /** Leaps ever further over damaged pages, and then searches back for the first row behind them. */
  #seqAfter(after: number): number | null {
    const next = (from: number) => this.read((db) => nextSeq(db, from));
    let [bad, leap] = [after, 0];
    let seq = next(after);
    while (seq === undefined) {
      bad += leap;
      leap = 2 * leap || 1;
      if (bad + leap > Number.MAX_SAFE_INTEGER) return null;
      seq = next(bad + leap);
    }
    for (let good = bad + leap; good - bad > 1;) {
      const middle = bad + Math.floor((good - bad) / 2);
      const found = next(middle);
      if (found === undefined) bad = middle;
      else [good, seq] = [middle, found];
    }
    return seq === 0 ? null : seq;
  }
}
