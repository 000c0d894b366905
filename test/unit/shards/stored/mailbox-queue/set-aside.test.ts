import assert from 'node:assert/strict';
import { Consumer, findSurplus } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { standInFrame } from '../../../../support/stand-in-frame.js';
import { FRAME, POLICY, Rig } from './mailbox-rig.js';

const LARGE = standInFrame(1_000_000);
const NEVER = Number.POSITIVE_INFINITY;

describe('a mailbox with stand-ins', () => {
  let rig: Rig;
  beforeEach(() => {
    rig = new Rig();
  });

  const large = (key = '', lane = 2, ttl = NEVER): MailboxEntry => rig.put(lane, ttl, key, 0, LARGE);
  const small = (key = '', lane = 2): MailboxEntry => rig.put(lane, NEVER, key);
  const entryOf = (offset: number, frame: Uint8Array): MailboxEntry =>
    new MailboxEntry().fill(offset, 2, 'p', 't', '', frame, 0, frame.length, rig.wall, NEVER, 1);

  function reader(prefetch = 10): Consumer {
    const consumer = rig.consumer(prefetch, false, `reader-${rig.serial}`);
    consumer.readsStandIns = true;
    return consumer;
  }

  /** Hands out messages as the dispatcher does, until the mailbox asks for no further turn. */
  function feed(): void {
    for (let dues = -1; dues !== rig.dues;) {
      dues = rig.dues;
      while (rig.feed() !== null);
    }
  }

  it('lets small jobs pass them to an old consumer, except those with the same key', () => {
    const old = rig.consumer();
    for (const put of [() => large('k'), () => small('k'), large, small, () => small('other')]) put();
    feed();
    assert.deepEqual([rig.unacked(old), rig.mailbox.waiting], [[4, 5], 3]);
    const able = reader();
    feed();
    assert.deepEqual(rig.unacked(able), [1, 3]);
    rig.mailbox.ack(able, 1, rig.now);
    feed();
    assert.deepEqual(rig.unacked(able), [3, 2]);
  });

  it('keeps thousands in order, also when their reader leaves', () => {
    rig = new Rig({ maxMessages: 10_000, maxBytes: 10_000_000 });
    const offsets = Array.from({ length: 3000 }, () => large().offset);
    rig.mailbox.pack();
    const old = rig.consumer();
    const first = reader(3);
    feed();
    rig.mailbox.detach(first, null, rig.wall);
    feed();
    const second = reader(3000);
    feed();
    assert.deepEqual([rig.unacked(old), rig.unacked(second)], [[], offsets]);
  });

  it('gives them to a busy reader while an old consumer is idle, and asks none back', () => {
    const [old, able] = [rig.consumer(), reader()];
    for (let i = 0; i < 3; i++) large();
    feed();
    assert.deepEqual([rig.unacked(old), rig.unacked(able)], [[], [1, 2, 3]]);
    assert.equal(findSurplus(rig.mailbox.consumers, rig.now), null);
    reader();
    assert.equal(findSurplus(rig.mailbox.consumers, rig.now)?.consumer, able);
  });

  it('gives a reader an urgent job before those that were set aside', () => {
    const old = rig.consumer();
    large('', 4);
    large();
    feed();
    rig.mailbox.detach(old, null, rig.wall);
    small('', 0);
    const able = reader();
    feed();
    assert.deepEqual(rig.unacked(able), [3, 2, 1]);
  });

  it('gives none to the old consumer that has acked the job before it with its key', () => {
    const old = rig.consumer();
    small('k');
    large('k');
    feed();
    const able = reader();
    rig.mailbox.ack(old, 1, rig.now);
    feed();
    assert.deepEqual([rig.unacked(old), rig.unacked(able)], [[], [2]]);
  });

  it('lets one rest that its only reader declines', () => {
    const [old, able] = [rig.consumer(), reader()];
    large();
    feed();
    rig.mailbox.decline(able, 1, rig.now);
    feed();
    assert.equal(rig.mailbox.inFlight, 0);
    rig.pass(1100);
    feed();
    assert.deepEqual([rig.unacked(old), rig.unacked(able)], [[], [1]]);
  });

  for (const readsStandIns of [true, false])
    it(`${readsStandIns ? 'returns one to a reader' : 'keeps one from an old program'} with the name of its holder before a restart`, () => {
      const entry = entryOf(1, LARGE);
      entry.heir = new Consumer(0, 'w', 0);
      rig.mailbox.putTaken(entry, NEVER);
      const back = Object.assign(new Consumer(7, 'w', 10), { isBack: true, readsStandIns });
      rig.mailbox.attach(back, rig.wall);
      assert.equal(rig.mailbox.again(rig.now), readsStandIns ? entry : null);
      feed();
      assert.deepEqual(rig.unacked(back), readsStandIns ? [1] : []);
    });

  it('expires, lists and removes those that wait, and frees their keys', () => {
    const old = rig.consumer();
    large('k', 2, 500);
    small('k');
    large();
    large();
    feed();
    assert.deepEqual([rig.mailbox.oldest, rig.mailbox.expiresAt], [rig.wall, rig.wall + 500]);
    rig.mailbox.withdraw(rig.mailbox.find(3)!);
    rig.pass(500);
    feed();
    assert.deepEqual([rig.expired, rig.unacked(old)], [[1], [2]]);
    rig.mailbox.ack(old, 2, rig.now);
    assert.deepEqual(
      [...rig.mailbox.entries()].map(({ offset }) => offset),
      [4],
    );
    rig.pass(POLICY.maxAge);
    assert.deepEqual([rig.expired, rig.mailbox.messages], [[1, 4], 0]);
  });

  it('evicts them before the kept messages', () => {
    rig.consumer();
    rig.mailbox.keep(entryOf(1, FRAME));
    large('k');
    small('k');
    feed();
    assert.deepEqual(
      Array.from({ length: 4 }, () => rig.mailbox.evict()?.offset),
      [2, 3, 1, undefined],
    );
  });
});
