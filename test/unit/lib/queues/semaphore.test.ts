import assert from 'node:assert/strict';
import { setImmediate as nextCycle } from 'node:timers/promises';
import { Semaphore } from '../../../../lib/queues/semaphore.js';

describe('Semaphore', () => {
  it('runs two at a time in order, and gives the place of failed work to the next', async () => {
    const semaphore = new Semaphore(2);
    const begun: string[] = [];
    const ends: (() => void)[] = [];
    const run = (name: string) =>
      semaphore.run(async () => {
        begun.push(name);
        await new Promise<void>((resolve) => ends.push(resolve));
        if (name === 'a') throw new Error('a fails');
        return name;
      });
    const [a, ...others] = ['a', 'b', 'c'].map(run);
    assert.deepEqual(begun, []);
    await nextCycle();
    assert.deepEqual(begun, ['a', 'b']);

    ends[0]();
    await assert.rejects(a, /a fails/);
    others.push(run('d'));
    await nextCycle();
    assert.deepEqual(begun, ['a', 'b', 'c']);
    assert.equal(semaphore.count, 3);

    ends[1]();
    ends[2]();
    await nextCycle();
    ends[3]();
    assert.deepEqual(await Promise.all(others), ['b', 'c', 'd']);
    assert.equal(semaphore.count, 0);
  });
});
