import assert from 'node:assert/strict';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import * as fc from 'fast-check';
import { TICK } from '../../../../../shards/base/queues/timing-wheel.js';
import { Consumer } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import { EntryState, type MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { FRAME, POLICY, Rig } from './mailbox-rig.js';

describe('Mailbox', () => {
  it('hands messages out in order, and forgets those that are acked', () => {
    const rig = new Rig();
    for (let i = 0; i < 3; i++) rig.put();
    const consumer = rig.consumer();
    assert.deepEqual(
      [rig.take(consumer), rig.take(consumer), rig.take(consumer), rig.take(consumer)],
      [1, 2, 3, null],
    );
    assert.equal(rig.mailbox.ack(consumer, 2, rig.now)?.offset, 2);
    assert.equal(rig.mailbox.ack(consumer, 2, rig.now), null);
    assert.equal(rig.mailbox.ack(consumer, 99, rig.now), null);
    assert.equal(rig.mailbox.ack(new Consumer(9, 'c', 1), 1, rig.now), null);
    assert.equal(rig.mailbox.messages, 2);
    assert.equal(rig.mailbox.bytes, 100);
    assert.equal(consumer.inFlight, 2);
  });

  it('does not charge a lane for messages that wait for their key', () => {
    const rig = new Rig();
    const normal = rig.put(2).offset;
    const [holder] = Array.from({ length: 20 }, () => rig.put(0, undefined, 'k').offset);
    const critical = rig.put(0).offset;
    const consumer = rig.consumer();
    assert.deepEqual(
      [rig.take(consumer), rig.take(consumer), rig.take(consumer)],
      [holder, critical, normal],
    );
  });

  it('frees an acked message before its time to live ends', async () => {
    const rig = new Rig();
    const entry = new WeakRef(rig.put(2, 3_600_000));
    const consumer = rig.consumer();
    rig.take(consumer);
    rig.mailbox.ack(consumer, 1, rig.now);
    // A weak reference holds its target until the turn ends.
    await new Promise((resolve) => setImmediate(resolve));
    setFlagsFromString('--expose-gc');
    runInNewContext('gc')();
    assert.equal(entry.deref(), undefined);
    assert.equal(rig.mailbox.messages, 0);
  });

  it('redelivers the messages of a leaving consumer at once, in order and without a failure', () => {
    const rig = new Rig();
    for (let i = 0; i < 4; i++) rig.put();
    const [leaver, other] = [rig.consumer(), rig.consumer()];
    for (let i = 0; i < 3; i++) rig.take(leaver);
    rig.mailbox.detach(leaver, null, rig.wall);
    const entry = rig.mailbox.take(other, rig.now, rig.wall);
    assert.equal(entry?.offset, 1);
    assert.ok(entry?.repeated);
    assert.equal(entry?.failures, 0);
    assert.deepEqual([rig.take(other), rig.take(other), rig.take(other)], [2, 3, 4]);
    assert.deepEqual(rig.failed, []);
  });

  it('does not bounce a message between consumers that have no room for it', () => {
    const rig = new Rig();
    rig.put();
    const [one, other] = [rig.consumer(), rig.consumer()];
    assert.equal(rig.take(one), 1);
    rig.mailbox.decline(one, 1, rig.now);
    assert.equal(rig.feed(), other);
    rig.mailbox.decline(other, 1, rig.now);
    assert.equal(rig.feed(), null);
    rig.pass(1000);
    assert.notEqual(rig.feed(), null);
  });

  it('passes a declined message to another consumer, without a failure', () => {
    const rig = new Rig();
    const [picky, other] = [rig.consumer(), rig.consumer()];
    rig.put();
    rig.take(picky);
    rig.mailbox.decline(picky, 1, rig.now);
    assert.equal(rig.mailbox.take(picky, rig.now, rig.wall)?.consumer, other);
    assert.deepEqual(rig.failed, []);
  });

  it('rests a message that its only consumer declines, unless that consumer is full', () => {
    const rig = new Rig({ lease: 5000 });
    const only = rig.consumer(1);
    for (let i = 0; i < 2; i++) rig.put();
    rig.take(only);
    rig.mailbox.decline(only, 1, rig.now);
    assert.equal(rig.take(only), 2);
    only.prefetch = 0;
    rig.mailbox.decline(only, 2, rig.now);
    only.prefetch = 2;
    assert.deepEqual([rig.take(only), rig.take(only)], [2, null]);
    rig.pass(1000 + TICK);
    assert.equal(rig.take(only), 1);
    assert.deepEqual(rig.failed, []);
  });

  it('tells a consumer to stop when its lease ends or another finishes the message', () => {
    const rig = new Rig({ retryBase: 1 });
    const [slow, other] = [rig.consumer(10, false, 'slow'), rig.consumer(10, false, 'other')];
    rig.put();
    rig.take(slow);
    rig.pass(POLICY.lease + TICK);
    assert.deepEqual(rig.lost, [[slow.id, 1]]);
    rig.pass(2 * TICK);
    assert.equal(rig.take(other), 1);
    rig.mailbox.ack(slow, 1, rig.now);
    assert.deepEqual(rig.lost, [
      [slow.id, 1],
      [other.id, 1],
    ]);
  });

  it('evicts waiting, delayed, resting and parked messages one by one', () => {
    const rig = new Rig();
    rig.put(2, undefined, 'key');
    rig.put(1, undefined, 'key');
    const consumer = rig.consumer();
    rig.take(consumer);
    rig.take(consumer);
    rig.mailbox.nack(consumer, 1, '', rig.now, rig.wall);
    rig.mailbox.nack(consumer, 2, '', rig.now, rig.wall);
    rig.mailbox.detach(consumer, null, rig.wall);
    rig.put(0, undefined, '', 5000);
    rig.put(4);
    const offsets: number[] = [];
    for (let entry = rig.mailbox.evict(); entry !== null; entry = rig.mailbox.evict())
      offsets.push(entry.offset);
    assert.deepEqual(offsets.sort(), [1, 2, 3, 4]);
    assert.deepEqual([rig.mailbox.messages, rig.mailbox.bytes, rig.mailbox.delayed], [0, 0, 0]);
    assert.equal(rig.wheel.next, Number.POSITIVE_INFINITY);
  });

  it('prefers the consumer with the fewest messages in flight', () => {
    const rig = new Rig();
    const [a, b] = [rig.consumer(), rig.consumer()];
    for (let i = 0; i < 6; i++) rig.put();
    for (let i = 0; i < 3; i++) rig.take(a);
    const got: (number | undefined)[] = [];
    for (let i = 0; i < 3; i++) {
      const consumer = rig.mailbox.nextConsumer(rig.now);
      got.push(consumer?.id);
      if (consumer !== null) rig.take(consumer);
    }
    assert.deepEqual(got, [b.id, b.id, b.id]);
  });

  it('takes consumers in turn, and passes over those without room', () => {
    const rig = new Rig();
    const [a, b, c] = [rig.consumer(1), rig.consumer(2), rig.consumer(0)];
    const got: (number | undefined)[] = [];
    for (let i = 0; i < 5; i++) rig.put();
    for (let i = 0; i < 4; i++) {
      const consumer = rig.mailbox.nextConsumer(rig.now);
      got.push(consumer?.id);
      if (consumer !== null) rig.take(consumer);
    }
    assert.deepEqual(got, [a.id, b.id, b.id, undefined]);
    assert.equal(c.inFlight, 0);
  });

  it('detaches many consumers in time proportional to the time of their deliveries', () => {
    const rig = new Rig({ maxMessages: 100_000, maxBytes: 10_000_000 });
    const crowd = Array.from({ length: 1000 }, () => rig.consumer(100));
    for (let i = 0; i < 100_000; i++) rig.put();
    // Not wall time: other processes may use the processor meanwhile.
    const worked = (): number => {
      const { user, system } = process.cpuUsage();
      return (user + system) / 1000;
    };
    const begin = worked();
    while (rig.feed() !== null);
    const fed = worked();
    assert.equal(rig.mailbox.inFlight, 100_000);
    // The shard of their connections has died.
    for (const consumer of crowd) rig.mailbox.detach(consumer, null, rig.wall);
    const left = worked();
    assert.deepEqual([rig.mailbox.inFlight, [...rig.mailbox.entries()].length], [0, 100_000]);
    assert.ok(left - fed < 10 * (fed - begin), `${left - fed} ms after ${fed - begin}`);
  });

  it('returns an unstarted message to its position unchanged, and counts no failure', () => {
    const rig = new Rig();
    for (let i = 0; i < 3; i++) rig.put();
    const consumer = rig.consumer(3);
    while (rig.take(consumer) !== null);
    rig.mailbox.nack(consumer, 2, '', rig.now, rig.wall);
    for (const offset of [3, 1]) assert.equal(rig.mailbox.release(consumer, offset)?.offset, offset);
    assert.equal(rig.mailbox.release(consumer, 1), null, 'it has it no more');
    const next = rig.mailbox.take(consumer, rig.now, rig.wall);
    assert.deepEqual([next?.offset, next?.repeated, next?.failures], [1, false, 0]);
    rig.pass(TICK);
    assert.equal(rig.mailbox.take(consumer, rig.now, rig.wall)?.repeated, true);
    assert.deepEqual(rig.failed, [2]);
  });

  it('restarts the lease of a message that its consumer is still working on', () => {
    const rig = new Rig();
    rig.put();
    const [consumer, other] = [rig.consumer(), rig.consumer()];
    rig.take(consumer);
    for (let i = 0; i < 3; i++) {
      rig.pass(POLICY.lease - TICK);
      assert.equal(rig.mailbox.renew(consumer, 1, rig.now)?.offset, 1);
    }
    assert.equal(rig.mailbox.renew(other, 1, rig.now), null, 'it never had it');
    rig.pass(POLICY.lease - TICK);
    assert.deepEqual(rig.failed, []);
    rig.pass(TICK);
    assert.deepEqual(rig.failed, [1]);
    assert.equal(rig.mailbox.renew(consumer, 1, rig.now), null, 'it has it no more');
  });

  describe('when an ack comes after the lease', () => {
    function late(others = 0): { rig: Rig; first: Consumer; second: Consumer } {
      const rig = new Rig();
      rig.put(2, undefined, 'key');
      for (let i = 0; i < others; i++) rig.put(2, undefined, 'key');
      const first = rig.consumer(1, false, 'first');
      const second = rig.consumer(1, false, 'second');
      rig.take(first);
      rig.pass(POLICY.lease);
      return { rig, first, second };
    }

    it('removes a message that waits for its retry', () => {
      const { rig, first, second } = late(1);
      rig.mailbox.ack(second, 1, rig.now);
      assert.deepEqual(rig.doneLate, [], 'it never had it');
      rig.mailbox.ack(first, 1, rig.now);
      assert.deepEqual([rig.doneLate, rig.mailbox.messages, rig.mailbox.overdue], [[1], 1, 0]);
      rig.mailbox.ack(first, 1, rig.now);
      assert.deepEqual(rig.doneLate, [1]);
      assert.equal(rig.take(second), 2, 'the next of its key');
    });

    it('removes the message once no other consumer has it, whatever the outcome', () => {
      for (const end of [
        (rig: Rig, second: Consumer) => rig.mailbox.nack(second, 1, '', rig.now, rig.wall),
        (rig: Rig) => rig.pass(POLICY.lease),
        (rig: Rig, second: Consumer) => rig.mailbox.detach(second, 'left', rig.wall),
        (rig: Rig, second: Consumer) => rig.mailbox.release(second, 1),
      ]) {
        const { rig, first, second } = late(1);
        rig.pass(POLICY.retryCap);
        assert.equal(rig.take(second), 1);
        rig.mailbox.ack(first, 1, rig.now);
        assert.deepEqual([rig.take(first), rig.doneLate], [null, []], 'one of a key at a time');
        end(rig, second);
        // The next message needs no consumer.
        assert.deepEqual([rig.doneLate, rig.failed, rig.mailbox.waiting], [[1], [1], 1]);
        assert.equal(rig.take(first), 2);
      }
    });
  });

  it('returns an undelivered message to its position, and blocks the consumer for a while', () => {
    const rig = new Rig();
    for (let i = 0; i < 6; i++) rig.put();
    const [full, other] = [rig.consumer(), rig.consumer()];
    for (let i = 0; i < 4; i++) rig.take(full);
    for (const offset of [2, 4, 3]) assert.equal(rig.mailbox.giveBack(full, offset, false)?.failures, 0);
    assert.equal(rig.mailbox.giveBack(full, 4, false), null, 'it has it no more');
    assert.equal(rig.mailbox.giveBack(other, 1, false), null, 'it never had it');
    assert.equal(full.mayTake(rig.now), false);
    assert.equal(rig.mailbox.nextConsumer(rig.now), other);
    const next = rig.mailbox.take(other, rig.now, rig.wall);
    assert.deepEqual([next?.offset, next?.repeated], [2, false]);
    assert.deepEqual([rig.take(other), rig.take(other), rig.take(other)], [3, 4, 5]);
    assert.deepEqual(rig.failed, []);
    rig.mailbox.ack(full, 1, rig.now);
    assert.equal(full.mayTake(rig.now), true);
    rig.mailbox.giveBack(other, 5, true);
    assert.equal(rig.mailbox.take(full, rig.now, rig.wall)?.repeated, true);
    assert.equal(other.mayTake(rig.now), false);
    rig.pass(1);
    assert.equal(other.mayTake(rig.now), true);
  });

  it('never hands out an expired message, and drops it unprompted', () => {
    const rig = new Rig();
    rig.put(2, 5);
    rig.put(2, 50);
    rig.put();
    rig.wall += 5;
    const consumer = rig.consumer();
    assert.equal(rig.take(consumer), 2);
    assert.deepEqual(rig.expired, [1]);
    rig.mailbox.detach(consumer, null, rig.wall);
    rig.pass(45);
    assert.deepEqual(rig.expired, [1, 2]);
    rig.pass(10_000);
    assert.deepEqual(rig.expired, [1, 2, 3]);
    assert.equal(rig.mailbox.messages, 0);
    assert.equal(rig.mailbox.bytes, 0);
  });

  it('drops a bounded number of messages per call, and the rest in the next', () => {
    const rig = new Rig({ maxMessages: 10_000, maxBytes: 10_000_000 });
    for (let i = 0; i < 3000; i++) rig.put(i % 5, i < 1500 ? 5 : undefined);
    rig.now += 5;
    rig.wall += 5;
    const { mailbox } = rig;
    assert.equal(mailbox.expire(rig.wall, 1000), 1000);
    assert.deepEqual([rig.expired.length, mailbox.messages], [1000, 2000]);
    assert.equal(mailbox.expire(rig.wall, 1000), 500);
    rig.wall += 20_000;
    // Nor does it walk all expired messages to find one to hand out.
    assert.equal(rig.take(rig.consumer()), null);
    assert.deepEqual([rig.expired.length, mailbox.messages], [1564, 1436]);
    assert.equal(mailbox.expire(rig.wall, 2000), 1436);
    assert.equal(mailbox.messages, 0);
  });

  it('skips a bounded number of parked messages per call, and continues in the next', () => {
    const rig = new Rig({ maxMessages: 10_000, maxBytes: 10_000_000 });
    for (let i = 0; i < 150; i++) rig.put(2, undefined, 'k');
    const free = rig.put(2).offset;
    const consumer = rig.consumer();
    assert.equal(rig.take(consumer), 1);
    for (const dues of [1, 2]) {
      assert.equal(rig.take(consumer), null);
      assert.equal(rig.dues, dues);
    }
    assert.equal(rig.take(consumer), free);
    assert.equal(rig.take(consumer), null);
    assert.equal(rig.dues, 2);
  });

  it('keeps ages and deadlines when the clock is set, also of packed messages', () => {
    for (const by of [1e9, -500_000]) {
      const rig = new Rig({ maxMessages: 10_000, maxBytes: 10_000_000 });
      for (let i = 1; i <= 3000; i++) rig.put(2, i === 2500 ? 5000 : undefined);
      rig.mailbox.pack();
      rig.wall += by;
      rig.owner.clockShift = by;
      assert.deepEqual([rig.mailbox.oldest, rig.mailbox.expiresAt], [rig.wall, rig.wall + 5000]);
      const expired = [4999, 5000, 9999, 10_000].map((ms) => rig.mailbox.expire(rig.wall + ms, 10_000));
      assert.deepEqual(expired, [0, 1, 0, 2999]);
    }
  });

  it('counts a message as the oldest only from when it is due', () => {
    const rig = new Rig();
    const { mailbox } = rig;
    const start = rig.wall;
    const consumer = rig.consumer();
    rig.put(2, undefined, '', 20 * TICK);
    rig.put();
    assert.deepEqual([mailbox.oldest, mailbox.notDue], [start, 1]);
    mailbox.nack(consumer, rig.take(consumer)!, 'later', rig.now, rig.wall, 10 * TICK);
    assert.deepEqual([mailbox.oldest, mailbox.notDue, mailbox.delayed, mailbox.waiting], [null, 2, 1, 2]);
    rig.pass(20 * TICK);
    assert.deepEqual([mailbox.oldest, mailbox.notDue], [start + 10 * TICK, 0]);
    mailbox.ack(consumer, rig.take(consumer)!, rig.now);
    mailbox.nack(consumer, rig.take(consumer)!, 'failed', rig.now, rig.wall);
    assert.deepEqual([mailbox.oldest, mailbox.notDue], [start + 20 * TICK, 0]);
  });

  it('holds back a delayed message, and counts its age from the end of the delay', () => {
    const rig = new Rig();
    const delay = 20_000;
    rig.put(2, undefined, '', delay);
    rig.put(2, delay + 50, '', delay);
    rig.put(2, undefined, '', delay);
    rig.put();
    const consumer = rig.consumer();
    assert.deepEqual([rig.take(consumer), rig.take(consumer)], [4, null]);
    rig.mailbox.ack(consumer, 4, rig.now);
    assert.equal(rig.mailbox.delayed, 3);
    rig.pass(delay - 1);
    assert.equal(rig.take(consumer), null);
    const before = rig.put();
    rig.pass(1);
    assert.equal(rig.mailbox.delayed, 0);
    assert.deepEqual([rig.take(consumer), rig.take(consumer), rig.take(consumer)], [2, before.offset, 1]);
    rig.mailbox.ack(consumer, before.offset, rig.now);
    rig.mailbox.detach(consumer, null, rig.wall);
    rig.pass(50);
    assert.deepEqual(rig.expired, [2]);
    rig.pass(POLICY.maxAge - 51);
    assert.deepEqual(rig.expired, [2]);
    rig.pass(1);
    assert.deepEqual(rig.expired, [2, 1, 3]);
    // One that is withdrawn before it is due.
    rig.mailbox.withdraw(rig.put(2, undefined, '', delay));
    assert.equal(rig.mailbox.delayed, 0);
    assert.equal(rig.wheel.next, Number.POSITIVE_INFINITY);
  });

  it('has room up to its limits', () => {
    const rig = new Rig({ maxMessages: 2, maxBytes: 1000 });
    assert.ok(rig.mailbox.hasRoom(1000));
    assert.ok(!rig.mailbox.hasRoom(1001));
    rig.put();
    assert.ok(!rig.mailbox.hasRoom(951));
    rig.put();
    assert.ok(!rig.mailbox.hasRoom(1));
  });

  it('holds at most three times the free bytes of its journal', () => {
    const rig = new Rig({ maxBytes: 1000 });
    rig.put();
    rig.owner.room = 50;
    assert.equal(rig.mailbox.part, 1 / 3);
    assert.ok(rig.mailbox.hasRoom(100));
    assert.ok(!rig.mailbox.hasRoom(101));
    rig.owner.room = 900;
    assert.equal(rig.mailbox.part, 1 / 20);
  });

  it('keeps its counts right under random operations', async () => {
    type Step = { what: number; who: number; which: number };
    const step: fc.Arbitrary<Step> = fc.record({ what: fc.nat(6), who: fc.nat(2), which: fc.nat(40) });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 200 }), (steps) => {
        const rig = new Rig({ maxAttempts: 3, poisonAfter: 2 });
        const { mailbox } = rig;
        const all = new Map<number, MailboxEntry>();
        const done = new Set<number>();
        const consumers: (Consumer | null)[] = [null, null, null];
        const everybody: Consumer[] = [];
        for (const { what, who, which } of steps) {
          const consumer = consumers[who];
          if (what === 0) {
            const entry = rig.put(
              which % 5,
              which % 3 === 0 ? which : undefined,
              which % 2 === 0 ? '' : `k${which % 7}`,
              who === 0 ? which % 4 : 0,
            );
            all.set(entry.offset, entry);
          } else if (what === 1) {
            if (consumer === null) {
              consumers[who] = new Consumer(who, `c${who}`, 4);
              consumers[who].isBack = which % 3 === 0;
              everybody.push(consumers[who]);
              mailbox.attach(consumers[who], rig.wall);
              for (let owed = mailbox.again(rig.now); owed !== null; owed = mailbox.again(rig.now))
                assert.equal(owed.consumer, consumers[who]);
            } else {
              const isAwaited = which % 5 < 2;
              mailbox.detach(
                consumer,
                which % 2 === 0 ? 'left' : null,
                rig.wall,
                isAwaited ? rig.now + which * 3 + 1 : 0,
              );
              if (!isAwaited) assert.equal(consumer.inFlight, 0);
              if (!isAwaited) assert.equal(consumer.inFlightBytes, 0);
              consumers[who] = null;
            }
          } else if (what <= 3) {
            const next = mailbox.nextConsumer(rig.now);
            const entry = next === null ? null : mailbox.take(next, rig.now, rig.wall);
            if (entry !== null) {
              assert.ok(!done.has(entry.offset), 'delivered although it was acked');
              assert.ok(entry.deadline > rig.wall, 'delivered after its deadline');
              assert.ok(entry.readyAt <= rig.wall, 'delivered before its delay was over');
              const dead = rig.died.some(([offset]) => offset === entry.offset);
              assert.ok(!dead, 'delivered although it is dead');
              assert.ok(entry.failures < 3, 'tried too often');
              assert.ok(entry.consumer!.inFlight <= 4);
              if (entry.key !== '') {
                const held = [...all.values()].filter(
                  ({ key, state }) =>
                    key === entry.key && (state === EntryState.leased || state === EntryState.resting),
                );
                assert.deepEqual(held, [entry], 'two of one key at a time');
              }
            }
          } else if (what === 4 && consumer !== null) {
            if (mailbox.ack(consumer, which, rig.now) !== null) done.add(which);
          } else if (what === 5 && consumer !== null) mailbox.nack(consumer, which, '', rig.now, rig.wall);
          else if (what === 6) rig.pass(which * 3);
          for (const offset of rig.doneLate) done.add(offset);
          for (const [offset] of rig.died) assert.ok(!done.has(offset));
          const alive = [...all.values()].filter(({ state }) => state !== EntryState.gone);
          assert.equal(mailbox.messages, alive.length);
          assert.equal(mailbox.messages, all.size - done.size - rig.died.length);
          assert.equal(mailbox.bytes, alive.length * FRAME.length);
          assert.deepEqual(
            [...mailbox.entries()].map(({ offset }) => offset).sort((a, b) => a - b),
            alive.map(({ offset }) => offset),
          );
          const inFlight = everybody.reduce((sum, c) => sum + c.inFlight, 0);
          assert.equal(mailbox.inFlight, inFlight);
        }
        // Nothing is lost: in the end a consumer gets every message that was not acked or expired.
        for (const consumer of consumers) if (consumer !== null) mailbox.detach(consumer, null, rig.wall);
        mailbox.forsakeAll(rig.wall);
        const last = new Consumer(9, 'c', 10_000);
        mailbox.attach(last, rig.wall);
        rig.pass(POLICY.retryCap + TICK);
        for (let left = mailbox.messages; left > 0; left--) {
          const entry = mailbox.take(last, rig.now, rig.wall);
          // An expired message is dropped when the mailbox reaches it.
          if (entry === null) break;
          assert.notEqual(mailbox.ack(last, entry.offset, rig.now), null);
        }
        assert.equal(mailbox.take(last, rig.now, rig.wall), null);
        assert.equal(mailbox.messages, 0);
      }),
      { numRuns: 100 },
    );
  });

  it('restores messages that come back newest first without a search from the front', () => {
    const rig = new Rig();
    const consumer = rig.consumer();
    const entries = Array.from({ length: 6 }, () => rig.put());
    for (const _ of entries) rig.take(consumer);
    for (const offset of [1, 2, 6]) rig.mailbox.release(consumer, offset);
    Object.defineProperty(entries[0], 'offset', { get: () => assert.fail('searched') });
    for (const offset of [5, 4, 3]) rig.mailbox.release(consumer, offset);
    Object.defineProperty(entries[0], 'offset', { value: 1 });
    assert.deepEqual(
      entries.map(() => rig.take(consumer)),
      [1, 2, 3, 4, 5, 6],
    );
  });
});
