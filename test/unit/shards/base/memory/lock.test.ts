import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mock } from 'node:test';
import { Worker } from 'node:worker_threads';
import { Lock } from '../../../../../shards/base/memory/lock.js';

const HOLDERS = 3;
const ROUNDS = 20_000;

/** Typed as the memory of a segment is. */
function shared(): ArrayBuffer {
  return new SharedArrayBuffer(16) as unknown as ArrayBuffer;
}

describe('Lock', () => {
  it('has one holder at a time', async () => {
    const buffer = shared();
    const program = new URL('./lock-holder.js', import.meta.url);
    await Promise.all(
      Array.from({ length: HOLDERS }, async () => {
        const holder = new Worker(program, { workerData: { buffer, rounds: ROUNDS } });
        await once(holder, 'exit');
      }),
    );
    assert.deepEqual([...new Int32Array(buffer)], [0, HOLDERS * ROUNDS, 0, 0]);
  });

  it('is free again when the work throws', () => {
    const buffer = shared();
    const work = (): never => {
      throw new Error('no');
    };
    assert.throws(() => new Lock(buffer, 0).hold(work), /no/);
    assert.equal(new Int32Array(buffer)[0], 0);
  });

  it('passes to the next engine when its holder stalls for a second', () => {
    const buffer = shared();
    const began = performance.now();
    const next = new Lock(buffer, 0);
    new Lock(buffer, 0).hold(() => {
      assert.equal(
        next.hold(() => 'mine'),
        'mine',
      );
    });
    assert.ok(performance.now() - began >= 1000);
    assert.equal(new Int32Array(buffer)[0], 0);
  });

  it('is taken from a dead holder within a few tries', () => {
    const buffer = shared();
    new Int32Array(buffer)[0] = spawnSync('true').pid;
    const wait = mock.method(Atomics, 'wait');
    new Lock(buffer, 0).hold(() => {});
    const tries = wait.mock.callCount();
    wait.mock.restore();
    assert.ok(tries < 100, `${tries}`);
  });
});
