import assert from 'node:assert/strict';
import { TICK } from '../../../../../shards/base/queues/timing-wheel.js';
import type { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { POLICY, Rig } from './mailbox-rig.js';

describe('Mailbox, with a key that outlasts its message', () => {
  /** Message 1 has left and keeps its key for five ticks. Message 2 waits for that key. */
  function begin() {
    const rig = new Rig();
    const first = rig.put(2, undefined, 'chat');
    rig.put(2, undefined, 'chat');
    const consumer = rig.consumer();
    rig.take(consumer);
    rig.mailbox.keepKey(first, rig.now + 5 * TICK);
    rig.mailbox.withdraw(first);
    assert.equal(rig.take(consumer), null);
    return { rig, consumer };
  }

  it('frees the key when it is told to, and only for that message', () => {
    const { rig, consumer } = begin();
    rig.mailbox.freeKey('chat', 2);
    assert.equal(rig.take(consumer), null);
    rig.mailbox.freeKey('chat', 1);
    assert.equal(rig.take(consumer), 2);
    rig.put(2, undefined, 'chat');
    rig.mailbox.freeKey('chat', 2);
    rig.pass(6 * TICK);
    assert.equal(rig.take(consumer), null, 'message 2 is in flight, and holds the key');
  });

  it('frees the key when its time is over', () => {
    const { rig, consumer } = begin();
    rig.pass(4 * TICK);
    assert.equal(rig.take(consumer), null);
    rig.pass(TICK);
    assert.equal(rig.take(consumer), 2);
  });

  it('evicts the messages that wait for the key', () => {
    const { rig } = begin();
    assert.deepEqual([rig.mailbox.evict()?.offset, rig.mailbox.messages], [2, 0]);
  });
});

describe('Mailbox, when a consumer claims a message', () => {
  const claim = (rig: Rig, offset: number): number | undefined => {
    rig.mailbox.claim(offset, 'c');
    return rig.mailbox.takeClaimed(rig.now)?.offset;
  };

  it('leases it out of turn and beyond the prefetch, once', () => {
    const rig = new Rig();
    for (let i = 0; i < 5000; i++) rig.put();
    rig.mailbox.pack();
    const consumer = rig.consumer(0);
    assert.deepEqual([claim(rig, 4000), claim(rig, 4000), claim(rig, 3)], [4000, undefined, 3]);
    assert.deepEqual([rig.unacked(consumer), rig.feed()], [[4000, 3], null]);
  });

  it('keeps the order of a key', () => {
    const rig = new Rig();
    for (const key of ['a', 'b', 'a']) rig.put(2, undefined, key);
    const consumer = rig.consumer(0);
    assert.deepEqual(
      [claim(rig, 3), claim(rig, 2), claim(rig, 1), claim(rig, 3)],
      [undefined, 2, 1, undefined],
    );
    rig.mailbox.ack(consumer, 1, rig.now);
    assert.equal(claim(rig, 3), 3);
  });

  it('leases nothing that is delayed, and nothing to a paused consumer', () => {
    const rig = new Rig();
    rig.put(2, undefined, '', TICK);
    const consumer = rig.consumer(0);
    assert.equal(claim(rig, 1), undefined);
    rig.pass(TICK);
    consumer.isPaused = true;
    assert.equal(claim(rig, 1), undefined);
  });
});

describe('Mailbox, with a message whose handler only waits', () => {
  function begin() {
    const rig = new Rig({ maxAttempts: 1 });
    Object.assign(rig.owner, { onlyWaits: ({ offset }: MailboxEntry) => offset === 1 });
    const consumer = rig.consumer();
    for (const { offset } of [rig.put(), rig.put()]) assert.equal(rig.take(consumer), offset);
    return { rig, consumer };
  }

  it('blames a crash on the message that was at work', () => {
    const { rig, consumer } = begin();
    rig.mailbox.detach(consumer, 'left', rig.wall);
    assert.deepEqual([rig.died, rig.returned], [[[2, 'attempts']], [1]]);
  });

  it('counts no failure when its lease ends', () => {
    const { rig } = begin();
    rig.pass(POLICY.lease);
    assert.deepEqual([rig.died, rig.returned], [[[2, 'attempts']], [1]]);
  });
});
