import assert from 'node:assert/strict';
import type { Exchange } from '../../../../../shards/live/routing/exchange.js';
import { MemoryLevel } from '../../../../../shards/live/routing/memory-pressure.js';
import type { Task } from '../../../../../shards/tasks/life/task.js';
import { Crowding } from '../../../../../shards/tasks/space/crowding.js';

let serial = 0;
const taskOf = (state: string, workers = 1) =>
  ({
    serial: ++serial,
    record: { depth: 0, state, worker: state === 'waiting' ? null : 'worker' },
    footprint: { messages: 5 },
    home: { consumers: { size: workers } },
  }) as Task;

describe('The begun tasks of all mailboxes of a shard', () => {
  const memory = { level: MemoryLevel.normal as MemoryLevel, isShort: false };
  let crowding: Crowding;

  function setLevel(level: MemoryLevel): void {
    Object.assign(memory, { level, isShort: level !== MemoryLevel.normal });
    crowding.check();
  }

  /** Whether another task may grow, after tasks like this one have taken all places. */
  function leavesPlace(state: string, workers?: number): boolean {
    const tasks = Array.from({ length: crowding.isCritical ? 4 : 16 }, () => taskOf(state, workers));
    for (const task of tasks) crowding.add(task);
    crowding.check();
    const hasPlace = crowding.hasPlaceFor(taskOf('working'));
    for (const task of tasks) crowding.delete(task);
    return hasPlace;
  }

  beforeEach(() => {
    crowding = new Crowding({ memory, settings: { taskMessages: 6400 } } as Exchange);
    crowding.messages = 10_000;
  });

  it('grow freely while the node has enough memory', () => {
    setLevel(MemoryLevel.normal);
    assert.deepEqual([crowding.exceeds(1), leavesPlace('working')], [false, true]);
  });

  it('share their places when memory is short, but a task that waits holds up no other mailbox', () => {
    setLevel(MemoryLevel.refusing);
    assert.deepEqual([crowding.exceeds(1), crowding.isCritical], [true, false]);
    assert.deepEqual([leavesPlace('working'), leavesPlace('asking')], [false, true]);
  });

  it('keep their places while they wait when the memory is nearly gone, unless they have no worker', () => {
    setLevel(MemoryLevel.holding);
    assert.deepEqual([leavesPlace('asking'), leavesPlace('waiting', 0)], [false, true]);
  });

  it('are picked anew, and fewer, when the memory is nearly gone', () => {
    setLevel(MemoryLevel.refusing);
    const tasks = Array.from({ length: 32 }, () => taskOf('working'));
    for (const task of tasks) crowding.add(task);
    setLevel(MemoryLevel.holding);
    for (const task of tasks) if (crowding.hasPlaceFor(task)) crowding.add(task);
    assert.equal(tasks.filter((task) => crowding.has(task)).length, 4);
  });

  it('are left alone if something else fills the memory', () => {
    setLevel(MemoryLevel.holding);
    crowding.messages = 99;
    assert.deepEqual([crowding.exceeds(1), crowding.isCritical], [false, false]);
  });
});
