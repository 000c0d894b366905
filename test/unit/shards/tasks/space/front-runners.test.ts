import assert from 'node:assert/strict';
import type { Task } from '../../../../../shards/tasks/life/task.js';
import { FrontRunners } from '../../../../../shards/tasks/space/front-runners.js';

let serial = 0;
const taskOf = (messages: number, depth = 0) =>
  ({ serial: ++serial, record: { depth }, footprint: { messages } }) as Task;

describe('The front-runners of a mailbox', () => {
  let runners: FrontRunners;
  let first: Task;

  beforeEach(() => {
    runners = new FrontRunners(1000);
    first = taskOf(5);
    for (const task of [first, first, taskOf(4), taskOf(6), taskOf(7)]) runners.add(task);
  });

  it('keep their places while they grow, and free them when they end', () => {
    first.footprint!.messages = 500;
    assert.equal(runners.hasPlaceFor(first), true);
    assert.equal(runners.hasPlaceFor(taskOf(5)), false);
    runners.delete(first);
    assert.equal(runners.hasPlaceFor(taskOf(5)), true);
  });

  it('hold up no subtask that is older than all of them', () => {
    const [oldest, ...later] = Array.from({ length: 5 }, () => taskOf(5, 1));
    for (const task of later) runners.add(task);
    assert.equal(runners.hasPlaceFor(taskOf(5, 1)), false);
    assert.equal(runners.hasPlaceFor(oldest), true);
  });

  it('hold up neither larger tasks nor subtasks', () => {
    assert.equal(runners.hasPlaceFor(taskOf(200)), true);
    assert.equal(runners.hasPlaceFor(taskOf(5, 1)), true);
  });
});
