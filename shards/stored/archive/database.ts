/** A connection to the archive, and its schema. */
import { statSync } from 'node:fs';
import { basename } from 'node:path';
import type { DatabaseSync, StatementSync } from 'node:sqlite';
import { GENERATED_ID_GLOB } from '../../../lib/wire/task-ids.js';

export type Value = string | number | Uint8Array | null;
/** A column of text. One flipped bit turns a text into a blob, so read it with `toString()`. */
export type Text = string | Uint8Array;

/** Of a new file. Each page costs four system calls, and small rows fill a large one better. Older files keep 4 KiB. */
export const PAGE_SIZE = 16 * 1024;
/** `tallies` counts the tasks that have ended within each period of this length (ms). */
export const PERIOD = 600_000;
/** How long a connection waits for a lock of another shard (ms). */
const LOCK_WAIT = 8000;
/** Each combination of filters has its own statement. */
const MAX_STATEMENTS = 256;

/**
 * Decides when a full archive may remove a task, see surplus.ts. A `largeInput` goes without its task, whose result is unread.
 * A task with a `chosenId` was read. Before format 5 it counted as `read`, and such rows remain.
 */
export const Worth = { read: 0, largeInput: 1, unread: 2, chosenId: 3 } as const;

export function isReadWorth(worth: number): boolean {
  return worth === Worth.read || worth === Worth.chosenId;
}

/** The asker chose the task's id, and may submit it again. A subtask's id lasts only as long as its parent needs it. */
export const HAS_CHOSEN_ID = `(parent IS NULL AND id NOT GLOB '${GENERATED_ID_GLOB}')`;
/** Lets a query on `ended` use the index `by_end`. */
export const ANY_WORTH = `worth IN (${Object.values(Worth)})`;

export const SCHEMA = `
  CREATE TABLE archive (id TEXT, last INT);
  CREATE TABLE mailboxes (
    id INTEGER PRIMARY KEY, name TEXT UNIQUE, tasks INT DEFAULT 0, bytes INT DEFAULT 0,
    last INT DEFAULT 0,    -- its highest seq
    removed INT DEFAULT 0, -- tasks that had ended by this time were removed with the mailbox
    spare INT DEFAULT 0    -- it has left this node, and its home has these tasks
  );
  CREATE TABLE tasks (
    seq INTEGER PRIMARY KEY, mailbox INT,
    key INT,               -- the start of the address, which keeps the one index with random inserts small
    address TEXT, created INT, ended INT, steps INT, state TEXT, worth INT, id TEXT, asker TEXT,
    owner TEXT,            -- the asker, or '' for a subtask
    worker TEXT, parent TEXT,
    error TEXT,            -- in lower case
    size INT,
    record TEXT,           -- compact bytes, or JSON from a release before 0.3.0
    checksum INT,          -- of the record. SQLite has none, and each frame has its own
    messages BLOB          -- the frames of its input and steps, as the mailbox had them
  );
  CREATE INDEX by_key ON tasks (mailbox, key);
  CREATE INDEX by_seq ON tasks (mailbox);
  CREATE INDEX by_end ON tasks (mailbox, worth, ended, state, owner);
  CREATE INDEX by_creation ON tasks (mailbox, created, seq, ended, state, owner, id, asker, worker);
  CREATE INDEX not_done ON tasks (mailbox, created, seq, ended, state, owner, error) WHERE state != 'done';
  CREATE TABLE tags (
    mailbox INT, tag TEXT, created INT, seq INT, PRIMARY KEY (mailbox, tag, created, seq)
  ) WITHOUT ROWID;
  CREATE TABLE tallies (
    mailbox INT, period INT, owner TEXT, state TEXT, tasks INT,
    first INT,             -- none of these tasks was created earlier
    PRIMARY KEY (mailbox, period, owner, state)
  ) WITHOUT ROWID;
  CREATE TABLE parts (seq INT, secret TEXT, at INT, claim TEXT, frame BLOB);
  CREATE INDEX parts_by_task ON parts (seq);
  CREATE INDEX parts_by_secret ON parts (secret, at);
  CREATE TABLE cursors (
    mailbox INT, source TEXT,
    seq INT,               -- the archive with the id source has offered all its tasks up to here
    PRIMARY KEY (mailbox, source)
  ) WITHOUT ROWID;
`;

/** Format 5 has added these, see ledger.ts, salvage.ts and removed-turns.ts. */
export const GAP_SCHEMA = `
  CREATE TABLE IF NOT EXISTS gaps (
    name TEXT PRIMARY KEY, tasks INT,
    lost INT               -- when they were given up, or 0
  ) WITHOUT ROWID;
  CREATE TABLE IF NOT EXISTS salvage (
    seq INT                -- the damaged file was read up to here, or to its end if this is null
  );
  CREATE TABLE IF NOT EXISTS removed_turns (
    conversation TEXT, created INT, digits TEXT, removed INT, link TEXT, UNIQUE (conversation, created, digits)
  );
  PRAGMA user_version = 3;
`;

