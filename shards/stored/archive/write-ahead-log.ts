/**
 * Keeps the write-ahead log of the archive short. SQLite's own checkpoints let other writers go on, so with several busy
 * shards the log would never start again. The modes that take the write lock go on without it when it is busy, so a
 * second connection holds the lock.
 */
import { statSync } from 'node:fs';
import { Database, isBusy } from './database.js';

/** A checkpoint waits this often, for this long (ms), for readers of older commits. A backup reads for minutes. */
const TRIES = 10;
const PAUSE = 10;
const NEVER_NOTIFIED = new Int32Array(new SharedArrayBuffer(4));

/** Lets the open transaction write one page, with the bytes that it has. */
function rewriteHeader(db: Database): void {
  db.exec(`PRAGMA user_version = ${db.number('PRAGMA user_version')}`);
}

export class WriteAheadLog {
  readonly #db: Database;
  #lock: Database | undefined;

  constructor(db: Database) {
    this.#db = db;
  }

  get size(): number {
    return statSync(`${this.#db.path}-wal`).size;
  }

  /** Whether it has no more than the two pages of a commit that changes no task. */
  get isEmpty(): boolean {
    return this.size < 3 * this.#db.pageSize;
  }

  /**
   * Copies the log to the database, and returns false if a reader or a writer has prevented that. The next commit starts
   * the log again, and cuts its file to `size`. To overwrite a file is cheaper than to grow it.
   */
  checkpoint(size: number): boolean {
    this.#db.exec(`PRAGMA journal_size_limit = ${size}`);
    return this.#afterCopy(() => {});
  }

  /**
   * Lets `change` write to the database's file itself, while that has all commits and nobody else writes. Returns false,
   * and does not call it, if a reader or a writer has prevented that. A recovery may undo the change until `empty`.
   */
  bypass(change: () => void): boolean {
    return this.#afterCopy((lock) => {
      change();
      // After any commit, the other connections drop their cached pages. They would write the old bytes back.
      rewriteHeader(lock);
    });
  }

  /** Cuts the log's file, and returns false if a reader or a writer has prevented that. */
  empty(): boolean {
    const db = this.#db;
    const timeout = db.number('PRAGMA busy_timeout');
    // It waits for readers with the write lock held.
    db.exec(`PRAGMA busy_timeout = ${TRIES * PAUSE}`);
    try {
      if (db.number('PRAGMA wal_checkpoint(TRUNCATE)') !== 0) return false;
    } finally {
      db.exec(`PRAGMA busy_timeout = ${timeout}`);
    }
    // Only a commit flushes the file.
    db.transaction('IMMEDIATE', () => rewriteHeader(db));
    return true;
  }

  #afterCopy(work: (lock: Database) => void): boolean {
    this.#lock ??= new Database(this.#db.path);
    const lock = this.#lock;
    try {
      return lock.transaction('IMMEDIATE', () => {
        const isCopied = this.#copy();
        if (isCopied) work(lock);
        return isCopied;
      });
    } catch (error) {
      if (isBusy(error)) return false;
      throw error;
    }
  }

  #copy(): boolean {
    for (let tries = 1; ; tries++) {
      const [[isRefused, frames, copied]] = this.#db.all<number[]>('PRAGMA wal_checkpoint(PASSIVE)');
      if (!isRefused && copied === frames) return true;
      if (tries === TRIES) return false;
      Atomics.wait(NEVER_NOTIFIED, 0, 0, PAUSE);
    }
  }
}
