/** What a restart repeats. integration/tasks/replace.test.ts has the submissions. */
import assert from 'node:assert/strict';
import { Replacements } from '../../../../shards/tasks/replacements.js';
import type { Task } from '../../../../shards/tasks/task.js';

interface Stored {
  readonly order?: number;
  readonly startedAt?: number;
  readonly createdAt?: number;
  readonly round?: number;
}

/** Restores open tasks of one group, whose cancels a crash has lost. Returns "victim>successor" for each cancel. */
function restore(stored: readonly Stored[], archivedOrder?: number): string[] {
  const tasks = stored.map(({ order, startedAt = null, createdAt, round }, i) => {
    const replace = { group: 'g', order, since: 0 };
    const record = { address: `${i}`, state: 'waiting', startedAt, createdAt: createdAt ?? i, replace };
    return { record, safe: record, head: { round }, job: i + 1, reported: null } as unknown as Task;
  });
  const cancels: string[] = [];
  const replacements = new Replacements(tasks, {
    highestInArchive: () =>
      archivedOrder === undefined ? null : { order: archivedOrder, address: 'archived' },
    onReplaced: (task, cancel) => {
      task.reported = [cancel];
      cancels.push(`${task.record.address}>${cancel.replacedBy}`);
    },
  });
  for (const task of tasks) replacements.cancelEarlier(task);
  return cancels;
}

describe('A restored task with replace', () => {
  it('cancels the earlier tasks, except begun and retried ones', () => {
    assert.deepEqual(restore([{}, {}, {}]), ['0>1', '1>2']);
    assert.deepEqual(restore([{ startedAt: 1 }, { round: 1 }, {}]), []);
  });

  it('yields to a higher order, in memory or in the archive', () => {
    assert.deepEqual(restore([{ order: 1 }, { order: 3 }, { order: 2 }]), ['0>1', '2>1']);
    assert.deepEqual(restore([{ order: 1 }], 2), ['0>archived']);
    assert.deepEqual(restore([{ order: 2 }], 2), []);
  });

  it('cancels no task that is newer by its time', () => {
    assert.deepEqual(restore([{ createdAt: 9 }, { createdAt: 5 }]), []);
  });
});
