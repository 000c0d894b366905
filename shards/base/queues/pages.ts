/**
 * Builds the pages of sorted lists. Each shard cuts its page by the same rule as the merged page is cut, so the merged
 * page skips no record that a shard has left out.
 */
import { partition } from './partition.js';

/** Keeps the first `limit + 1` items in order. The extra one shows that another page follows. */
export function addToPage<T>(items: T[], item: T, limit: number, compare: (a: T, b: T) => number): void {
  const at = partition(items.length, (i) => compare(items[i], item) < 0);
  items.splice(at, 0, item);
  if (items.length > limit + 1) items.pop();
}

/** A page ends after `limit` records, or with the one that reaches `room` bytes of JSON. The last page has no cursor. */
export function cutPage<T>(
  records: readonly T[],
  { limit, room }: { readonly limit: number; readonly room: number },
  hasMore: boolean,
  cursorOf: (record: T) => string,
): [page: T[], cursor: string | null] {
  let count = 0;
  for (let left = room; left > 0 && count < Math.min(limit, records.length); count++)
    left -= Buffer.byteLength(JSON.stringify(records[count])) + 1;
  const last = hasMore || count < records.length ? records[count - 1] : undefined;
  return [records.slice(0, count), last === undefined ? null : cursorOf(last)];
}
