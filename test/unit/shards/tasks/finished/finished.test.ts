import assert from 'node:assert/strict';
import type { TaskRecord } from '../../../../../lib/wire/task.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import type { Exchange } from '../../../../../shards/live/routing/exchange.js';
import type { Home } from '../../../../../shards/stored/mailboxes/home.js';
import { FinishedTasks } from '../../../../../shards/tasks/finished/finished.js';
import { Task, type Write } from '../../../../../shards/tasks/life/task.js';

describe('the stage of a finished task', () => {
  let finished: FinishedTasks;
  let counters: Float64Array;
  let task: Task;
  let closings: number;

  beforeEach(() => {
    counters = new Float64Array(1000);
    closings = 0;
    const exchange = { counters, wall: { shift: 0 } } as unknown as Exchange;
    finished = new FinishedTasks(exchange, 60_000, assert.fail as never, () => closings++);
    // This mailbox has no space, so it evicts whatever it may.
    const mailbox = { jobs: 0, bytes: 0, spareBytes: 0, policy: { maxMessages: 0, maxBytes: 0 } };
    const home = { mailbox, storedLimit: null } as unknown as Home;
    task = new Task(home, { task: { state: 'failed', parent: null } as TaskRecord });
    finished.beginClosing(task);
    finished.update(task);
  });

  /** Its stage, the sizes of both queues, whether it can be evicted, and the metric. */
  const seen = () => [
    task.stage,
    finished.queued.size,
    finished.delayed.size,
    finished.eviction.surplusOf(task.home) === task,
    counters[C.tasksFinished],
  ];

  it('is queued once its end is safe', () => {
    assert.deepEqual([seen(), closings], [['queued', 1, 0, true, 1], 1]);
  });

  it('is closing until its clean-ups and its last write are over', () => {
    finished.beginDuty(task, 'submitCleanUps');
    finished.beginDuty(task, 'keepAccount');
    finished.endDuty(task, 'submitCleanUps');
    task.writes.push({} as Write);
    finished.endDuty(task, 'keepAccount');
    assert.deepEqual(seen(), ['closing', 0, 0, false, 1]);
    task.writes.pop();
    finished.update(task);
    assert.deepEqual([seen(), closings], [['queued', 1, 0, true, 1], 2]);
  });

  it('can be evicted, but not archived, while its home calls another one', () => {
    finished.beginDuty(task, 'cancelSubtasks');
    finished.queueDelayed();
    assert.deepEqual(seen(), ['delayed', 0, 1, true, 1]);
    finished.endDuty(task, 'cancelSubtasks');
    assert.deepEqual(seen(), ['queued', 1, 0, true, 1]);
  });

  it('stays evictable when a batch leaves it in memory', () => {
    finished.leaveInMemory(task, 'delayed');
    assert.deepEqual(seen(), ['delayed', 0, 1, true, 1]);
    finished.queueDelayed();
    finished.leaveInMemory(task, 'oversized');
    assert.deepEqual(seen(), ['oversized', 0, 0, true, 1]);
  });

  it('is open again after a retry', () => {
    task.head = { task: { ...task.record, state: 'waiting' } };
    finished.update(task);
    assert.deepEqual(seen(), ['open', 0, 0, false, 0]);
  });

  it('stays gone when a duty ends later', () => {
    finished.beginDuty(task, 'reportUsage');
    finished.forget(task);
    finished.endDuty(task, 'reportUsage');
    assert.deepEqual(seen(), ['gone', 0, 0, false, 0]);
  });
});
