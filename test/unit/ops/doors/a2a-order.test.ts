import assert from 'node:assert/strict';
import type { TaskRecord } from '../../../../lib/wire/task.js';
import { latestChanges } from '../../../../ops/doors/bridge/a2a-order.js';

async function* batches(): AsyncGenerator<TaskRecord[]> {
  for (const batch of [{ a: 3, b: 1, c: 5 }, { d: 5, e: 2 }, { f: 9 }])
    yield Object.entries(batch).map(([address, updatedAt]) => ({ address, updatedAt }) as TaskRecord);
}

describe("the order of A2A's list", () => {
  it('gives each changed task once, the latest change first, across batches and equal times', async () => {
    const pages: string[] = [];
    let token = '';
    do {
      const { records, nextPageToken, totalSize } = await latestChanges(batches(), 2, token, 2);
      pages.push(`${records.map(({ address }) => address).join('')} of ${totalSize}`);
      token = nextPageToken;
    } while (token !== '');
    assert.deepEqual(pages, ['fc of 5', 'da of 5', 'e of 5']);
  });

  it('refuses a page token that it has not made', async () => {
    await assert.rejects(latestChanges(batches(), 0, 'next', 2), /pageToken must be/);
  });
});
