import assert from 'node:assert/strict';
import { InputScheduler } from '../../../../../shards/serving/connections/turn-share.js';

describe('InputScheduler', () => {
  const one = {};
  const other = {};

  it('is spent after a millisecond, for that connection and that turn alone', () => {
    const turns = { clock: 1000, began: 1, tick: () => 0 };
    const scheduler = new InputScheduler(turns);
    assert.equal(scheduler.isSpent(one), false);
    turns.clock += 0.75;
    assert.equal(scheduler.isSpent(one), false);
    turns.clock += 0.25;
    assert.equal(scheduler.isSpent(one), true);
    assert.equal(scheduler.isSpent(other), false);
    assert.equal(scheduler.isSpent(other), false);
    turns.clock += 10;
    assert.equal(scheduler.isSpent(other), true);
    turns.began++;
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
    const turns = { clock: 1000, began: 1, tick: () => 0 };
    const scheduler = new InputScheduler(turns);
    const served: number[] = [];
    for (let i = 0; i < 6; i++)
      void scheduler.run(() => {
        turns.clock++;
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
    let turns: { clock: number; began: number; tick(): number };
    let scheduler: InputScheduler;
    let isOver: boolean;
    let floods: Promise<number>[];

    /** Reads a connection whose `messages` take 0.1 ms each. Resolves with the time that they have waited. */
    function read(messages: number, bytesEach: number): Promise<number> {
      const connection = {};
      const began = turns.clock;
      let left = messages;
      return new Promise((resolve) => {
        const visit = (): void => {
          for (; left > 0 && !scheduler.isSpent(connection); left--) turns.clock += 0.1;
          if (left === 0 || isOver) resolve(turns.clock - began);
          else scheduler.defer(visit, { bytes: left * bytesEach });
        };
        visit();
      });
    }

    /** Uses up the portion for new input. */
    function spendTurn(): void {
      scheduler.isSpent(one);
      turns.clock += 2;
    }

    beforeEach(async () => {
      turns = { clock: 1000, began: 1, tick: () => 0 };
      scheduler = new InputScheduler(turns);
      isOver = false;
      floods = Array.from({ length: 100 }, () => read(10_000, 100));
      // A round takes 100 ms. By now each connection has had its short visit.
      while (turns.clock < 1200) await new Promise(setImmediate);
    });

    afterEach(async () => {
      isOver = true;
      await Promise.all(floods);
    });

    it('serves a quiet connection in the next turn', async () => {
      spendTurn();
      assert.ok((await read(1, 100)) < 3);
    });

    it('serves one large message in the next turn', async () => {
      spendTurn();
      assert.ok((await read(1, 60_000)) < 3);
    });

    it('lets a connection with little input catch up', async () => {
      spendTurn();
      assert.ok((await read(20, 100)) < 10);
    });

    it('lets a connection with much input wait its turn', async () => {
      spendTurn();
      assert.ok((await read(20, 10_000)) > 100);
    });

    it('keeps a busy connection out of the quiet queue until its burst ends', async () => {
      spendTurn();
      // After two visits, less than 16 KiB are left.
      assert.ok((await read(25, 1000)) > 150);
    });

    it('runs a call in the next turn', async () => {
      spendTurn();
      const began = turns.clock;
      assert.ok((await scheduler.run(() => turns.clock - began)) < 3);
    });

    it('serves the busy connections between many quiet ones and calls', async () => {
      spendTurn();
      const busy = read(20, 100_000);
      let callsLeft = 5000;
      for (let i = 0; i < callsLeft; i++) {
        void read(1, 100);
        void scheduler.run(() => {
          turns.clock += 0.1;
          callsLeft--;
        });
      }
      await busy;
      assert.ok(callsLeft > 0);
    });
  });
});
