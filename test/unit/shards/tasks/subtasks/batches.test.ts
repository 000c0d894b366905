import assert from 'node:assert/strict';
import { setImmediate as cycle } from 'node:timers/promises';
import { inBatches } from '../../../../../shards/tasks/subtasks/subtasks.js';

describe('The calls to all subtasks of a task', () => {
  it('are as many in one cycle with 10,000 subtasks as with 100, even if each is answered at once', async () => {
    const mostInOneCycle = async (count: number): Promise<number> => {
      let [visits, most] = [0, 0];
      const all = inBatches(Array.from({ length: count }), async () => void visits++);
      for (let before = 0; before < count; await cycle())
        [most, before] = [Math.max(most, visits - before), visits];
      await all;
      return most;
    };
    assert.equal(await mostInOneCycle(10_000), await mostInOneCycle(100));
  });
});
