import assert from 'node:assert/strict';
import { mergeTaskPages } from '../../../../../shards/tasks/reading/lists.js';
import { mergeSchedulePages } from '../../../../../shards/tasks/schedules/lists.js';

const QUERY = { limit: 10, room: 60_000 } as never;

describe('A list to which the old and the new home of a mailbox have both answered', () => {
  it('has each task once, in its later state', () => {
    const task = (createdAt: number, steps: number) => ({ address: 'a@capability:x', createdAt, steps });
    const pages = [[task(2, 1)], [task(2, 5), task(1, 3)]].map((tasks) => ({
      tasks,
      cursor: null,
      counts: {},
    }));
    assert.deepEqual(mergeTaskPages(QUERY, pages as never, []).tasks, [task(2, 5), task(1, 3)]);
  });

  it('has each schedule once', () => {
    const schedules = ['ann', 'bob'].map((owner) => ({
      name: 'daily',
      owner,
      to: 'capability:x',
      address: owner,
    }));
    const page = { schedules, cursor: null };
    assert.deepEqual(mergeSchedulePages(QUERY, [page, page] as never, []).schedules, schedules);
  });
});
