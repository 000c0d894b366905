import assert from 'node:assert/strict';
import { setImmediate as cycle } from 'node:timers/promises';
import { Chores } from '../../../../../shards/base/queues/chores.js';
import { JOBS_PER_CYCLE, MAX_ENTRIES, WorkQueue } from '../../../../../shards/base/queues/work-queue.js';

const upTo = (length: number) => Array.from({ length }, (_, i) => i);

describe('WorkQueue', () => {
  let chores: Chores;
  let queue: WorkQueue;
  let done: number[];

  beforeEach(() => {
    chores = new Chores();
    queue = new WorkQueue(chores, 'jobs');
    done = [];
  });
  afterEach(() => chores.stop());

  it('runs the first jobs at once, and the others in order, a portion in each cycle', async () => {
    queue.addEach(upTo(100), (i) => done.push(i));
    queue.add(() => done.push(100));
    for (let cycles = 1; !chores.isIdle; cycles++, await cycle())
      assert.deepEqual(done, upTo(Math.min(101, cycles * JOBS_PER_CYCLE)));
    queue.add(() => done.push(101));
    assert.deepEqual(done, upTo(102));
  });

  it('lets a job end before the next one begins, although it adds one', () => {
    queue.addEach([0, 1], (i) => {
      queue.add(() => done.push(i + 2));
      done.push(i);
    });
    assert.deepEqual(done, upTo(4));
  });

  it('goes on after a job has thrown to its caller', () => {
    assert.throws(() => queue.add(() => assert.fail('broken')), /broken/);
    queue.add(() => done.push(0));
    assert.deepEqual(done, [0]);
  });

  it('runs the oldest job at once when it is full', () => {
    for (const i of upTo(MAX_ENTRIES + 100)) queue.add(() => done.push(i));
    assert.deepEqual(done, upTo(100));
  });
});
