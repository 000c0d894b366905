import assert from 'node:assert/strict';
import { setImmediate as nextPass } from 'node:timers/promises';
import { beginRead, endRead, notePolling, soon } from '../../../../lib/queues/pass.js';

describe('the work that follows a read', () => {
  let done: string[];

  /** Handles a read whose work asks for more work. Returns what has run by the end of the read. */
  function read(size: number, first = () => {}): string[] {
    done = [];
    beginRead(size);
    soon(() => {
      first();
      done.push('turn');
      soon(() => done.push('mesh'));
    });
    done.push('read');
    endRead();
    return [...done];
  }

  afterEach(async () => {
    await nextPass();
    await nextPass();
    assert.deepEqual(done, ['read', 'turn', 'mesh']);
  });

  it('runs right behind a read for which the process has waited', () => {
    notePolling(1);
    assert.deepEqual(read(100).slice(0, 2), ['read', 'turn']);
  });

  it('waits for the other input behind a second read, and behind a large one', () => {
    beginRead(100);
    endRead();
    assert.deepEqual(read(100), ['read']);
    notePolling(1);
    beginRead(64 * 1024);
    let hasRun = false;
    soon(() => {
      hasRun = true;
    });
    endRead();
    assert.equal(hasRun, false);
  });

  it('lets the sockets come first once it has taken long', () => {
    notePolling(1);
    const block = () => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2);
    assert.deepEqual(read(100, block), ['read', 'turn']);
  });
});
