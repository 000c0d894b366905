/**
 * Erases what `secure_delete` misses. When SQLite moves a row to another page of a tree, the old bytes stay in the gap
 * between that page's cell pointers and its cells. See https://www.sqlite.org/fileformat2.html, sections 1.6 and 1.8.
 *
 * No statement of Node's SQLite reaches these gaps, so this module writes to the file. It changes no byte that SQLite
 * reads, so neither a reader nor a power cut can meet half of a change.
 */
import { closeSync, fdatasyncSync, fstatSync, openSync, readSync, writeSync } from 'node:fs';
import type { Database } from './database.js';
import type { WriteAheadLog } from './write-ahead-log.js';

/** A pointer map has an entry of this size for each page behind it. Its first byte says what the page is for. */
const ENTRY = 5;
const ROOT_OF_TREE = 1;
const PART_OF_TREE = 5;
/** SQLite never uses the page that has this byte of the file. */
const LOCK_BYTE = 2 ** 30;
/** A bit in the first byte of a tree's page. */
const LEAF = 8;

export class StrayCopies {
  readonly #fd: number;
  readonly #pageSize: number;
  readonly #log: WriteAheadLog;

  constructor(db: Database, log: WriteAheadLog) {
    this.#pageSize = db.pageSize;
    this.#log = log;
    this.#fd = openSync(db.path, 'r+');
  }

  /** This releases all of SQLite's locks on the file in this process. So call it only when the file has a successor. */
  close(): void {
    closeSync(this.#fd);
  }

  /**
   * Erases the stray copies in `count` pages up to `last`. Begin with Infinity, because it works backwards: a vacuum moves
   * pages towards the start. Returns the page to go on with, 0 at the end, or null if a long read such as a backup is in the way.
   */
  erase(last: number, count: number): number | null {
    const next = this.#eraseInFile(last, count);
    // The log has older versions of the pages.
    return next === 0 && !this.#log.empty() ? null : next;
  }

  #eraseInFile(last: number, count: number): number | null {
    // Most pages have no stray bytes, and need no lock. A call with Infinity always locks, which copies the log into the file.
    if (last <= this.#pages && this.#dirtyGaps(last, count).next().done) return Math.max(0, last - count);
    let end = last;
    const isErased = this.#log.bypass(() => {
      end = Math.min(last, this.#pages);
      for (const { at, zeros } of this.#dirtyGaps(end, count))
        writeSync(this.#fd, zeros, 0, zeros.length, at);
      fdatasyncSync(this.#fd);
    });
    return isErased ? Math.max(0, end - count) : null;
  }

  get #pages(): number {
    return Math.floor(fstatSync(this.#fd).size / this.#pageSize);
  }

  /** The gaps with stray bytes: the place of each in the file, and as many zeros as it is long. */
  *#dirtyGaps(last: number, count: number): Generator<{ at: number; zeros: Buffer }> {
    const pageSize = this.#pageSize;
    const [map, bytes, blank] = Array.from({ length: 3 }, () => Buffer.alloc(pageSize));
    const read = (page: number, into: Buffer) =>
      readSync(this.#fd, into, { position: (page - 1) * pageSize });
    const lockPage = LOCK_BYTE / pageSize + 1;
    const pagesPerMap = Math.floor(pageSize / ENTRY) + 1;
    let loadedMap = 0;
    // Backwards, because a vacuum may move a page towards the start meanwhile. The first page has only the schema.
    for (let page = last; page >= Math.max(2, last - count + 1); page--) {
      let mapPage = page - ((page - 2) % pagesPerMap);
      if (mapPage === lockPage) mapPage++;
      if (page <= mapPage || page === lockPage) continue;
      if (loadedMap !== mapPage) read(mapPage, map);
      loadedMap = mapPage;
      const use = map[ENTRY * (page - mapPage - 1)];
      if (use !== ROOT_OF_TREE && use !== PART_OF_TREE) continue;
      read(page, bytes);
      const pointersEnd = (bytes[0] & LEAF ? 8 : 12) + 2 * bytes.readUInt16BE(3);
      const gap = bytes.subarray(pointersEnd, bytes.readUInt16BE(5) || pageSize);
      const zeros = blank.subarray(0, gap.length);
      if (!gap.equals(zeros)) yield { at: (page - 1) * pageSize + pointersEnd, zeros };
    }
  }
}
