/**
 * Erases what `secure_delete` misses. When SQLite moves a row to another page of a tree, the old bytes stay in the gap
 * between that page's cell pointers and its cells. See https://www.sqlite.org/fileformat2.html, sections 1.6 and 1.8.
 */
import type { Database } from './database.js';

/** A pointer map has an entry of this size for each page behind it. Its first byte says what the page is for. */
const ENTRY = 5;
const ROOT_OF_TREE = 1;
const PART_OF_TREE = 5;
/** SQLite never uses the page that has this byte of the file. */
const LOCK_BYTE = 2 ** 30;
/** A bit in the first byte of a tree's page. */
const LEAF = 8;

/** The pages with stray bytes among those from `first` to `last`, each with these bytes set to zero. */
export function* cleanedPages(db: Database, first: number, last: number): Generator<[number, Buffer]> {
  const { pageSize } = db;
  const zeros = Buffer.alloc(pageSize);
  const read = (page: number): Buffer =>
    db.get<[Buffer]>('SELECT data FROM sqlite_dbpage WHERE pgno = ?', [page])![0];
  const lockPage = LOCK_BYTE / pageSize + 1;
  const pagesPerMap = Math.floor(pageSize / ENTRY) + 1;
  const end = Math.min(last, db.number('PRAGMA page_count'));
  let map: { page: number; bytes: Buffer } | undefined;
  // The first page has only the schema.
  for (let page = Math.max(2, first); page <= end; page++) {
    let mapPage = page - ((page - 2) % pagesPerMap);
    if (mapPage === lockPage) mapPage++;
    if (page <= mapPage || page === lockPage) continue;
    if (map?.page !== mapPage) map = { page: mapPage, bytes: read(mapPage) };
    const use = map.bytes[ENTRY * (page - mapPage - 1)];
    if (use !== ROOT_OF_TREE && use !== PART_OF_TREE) continue;
    const bytes = read(page);
    const pointersEnd = (bytes[0] & LEAF ? 8 : 12) + 2 * bytes.readUInt16BE(3);
    const gap = bytes.subarray(pointersEnd, bytes.readUInt16BE(5) || pageSize);
    if (gap.equals(zeros.subarray(0, gap.length))) continue;
    gap.fill(0);
    yield [page, bytes];
  }
}
