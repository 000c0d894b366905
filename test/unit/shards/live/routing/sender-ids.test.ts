import assert from 'node:assert/strict';
import { senderAnnouncement } from '../../../../../lib/wire/writer.js';
import {
  firstEngineOf,
  SENDERS_PER_ENGINE,
  SenderIds,
} from '../../../../../shards/live/routing/sender-ids.js';

const ENGINES = 61;

function idsOf(slot: number, incarnation: number, users = {}): SenderIds {
  const owner = { slot, incarnation, engines: ENGINES };
  return new SenderIds(owner, { forgetAll: () => {}, hasMoved: () => false, ...users });
}

/** Acts as if the queues were checked at each step and found empty. */
function settledAt(ids: SenderIds, now: number): SenderIds {
  ids.settled(now);
  return ids;
}

describe('SenderIds', () => {
  it('gives agents numbers that name their engine, and never the number of the bus', () => {
    const ids = idsOf(5, 2);
    const entry = ids.allot('a', 0)!;
    assert.equal(firstEngineOf(entry.number), 5);
    assert.notEqual(entry.number, 0);
    assert.equal(ids.find(entry.number), entry);
    assert.equal(ids.find(0)?.text, 'flowbus');
    assert.notEqual(idsOf(0, 0).allot('a', 0)!.number, 0);
  });

  it('gives senders of other engines numbers that no agent of the node can have', () => {
    for (const slot of [0, 5, 60]) {
      const ids = idsOf(slot, 1);
      for (let i = 0; i < 1000; i++) {
        const entry = ids.learn(2, 77, `far-${i}`, 0)!;
        assert.ok(firstEngineOf(entry.number) >= ENGINES);
        assert.notEqual(entry.number, 0);
        assert.equal(ids.find(entry.number), entry);
        assert.deepEqual([entry.engine, entry.origin], [2, 77]);
      }
    }
  });

  it('rests a number before reusing it, and then gives it a fresh index', () => {
    const ids = idsOf(0, 1);
    const first = ids.allot('first', 0)!;
    ids.giveBack(first, 1000);
    assert.notEqual(settledAt(ids, 10_999).allot('second', 10_999)!.number, first.number);
    const third = settledAt(ids, 11_000).allot('third', 11_000)!;
    assert.deepEqual([third.number, third.text], [first.number, 'third']);
    assert.notEqual(third.index, first.index);
    assert.deepEqual(third.announcement, senderAnnouncement(first.number, 'third'));
  });

  it('keeps a number as long as a queue holds frames from before its agent left', () => {
    const ids = idsOf(0, 1);
    const first = ids.allot('first', 0)!;
    ids.giveBack(first, 1000);
    for (const waitsSince of [500, 1000])
      assert.notEqual(settledAt(ids, waitsSince).allot('other', 60_000)!.number, first.number);
    assert.equal(ids.awaited, 1000);
    assert.equal(settledAt(ids, 1001).allot('next', 60_000)!.number, first.number);
  });

  it('rests numbers just as long when the clock wraps at 2^32 ms', () => {
    const ids = idsOf(0, 1);
    const first = ids.allot('first', 0)!;
    ids.giveBack(first, 2 ** 32 - 4000);
    assert.notEqual(settledAt(ids, 5999).allot('second', 5999)!.number, first.number);
    assert.equal(settledAt(ids, 6000).allot('third', 6000)!.number, first.number);
  });

  it('keeps indexes small as agents come and go, and reports when it reassigns them', () => {
    let forgotten = 0;
    const ids = idsOf(0, 1, { forgetAll: () => forgotten++ });
    const stays = ids.allot('stays', 0)!;
    let now = 0;
    let most = 0;
    for (let i = 0; i < 20_000; i++) {
      const entry = settledAt(ids, now).allot(`agent-${i}`, now)!;
      most = Math.max(most, entry.index);
      assert.notEqual(entry.index, stays.index);
      ids.giveBack(entry, now);
      now += 10_000;
    }
    assert.ok(forgotten >= 1 && forgotten < 50, `${forgotten} times`);
    assert.ok(most < 1100, `index ${most}`);
  });

  it('passes over the number of an agent that began on an earlier process and lives on elsewhere', () => {
    const { number } = idsOf(0, 1).allot('moved', 0)!;
    const moved = new Set([number]);
    const ids = idsOf(0, 5, { hasMoved: (one: number) => moved.has(one) });
    assert.equal(ids.allot('new', 0)!.number, number + 1);
    moved.clear();
    ids.giveBackMoved(number, 0);
    assert.equal(settledAt(ids, 10_000).allot('later', 10_000)!.number, number);
  });

  it('adopts no agent while messages of an earlier one with its number may be queued', () => {
    const { number } = idsOf(0, 1).allot('first', 0)!;
    const ids = idsOf(1, 1);
    ids.adopt(number, 'first', 0)!.leftAt = 1000;
    assert.equal(settledAt(ids, 500).adopt(number, 'second', 60_000), null);
    assert.equal(settledAt(ids, 1001).adopt(number, 'second', 60_000)?.text, 'second');
  });

  it('says when all numbers are taken', () => {
    const ids = idsOf(0, 1);
    for (let i = 0; i < SENDERS_PER_ENGINE; i++) assert.notEqual(ids.allot('x', 0), null);
    assert.equal(ids.allot('x', 0), null);
  });
});
