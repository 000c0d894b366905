/** What a restart repeats, and what a submission costs. integration/tasks/replace.test.ts has the submissions. */
import assert from 'node:assert/strict';
import type { AskCall } from '../../../../../lib/wire/calls/tasks.js';
import { Replacements } from '../../../../../shards/tasks/index/replacements.js';
import { TaskIndex } from '../../../../../shards/tasks/index/task-index.js';
import type { Task } from '../../../../../shards/tasks/life/task.js';
import { Rig } from '../../stored/mailbox-queue/mailbox-rig.js';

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
    const home = { mailbox: { peek: () => ({ key: 'key' }) } };
    return { record, safe: record, head: { round }, home, job: i + 1, reported: null } as unknown as Task;
  });
  const cancels: string[] = [];
  const replacements = new Replacements({
    tasksOf: () => [],
    highestInArchive: () =>
      archivedOrder === undefined ? null : { order: archivedOrder, address: 'archived' },
    onReplaced: (task, cancel) => {
      task.reported = [cancel];
      cancels.push(`${task.record.address}>${cancel.replacedBy}`);
    },
  });
  for (const task of tasks) replacements.add(task);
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

describe('The first task with replace in a mailbox', () => {
  /** Each key has a leased, a parked, a ready and a delayed task. `looks` counts each use of a task's field. */
  function plan(keys: number): { earlier: number; delay: number | undefined; looks: number } {
    const rig = new Rig();
    rig.party = { asker: 'ann' };
    const home = { mailbox: rig.mailbox };
    const archived = { filterOf: () => null };
    const index = new TaskIndex(home as never, { archive: { archived } } as never);
    let looks = 0;
    const submit = (delay: number): void => {
      for (let key = 0; key < keys; key++) {
        const { offset: job } = rig.put(2, Number.POSITIVE_INFINITY, `key-${key}`, delay);
        const record = { address: `${job}`, asker: 'ann', state: 'waiting', startedAt: null, createdAt: 100 };
        const fields = { record, safe: record, head: { task: record }, home, job, reported: null };
        const task = new Proxy(fields as unknown as Task, {
          get: (...access) => ++looks && Reflect.get(...access),
        });
        index.byAddress.set(record.address, task);
        index.byJob.add(job, task);
      }
    };
    submit(0);
    submit(0);
    const worker = rig.consumer(keys + 1);
    for (let i = 0; i <= keys; i++) rig.take(worker);
    submit(0);
    submit(1000);
    const head = { task: { asker: 'ann', createdAt: 400 } };
    const call = { key: 'key-1', delay: 900, replace: { within: 1000 } } as AskCall;
    const { earlier, delay } = index.replacements.plan(head as never, call);
    return { earlier: earlier.length, delay, looks };
  }

  it('finds the tasks of its key in every state, and ends its delay within the time since the first', () => {
    assert.partialDeepStrictEqual(plan(2), { earlier: 4, delay: 700 });
  });

  it('looks at no other task', () => {
    assert.deepEqual(plan(200), plan(2));
  });
});
