import assert from 'node:assert/strict';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import type { OwnUsage } from '../../../../../shards/stored/archive/own-usage.js';
import { sumOfBatches } from '../../../../../shards/tasks/spending/mailbox-usage.js';

const task = (createdAt: number, calls = 1): OwnUsage => ({
  createdAt,
  address: `${'a'.repeat(20)}@capability:x`,
  tenant: `t${createdAt}`,
  asker: 'desk',
  models: { m: { calls, input: 0, output: 0, estimated: 0 } },
});

/** Each batch is its tasks, and then the last one that it has looked at. */
function sum(inMemory: [OwnUsage[], number?], archived: [OwnUsage[], number?], room = 60_000) {
  const [a, b] = [inMemory, archived].map(([found, end]) => ({ found, last: end ? task(end) : null }));
  const query = {
    op: 'usage',
    mailbox: 'capability:x',
    by: ['tenant'],
    askers: null,
    last: null,
    room,
  } as const;
  const { rows, last } = atOnce(sumOfBatches(query, a, b));
  return [rows.map(({ tenant, calls }) => `${tenant}:${calls}`).join(), last?.createdAt];
}

describe("The usage of a mailbox's tasks", () => {
  it('counts a task that is in memory and in the archive once, with its later usage', () => {
    assert.deepEqual(sum([[task(9, 3)]], [[task(9, 2), task(8)]]), ['t9:3,t8:1', undefined]);
  });

  it('ends where the shorter batch ends', () => {
    assert.deepEqual(sum([[task(9), task(5)], 4], [[task(8), task(7)], 7]), ['t9:1,t8:1,t7:1', 7]);
    assert.deepEqual(sum([[task(9)], 8], [[task(8), task(7)]]), ['t9:1,t8:1', 8]);
  });

  it('ends with the task that fills its room', () => {
    assert.deepEqual(sum([[task(9), task(7)]], [[task(8)]], 0), ['t9:1', 9]);
  });
});
