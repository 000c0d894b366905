import assert from 'node:assert/strict';
import type { Task } from '../../../../../shards/tasks/life/task.js';
import { checkEventCount } from '../../../../../shards/tasks/space/event-limits.js';

describe('The limit on the events of a task', () => {
  it('advises a new task instead of a retry, and warns that a fresh one repeats the tools', () => {
    const task = { timeline: { lasting: 20_000 }, writes: [], record: { id: 'chat', state: 'failed' } };
    assert.throws(() => checkEventCount(task as unknown as Task), {
      code: 'TASK_FULL',
      message: /as a new task\. A retry with fresh would run .* tools again/,
    });
  });
});
