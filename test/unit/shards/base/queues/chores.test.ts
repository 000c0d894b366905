import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { setImmediate as nextCycle } from 'node:timers/promises';
import { atOnce, Chores, LONG_STRIDE, type Strides } from '../../../../../shards/base/queues/chores.js';

describe('Chores', () => {
  let done: string[];
  let chores: Chores;
  beforeEach(() => {
    done = [];
    chores = new Chores();
  });
  afterEach(() => chores.stop());

  function* count(name: string, strides: number, size?: typeof LONG_STRIDE): Strides<number> {
    for (let i = 0; i < strides; i++) {
      done.push(name);
      yield size;
    }
    return strides;
  }

  it('finishes small work in the call that starts it', () => {
    chores.start('small', count('small', 10));
    assert.equal(done.length, 10);
    assert.ok(chores.isIdle);
  });

  it('counts the first strides of inner chores against the chore that starts them', () => {
    function* outer(strides: number, size?: typeof LONG_STRIDE): Strides {
      for (;;) {
        chores.start('inner', count('inner', strides, size));
        yield;
      }
    }
    chores.start('outer', outer(40));
    assert.equal(done.splice(0).length, 80);
    chores.start('outer', outer(2, LONG_STRIDE));
    assert.equal(done.length, 1);
  });

  it('lets the event loop and other chores go on beside endless work', async () => {
    chores.start('endless', count('endless', Number.POSITIVE_INFINITY));
    assert.equal(await chores.run('other', count('other', 10_000)), 10_000);
  });

  it('runs one long stride per cycle, and rotates among the chores', async () => {
    for (const name of 'ab') chores.start(name, count(name, 5, LONG_STRIDE));
    for (const expected of ['ab', 'aba', 'abab']) {
      assert.equal(done.join(''), expected);
      await nextCycle();
    }
  });

  it('lets paced work rest only while messages pass', async () => {
    let messages = 0;
    chores = new Chores(undefined, () => messages);
    mock.timers.enable({ apis: ['setTimeout'] });
    try {
      chores.paced('walk', count('w', 9, LONG_STRIDE));
      await nextCycle();
      messages++;
      for (let cycle = 0; cycle < 5; cycle++) await nextCycle();
      assert.equal(done.length, 3);
      mock.timers.tick(1);
      await nextCycle();
      assert.equal(done.length, 5);
    } finally {
      mock.timers.reset();
    }
  });

  it('rejects with the error of a stride', async () => {
    function* failing(): Strides {
      yield LONG_STRIDE;
      throw new Error('broken');
    }
    await assert.rejects(chores.run('failing', failing()), /broken/);
  });

  it('restarts a background chore only after it has ended', async () => {
    for (const round of 'ab') chores.background('sweep', count(round, 2, LONG_STRIDE));
    while (!chores.isIdle) await nextCycle();
    chores.background('sweep', count('c', 1));
    assert.equal(done.join(''), 'aac');
  });

  it('runs no stride after stop()', async () => {
    chores.start('a', count('a', 5, LONG_STRIDE));
    chores.stop();
    await nextCycle();
    assert.deepEqual(done, ['a']);
  });

  it('runs all strides at once for an engine that starts', () => {
    assert.equal(atOnce(count('a', 100, LONG_STRIDE)), 100);
  });
});
