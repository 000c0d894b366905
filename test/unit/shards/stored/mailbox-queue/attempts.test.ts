import assert from 'node:assert/strict';
import { NO_RETRY } from '../../../../../lib/wire/delivery.js';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { TICK } from '../../../../../shards/base/queues/timing-wheel.js';
import type { Consumer } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import { POLICY, Rig } from './mailbox-rig.js';

describe('Mailbox, with messages that fail', () => {
  it('retries a nacked message after a wait that doubles up to its cap', () => {
    const rig = new Rig();
    rig.put();
    const consumer = rig.consumer();
    for (const wait of [TICK, 2 * TICK, 4 * TICK, 4 * TICK]) {
      const entry = rig.mailbox.take(consumer, rig.now, rig.wall);
      assert.ok(entry !== null);
      rig.mailbox.nack(consumer, 1, '', rig.now, rig.wall);
      rig.pass(wait - 1);
      assert.equal(rig.take(consumer), null);
      rig.pass(1);
      assert.ok(entry.repeated);
    }
    assert.deepEqual(rig.failed, [1, 1, 1, 1]);
  });

  it('retries when the consumer says, or never', () => {
    const rig = new Rig();
    for (let i = 0; i < 2; i++) rig.put();
    const consumer = rig.consumer(2, true);
    rig.take(consumer);
    rig.take(consumer);
    rig.mailbox.nack(consumer, 1, 'busy', rig.now, rig.wall, 10 * TICK);
    rig.mailbox.nack(consumer, 2, 'nonsense', rig.now, rig.wall, NO_RETRY);
    assert.deepEqual([rig.died, rig.mailbox.messages], [[[2, 'rejected']], 1]);
    rig.pass(9 * TICK);
    assert.equal(rig.take(consumer), null);
    rig.pass(TICK);
    assert.equal(rig.take(consumer), 1);
  });

  it('does not count rejected messages against the consumer', () => {
    const rig = new Rig();
    const consumer = rig.consumer(1, true);
    for (let i = 1; i <= 10 * POLICY.breaker.failures; i++) {
      rig.put();
      assert.equal(rig.take(consumer), i);
      rig.mailbox.nack(consumer, i, '', rig.now, rig.wall, NO_RETRY);
    }
    assert.equal(consumer.breaker.state, 'closed');
  });

  describe('with a limit on attempts', () => {
    /** Each consumer in turn takes message 1, and nacks it. */
    function failWith(rig: Rig, consumers: readonly Consumer[]): void {
      for (const consumer of consumers) {
        assert.equal(rig.take(consumer), 1);
        rig.mailbox.nack(consumer, 1, `${consumer.name} cannot`, rig.now, rig.wall);
        rig.pass(40);
      }
    }

    it('gives up on a message after its last attempt', () => {
      const rig = new Rig({ maxAttempts: 3 });
      const entry = rig.put();
      const consumer = rig.consumer();
      failWith(rig, [consumer, consumer]);
      assert.deepEqual(rig.died, []);
      assert.equal(rig.take(consumer), 1);
      rig.pass(100);
      assert.deepEqual(rig.died, [[1, 'attempts']]);
      assert.deepEqual(rig.failed, [1, 1]);
      assert.equal(rig.mailbox.messages, 0);
      assert.equal(consumer.inFlight, 0);
      assert.deepEqual(
        entry.attempts?.map(({ consumer: name, outcome, reason }) => [name, outcome, reason]),
        [
          ['c', 'nack', 'c cannot'],
          ['c', 'nack', 'c cannot'],
          ['c', 'timeout', ''],
        ],
      );
    });

    it('lets a message override the attempt limit of the mailbox', () => {
      for (const [own, maxAttempts] of [
        [1, 5],
        [4, 2],
      ]) {
        const frame = new FrameWriter(1000).publish({
          topic: 't',
          sender: 1,
          from: 'p',
          lane: 2,
          encoding: Encoding.text,
          payload: utf8('x'),
          extensions: { messageId: 'm', key: 'k', retry: { maxAttempts: own, base: TICK, cap: 2 * TICK } },
        });
        const rig = new Rig({ maxAttempts });
        rig.put(2, undefined, '', 0, frame);
        const consumer = rig.consumer();
        for (let attempt = 1; attempt <= own; attempt++) {
          assert.equal(rig.take(consumer), 1);
          rig.mailbox.nack(consumer, 1, '', rig.now, rig.wall);
          const wait = attempt === 1 ? TICK : 2 * TICK;
          rig.pass(wait - 1);
          assert.equal(rig.take(consumer), null);
          rig.pass(1);
        }
        assert.deepEqual(rig.died, [[1, 'attempts']]);
      }
    });

    it('calls a message poison when enough different consumers fail it, not one consumer often', () => {
      const rig = new Rig({ poisonAfter: 3 });
      rig.put();
      const [a, b, c] = ['a', 'b', 'c'].map((name) => rig.consumer(10, false, name));
      failWith(rig, [a, a, b, a, b]);
      assert.deepEqual(rig.died, []);
      failWith(rig, [c]);
      assert.deepEqual(rig.died, [[1, 'consumers']]);
    });

    it('does not call a message poison when its consumers put it off, but counts the attempts', () => {
      const rig = new Rig({ poisonAfter: 2, maxAttempts: 4 });
      rig.put();
      for (const name of ['a', 'b', 'c']) {
        const consumer = rig.consumer(1, false, name);
        assert.equal(rig.take(consumer), 1);
        rig.mailbox.nack(consumer, 1, '429', rig.now, rig.wall, TICK);
        rig.pass(TICK);
      }
      failWith(rig, [rig.consumer(1, false, 'd')]);
      assert.deepEqual(rig.died, [[1, 'attempts']]);
    });

    it('does not call a message poison when its consumers fail everything', () => {
      const rig = new Rig({ poisonAfter: 3 });
      const consumers = ['a', 'b', 'c', 'd'].map((name) => rig.consumer(1, false, name));
      const turn = (isDown: boolean) => {
        // One works for a while, then another.
        const consumer = consumers[Math.floor(rig.now / TICK / 7) % consumers.length];
        const offset = rig.take(consumer);
        if (offset !== null) {
          if (isDown || offset === 3) rig.mailbox.nack(consumer, offset, 'down', rig.now, rig.wall);
          else rig.mailbox.ack(consumer, offset, rig.now);
        }
        rig.pass(TICK);
      };
      const entries = Array.from({ length: 4 }, () => rig.put());
      for (let i = 0; i < 300; i++) turn(true);
      assert.deepEqual(rig.died, []);
      const triedBy = entries.map(({ attempts }) => new Set(attempts?.map(({ consumer }) => consumer)).size);
      assert.ok(Math.min(...triedBy) >= 3, `${triedBy}`);
      // The service that they all need is back.
      for (let i = 0; i < 300; i++) {
        rig.put();
        turn(false);
      }
      assert.deepEqual(rig.died, [[3, 'consumers']]);
    });

    it('counts a crash with several messages against the oldest, and calls none poison', () => {
      const rig = new Rig({ poisonAfter: 2 });
      for (let i = 0; i < 3; i++) rig.put();
      for (const name of ['a', 'b']) {
        const consumer = rig.consumer(10, false, name);
        assert.deepEqual([rig.take(consumer), rig.take(consumer), rig.take(consumer)], [1, 2, 3]);
        rig.mailbox.detach(consumer, 'left', rig.wall);
      }
      assert.deepEqual(rig.died, []);
      const entries = [...rig.mailbox.entries()].sort((a, b) => a.offset - b.offset);
      assert.deepEqual(
        entries.map(({ failures }) => failures),
        [2, 0, 0],
      );
    });

    it('finds the message that crashes consumers among the others in flight', () => {
      const rig = new Rig({ poisonAfter: 3 });
      const guilty = 5;
      for (let i = 0; i < 10; i++) rig.put();
      let crashes = 0;
      const done: number[] = [];
      for (let i = 0; rig.mailbox.messages > 0; i++) {
        assert.ok(i < 20, 'it goes on for ever');
        const consumer = rig.consumer(10, false, `c${i}`);
        // All messages are in flight before the consumer starts any.
        while (rig.feed() !== null);
        const unacked = rig.unacked(consumer);
        if (unacked.includes(guilty)) {
          crashes++;
          rig.mailbox.detach(consumer, 'left', rig.wall);
        } else {
          for (const offset of unacked) rig.mailbox.ack(consumer, offset, rig.now);
          done.push(...unacked);
          rig.mailbox.detach(consumer, null, rig.wall);
        }
      }
      assert.deepEqual(rig.died, [[guilty, 'consumers']]);
      assert.equal(crashes, 4);
      assert.deepEqual(
        done.sort((a, b) => a - b),
        [1, 2, 3, 4, 6, 7, 8, 9, 10],
      );
    });

    it('blames a message for crashes beside other mailboxes’ jobs only after it ran alone', () => {
      const rig = new Rig({ poisonAfter: 2 });
      const entry = rig.put();
      const crash = (name: string, hasBegunAlone: boolean): void => {
        const consumer = rig.consumer(1, false, name);
        rig.take(consumer);
        Object.assign(consumer, { confirms: true, hasMixedJobs: true, hasBegunAlone });
        rig.mailbox.detach(consumer, 'left', rig.wall);
      };
      for (const name of 'abcdef') crash(name, false);
      assert.equal(entry.failures, 2);
      crash('g', true);
      assert.deepEqual(rig.died, []);
      crash('h', true);
      assert.deepEqual(rig.died, [[1, 'consumers']]);
    });

    it('ignores a release or a nack that crosses the second delivery of its message', () => {
      const rig = new Rig();
      const entry = rig.put();
      const before = rig.consumer();
      rig.take(before);
      const back = Object.assign(rig.consumer(), { isBack: true, confirms: true });
      rig.mailbox.detach(before, null, rig.wall, rig.now + POLICY.lease);
      assert.equal(rig.mailbox.again(rig.now), entry);
      assert.equal(rig.mailbox.decline(back, 1, rig.now), null);
      assert.equal(rig.mailbox.nack(back, 1, '', rig.now, rig.wall), null);
      rig.mailbox.renew(back, 1, rig.now);
      assert.equal(rig.mailbox.decline(back, 1, rig.now), entry);
    });

    it('does not count a retry whose lease ends before its handler starts', () => {
      const rig = new Rig({ maxAttempts: 2 });
      rig.put();
      const consumer = rig.consumer();
      consumer.confirms = true;
      for (const begins of [false, false, false, true]) {
        assert.equal(rig.take(consumer), 1);
        if (begins) rig.mailbox.renew(consumer, 1, rig.now);
        rig.pass(POLICY.lease);
        rig.pass(POLICY.retryCap);
      }
      assert.deepEqual(rig.died, [[1, 'attempts']]);
    });

    it('hands out as much as before after one crash', () => {
      const rig = new Rig();
      for (let i = 0; i < 4; i++) rig.put();
      const crashed = rig.consumer(2);
      while (rig.feed() !== null);
      rig.mailbox.detach(crashed, 'left', rig.wall);
      const next = rig.consumer(4);
      while (rig.feed() !== null);
      assert.equal(next.inFlight, 4);
    });

    it('does not call a message poison because it outlives every lease', () => {
      const rig = new Rig({ maxAttempts: 4, poisonAfter: 2 });
      rig.put();
      for (const name of ['a', 'b', 'c', 'd']) {
        assert.deepEqual(rig.died, []);
        assert.equal(rig.take(rig.consumer(1, false, name)), 1);
        rig.pass(POLICY.lease);
        rig.pass(POLICY.retryCap);
      }
      assert.deepEqual(rig.died, [[1, 'attempts']]);
    });

    it('continues with the next message of a key when one dies', () => {
      const rig = new Rig({ maxAttempts: 1 });
      for (let i = 0; i < 2; i++) rig.put(2, undefined, 'k');
      const consumer = rig.consumer();
      failWith(rig, [consumer]);
      assert.equal(rig.take(consumer), 2);
    });

    it('keeps the last ten attempts, and shortens the reasons of all but the last', () => {
      const rig = new Rig();
      const entry = rig.put();
      const consumer = rig.consumer();
      for (let i = 0; i < 12; i++) {
        rig.take(consumer);
        rig.mailbox.nack(consumer, 1, `${i} `.padEnd(1000, 'x'), rig.now, rig.wall);
        rig.pass(40);
      }
      assert.equal(entry.failures, 12);
      assert.equal(entry.attempts?.length, 10);
      assert.deepEqual(
        entry.attempts.map(({ reason }) => [Number.parseInt(reason, 10), reason.length]),
        Array.from({ length: 10 }, (_, i) => [i + 2, i === 9 ? 1000 : 128]),
      );
    });
  });

  it('ends a lease, and gives the message to another', () => {
    const rig = new Rig();
    rig.put();
    const [slow, other] = [rig.consumer(), rig.consumer()];
    rig.take(slow);
    rig.pass(POLICY.lease - 1);
    assert.equal(rig.mailbox.inFlight, 1);
    rig.pass(1);
    assert.equal(rig.mailbox.inFlight, 0);
    rig.pass(TICK);
    assert.equal(rig.take(other), 1);
    assert.equal(rig.mailbox.ack(slow, 1, rig.now), null);
    assert.notEqual(rig.mailbox.ack(other, 1, rig.now), null);
  });
});
