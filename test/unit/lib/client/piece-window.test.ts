import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import { PieceWindow } from '../../../../lib/client/tasks/piece-window.js';
import type { TaskAnswer } from '../../../../lib/wire/task.js';
import { until } from '../../../support/until.js';

describe('The window of pieces', () => {
  let reads: { answer(): void; fail(): void }[];
  let sent: number;
  let window: PieceWindow;

  function write(tasks: number): void {
    const send = (): void => {
      sent++;
      window.sent('task');
    };
    for (let n = 0; n < tasks; n++) window.whenOpen(send);
  }

  beforeEach(() => {
    reads = [];
    sent = 0;
    window = new PieceWindow({
      call: () =>
        new Promise((resolve, reject) =>
          reads.push({ answer: () => resolve({} as TaskAnswer), fail: () => reject(new Error()) }),
        ),
    });
  });

  it('lets sparse text go in the next turn, without a read', async () => {
    for (let n = 1; n <= 100; n++) {
      write(1);
      await turn();
      assert.equal(sent, n);
    }
    assert.equal(reads.length, 0);
  });

  it('lets dense text wait at most a millisecond for company', async () => {
    write(100);
    await turn();
    const end = performance.now() + 1;
    while (performance.now() < end);
    write(100);
    await turn();
    assert.equal(sent, 200);
  });

  it('leaves at most 1,024 pieces unconfirmed, and sends more when a read is answered or fails', async () => {
    write(2000);
    await turn();
    assert.deepEqual([sent, reads.length], [1024, 4]);
    reads[0].answer();
    await until('more pieces', () => sent > 1024);
    assert.equal(sent, 1280);
    reads[4].fail();
    await until('all pieces', () => sent === 2000);
  });
});
