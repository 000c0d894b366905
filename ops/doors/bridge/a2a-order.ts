/** A2A lists tasks by their last change, and the broker by their creation. So each page looks at all of them. */
import { RequestMalformedError } from '@a2a-js/sdk/errors';
import type { TaskRecord } from '../../../lib/wire/task.js';

type Place = Pick<TaskRecord, 'updatedAt' | 'address'>;

function compare(a: Place, b: Place): number {
  return b.updatedAt - a.updatedAt || Number(a.address > b.address) - Number(a.address < b.address);
}

function placeOf(pageToken: string): Place {
  const [, time, address] = /^(\d+)\.(.+)$/.exec(pageToken) ?? [];
  if (time === undefined) throw new RequestMalformedError('pageToken must be the nextPageToken of a page.');
  return { updatedAt: Number(time), address };
}

/** One page of the tasks that have changed at or after `since`, the latest change first. */
export async function latestChanges(
  batches: AsyncIterable<readonly TaskRecord[]>,
  since: number,
  pageToken: string,
  limit: number,
): Promise<{ records: TaskRecord[]; nextPageToken: string; totalSize: number }> {
  const after = pageToken ? placeOf(pageToken) : null;
  let records: TaskRecord[] = [];
  let totalSize = 0;
  for await (const batch of batches) {
    const changed = batch.filter(({ updatedAt }) => updatedAt >= since);
    totalSize += changed.length;
    records.push(...changed.filter((task) => after === null || compare(task, after) > 0));
    // One record beyond the limit shows that more follow.
    records = records.sort(compare).slice(0, limit + 1);
  }
  const last = records.length > limit ? records[limit - 1] : null;
  const nextPageToken = last === null ? '' : `${last.updatedAt}.${last.address}`;
  return { records: records.slice(0, limit), nextPageToken, totalSize };
}
