import assert from 'node:assert/strict';
import type { Exchange } from '../../../../../shards/live/routing/exchange.js';
import { SENDERS_PER_ENGINE, SenderIds } from '../../../../../shards/live/routing/sender-ids.js';
import {
  ForeignIds,
  ForeignSenders,
  MAX_FOREIGN_IDS,
} from '../../../../../shards/serving/cluster/foreign-ids.js';

function exchange(): Exchange {
  return {
    senders: new SenderIds(
      { slot: 2, incarnation: 1, engines: 4 },
      { forgetAll: () => {}, hasMoved: () => false },
    ),
    now: 0,
    clock: 0,
  } as unknown as Exchange;
}

function at(of: Exchange, now: number): void {
  Object.assign(of, { now, clock: now });
  // All queues are empty.
  of.senders.settled(now);
}

describe('senders of other nodes', () => {
  it('get local numbers, which are reclaimed from the longest idle when they run out', () => {
    const here = exchange();
    const senders = new ForeignSenders(here);
    const ids = new ForeignIds(here, senders, () => {});
    const count = SENDERS_PER_ENGINE + 2000;
    for (let i = 1; i <= count; i++) ids.learnSender(i, `s-${i}`);
    const numberOf = (i: number) => senders.idOf(ids.sender(i)!)?.number ?? null;
    const numbers = new Set<number | null>();
    for (let i = 1; i <= SENDERS_PER_ENGINE; i++) numbers.add(numberOf(i));
    assert.equal(numbers.size, SENDERS_PER_ENGINE);
    assert.ok(!numbers.has(null) && !numbers.has(0));
    assert.equal(numberOf(SENDERS_PER_ENGINE + 1), null);
    at(here, 9000);
    for (let i = 1001; i <= SENDERS_PER_ENGINE; i++) numberOf(i);
    at(here, 12_000);
    for (let i = 1; i <= 1000; i++) {
      const sender = ids.sender(SENDERS_PER_ENGINE + i)!;
      const number = senders.idOf(sender)!.number;
      assert.equal(here.senders.find(number)!.text, sender.text);
      assert.equal(senders.find(number), sender);
    }
    // The remaining senders were active recently.
    assert.equal(numberOf(SENDERS_PER_ENGINE + 1001), null);
    assert.equal(ids.sender(1)!.id, null);
    assert.notEqual(ids.sender(1001)!.id, null);
    at(here, 30_000);
    assert.notEqual(numberOf(1), null);
  });

  it('are all forgotten at the limit, and must be announced again', () => {
    const here = exchange();
    const senders = new ForeignSenders(here);
    const ids = new ForeignIds(here, senders, () => {});
    ids.learnSender(1, 's');
    const id = senders.idOf(ids.sender(1)!)!;
    for (let i = 2; i <= MAX_FOREIGN_IDS + 1; i++) ids.learnSender(i, 's');
    assert.equal(ids.sender(1), undefined);
    assert.equal(senders.find(id.number), null);
    assert.notEqual(ids.sender(MAX_FOREIGN_IDS + 1), undefined);
  });

  it('are released from holds when their number is reused, and their node is told', () => {
    const here = exchange();
    const held: string[] = [];
    const ids = new ForeignIds(here, new ForeignSenders(here), ({ text, holds }) =>
      held.push(`${text}: ${[...holds.keys()]}`),
    );
    ids.learnSender(1, 'one');
    ids.sender(1)!.hold('a');
    ids.sender(1)!.hold('a');
    ids.sender(1)!.hold('b');
    ids.sender(1)!.unhold('a');
    ids.sender(1)!.unhold('b');
    ids.learnSender(1, 'another');
    assert.deepEqual(held, ['one: a', 'one: a,b', 'one: a', 'one: ']);
  });
});
