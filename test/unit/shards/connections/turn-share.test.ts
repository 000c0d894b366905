import assert from 'node:assert/strict';
import { TurnShare } from '../../../../shards/connections/turn-share.js';

describe('TurnShare', () => {
  const one = {};
  const other = {};

  it('is spent after a millisecond, for that connection and that turn alone', () => {
    const turns = { clock: 1000, turnBegan: 1, tick: () => 0 };
    const share = new TurnShare(turns);
    assert.equal(share.isSpent(one), false);
    turns.clock += 0.75;
    assert.equal(share.isSpent(one), false);
    turns.clock += 0.25;
    assert.equal(share.isSpent(one), true);
    assert.equal(share.isSpent(other), false);
    assert.equal(share.isSpent(other), false);
    turns.clock += 10;
    assert.equal(share.isSpent(other), true);
    turns.turnBegan++;
    assert.equal(share.isSpent(other), false);
  });

  it('counts the time that deferred work will take in later callbacks', async () => {
    const share = new TurnShare({ clock: 1000, turnBegan: 1, tick: () => 0 });
    let served = 0;
    for (let i = 0; i < 6; i++) share.defer(() => served++, 0.5);
    await new Promise(setImmediate);
    assert.equal(served, 4);
    await new Promise(setImmediate);
    assert.equal(served, 6);
  });

  it('bounds all connections together, serves them in order, and lets a quiet one pass the queue', async () => {
    const turns = { clock: 1000, turnBegan: 1, tick: () => 0 };
    const share = new TurnShare(turns);
    const served: number[] = [];
    for (let i = 0; i < 6; i++)
      void share.run(() => {
        turns.clock++;
        served.push(i);
      });
    assert.deepEqual(served, [0, 1]);
    assert.equal(share.isSpent(one), true);
    await new Promise(setImmediate);
    assert.deepEqual(served, [0, 1, 2, 3]);
    assert.equal(share.isSpent(other), false);
    await new Promise(setImmediate);
    assert.deepEqual(served, [0, 1, 2, 3, 4, 5]);
  });
});
