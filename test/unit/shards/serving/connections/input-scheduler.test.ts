import assert from 'node:assert/strict';
import { InputScheduler } from '../../../../../shards/serving/connections/input-scheduler.js';

describe('InputScheduler', () => {
  const one = {};
  const other = {};

  it('is spent after a millisecond, for that connection and that cycle alone', () => {
    const cycles = { clock: 1000, began: 1, tick: () => 0 };
    const scheduler = new InputScheduler(cycles);
    assert.equal(scheduler.isSpent(one), false);
    cycles.clock += 0.75;
    assert.equal(scheduler.isSpent(one), false);
    cycles.clock += 0.25;
    assert.equal(scheduler.isSpent(one), true);
    assert.equal(scheduler.isSpent(other), false);
    assert.equal(scheduler.isSpent(other), false);
    cycles.clock += 10;
    assert.equal(scheduler.isSpent(other), true);
    cycles.began++;
    assert.equal(scheduler.isSpent(other), false);
  });

  it('counts the time that deferred work will take in later callbacks', async () => {
    const scheduler = new InputScheduler({ clock: 1000, began: 1, tick: () => 0 });
    let served = 0;
    for (let i = 0; i < 6; i++) scheduler.defer(() => served++, { callbackTime: 0.5 });
    await new Promise(setImmediate);
    assert.equal(served, 4);
    await new Promise(setImmediate);
    assert.equal(served, 6);
  });

  it('bounds all connections together, serves them in order, and lets a quiet one pass the queue', async () => {
    const cycles = { clock: 1000, began: 1, tick: () => 0 };
    const scheduler = new InputScheduler(cycles);
    const served: number[] = [];
    for (let i = 0; i < 6; i++)
      void scheduler.run(() => {
        cycles.clock++;
        served.push(i);
      });
    assert.deepEqual(served, [0, 1]);
    assert.equal(scheduler.isSpent(one), true);
    await new Promise(setImmediate);
    assert.deepEqual(served, [0, 1, 2, 3]);
    assert.equal(scheduler.isSpent(other), false);
    await new Promise(setImmediate);
    assert.deepEqual(served, [0, 1, 2, 3, 4, 5]);
  });

  describe('with a hundred busy connections', () => {
    let cycles: { clock: number; began: number; tick(): number };
    let scheduler: InputScheduler;
    let isOver: boolean;
    let floods: Promise<number>[];

    /** Reads a connection whose `messages` take 0.1 ms each. Resolves with the time that they have waited. */
    function read(messages: number, bytesEach: number): Promise<number> {
      const connection = {};
      const began = cycles.clock;
      let left = messages;
      return new Promise((resolve) => {
        const visit = (): void => {
          for (; left > 0 && !scheduler.isSpent(connection); left--) cycles.clock += 0.1;
          if (left === 0 || isOver) resolve(cycles.clock - began);
          else scheduler.defer(visit, { bytes: left * bytesEach });
        };
        visit();
      });
    }

    /** Uses up the portion for new input. */
    function spendCycle(): void {
      scheduler.isSpent(one);
      cycles.clock += 2;
    }

    beforeEach(async () => {
      cycles = { clock: 1000, began: 1, tick: () => 0 };
      scheduler = new InputScheduler(cycles);
      isOver = false;
      floods = Array.from({ length: 100 }, () => read(10_000, 100));
      // A round takes 100 ms. By now each connection has had its short visit.
      while (cycles.clock < 1200) await new Promise(setImmediate);
    });

    afterEach(async () => {
      isOver = true;
      await Promise.all(floods);
    });

    it('serves a quiet connection in the next cycle', async () => {
      spendCycle();
      assert.ok((await read(1, 100)) < 3);
    });

    it('serves one large message in the next cycle', async () => {
      spendCycle();
      assert.ok((await read(1, 60_000)) < 3);
    });

    it('lets a connection with little input catch up', async () => {
      spendCycle();
      assert.ok((await read(20, 100)) < 10);
    });

    it('lets a connection with much input wait its turn', async () => {
      spendCycle();
      assert.ok((await read(20, 10_000)) > 100);
    });

    it('keeps a busy connection out of the quiet queue until its burst ends', async () => {
      spendCycle();
      // After two visits, less than 16 KiB are left.
      assert.ok((await read(25, 1000)) > 150);
    });

    it('runs a call in the next cycle', async () => {
      spendCycle();
      const began = cycles.clock;
      assert.ok((await scheduler.run(() => cycles.clock - began)) < 3);
    });

    it('serves the busy connections between many quiet ones and calls', async () => {
      spendCycle();
      const busy = read(20, 100_000);
      let callsLeft = 5000;
      for (let i = 0; i < callsLeft; i++) {
        void read(1, 100);
        void scheduler.run(() => {
          cycles.clock += 0.1;
          callsLeft--;
        });
      }
      await busy;
      assert.ok(callsLeft > 0);
    });
  });
});