/** See https://www.sqlite.org/rescode.html. */
const Result = { error: 1, busy: 5, corrupt: 11, notADatabase: 26 } as const;

/** The primary result code, or 0 if the error is not SQLite's. */
function resultOf(error: unknown): number {
  return ((error as { errcode?: number }).errcode ?? 0) & 0xff;
}

export function isOfSqlite(error: unknown): boolean {
  return resultOf(error) !== 0;
}

export function isBusy(error: unknown): boolean {
  return resultOf(error) === Result.busy;
}

/** For damage that SQLite has not noticed. */
export function damage(message: string): Error {
  return Object.assign(new Error(message), { errcode: Result.corrupt });
}

export function isDamage(error: unknown): boolean {
  return resultOf(error) === Result.corrupt || resultOf(error) === Result.notADatabase;
}

/** A flipped bit in the schema renames a column or an index. So a statement of `work` that SQLite rejects counts as damage. */
export function blamingSchema<T>(work: () => T): T {
  try {
    return work();
  } catch (error) {
    throw resultOf(error) === Result.error ? damage((error as Error).message) : error;
  }
}

export class Database {
  readonly path: string;
  readonly #inode: number;
  readonly #connection: DatabaseSync;
  readonly #statements = new Map<string, StatementSync>();

  constructor(path: string) {
    // A node without tasks never loads SQLite.
    const sqlite = process.getBuiltinModule('node:sqlite');
    this.path = path;
    this.#inode = statSync(path).ino;
    // A defensive connection would ignore the `writable_schema` of salvage.ts.
    this.#connection = new sqlite.DatabaseSync(path, {
      timeout: LOCK_WAIT,
      returnArrays: true,
      defensive: false,
    });
    // Temporary files would carry payloads out of the data directory.
    this.exec('PRAGMA temp_store = MEMORY');
  }

  /** False if somebody has removed its file, even if a new one has the name. */
  isAt(path: string): boolean {
    return path === this.path && statSync(path).ino === this.#inode;
  }

  get hasSchema(): boolean {
    return this.number('PRAGMA user_version') > 0;
  }

  get hasGapTable(): boolean {
    return this.number('PRAGMA user_version') > 2;
  }

  /** Tells this file from a later one of the node. */
  get fileId(): string {
    return `${basename(this.path)} ${this.#inode}`;
  }

  get pageSize(): number {
    return this.number('PRAGMA page_size');
  }

  get isInTransaction(): boolean {
    return this.#connection.isTransaction;
  }

  exec(sql: string): void {
    this.#connection.exec(sql);
  }

  run(sql: string, values: readonly Value[] = []): void {
    this.#statement(sql).run(...values);
  }

  /** The columns of the first row. */
  get<Columns extends Value[]>(sql: string, values: readonly Value[] = []): Columns | undefined {
    return this.#select('get', sql, values) as Columns | undefined;
  }

  /** The first column of the first row, or 0. */
  number(sql: string, values: readonly Value[] = []): number {
    return this.get<[number | null]>(sql, values)?.[0] ?? 0;
  }

  all<Columns extends Value[]>(sql: string, values: readonly Value[] = []): Columns[] {
    return this.#select('all', sql, values) as Columns[];
  }

  /** `IMMEDIATE` takes the write lock. */
  transaction<T>(mode: 'DEFERRED' | 'IMMEDIATE', work: () => T): T {
    this.exec(`BEGIN ${mode}`);
    try {
      const result = work();
      this.exec('COMMIT');
      return result;
    } catch (error) {
      // After some errors SQLite has rolled back by itself.
      if (this.isInTransaction) this.exec('ROLLBACK');
      throw error;
    }
  }

  #select(method: 'get' | 'all', sql: string, values: readonly Value[]): unknown {
    try {
      return this.#statement(sql)[method](...values);
    } catch (error) {
      // The archive stores no integer that is too large for JavaScript.
      const isTooLarge = (error as NodeJS.ErrnoException).code === 'ERR_OUT_OF_RANGE';
      throw isTooLarge ? damage('a number is damaged') : error;
    }
  }

  #statement(sql: string): StatementSync {
    let statement = this.#statements.get(sql);
    if (statement === undefined) {
      if (this.#statements.size === MAX_STATEMENTS) this.#statements.clear();
      statement = this.#connection.prepare(sql);
      this.#statements.set(sql, statement);
    }
    return statement;
  }
}
