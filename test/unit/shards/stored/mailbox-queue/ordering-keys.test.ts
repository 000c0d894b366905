import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { TICK } from '../../../../../shards/base/queues/timing-wheel.js';
import type { Consumer } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import type { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { POLICY, Rig } from './mailbox-rig.js';

describe('Mailbox, with ordering keys', () => {
  it('hands out the messages of a key one at a time, in order', () => {
    const rig = new Rig();
    for (const key of ['a', 'a', 'b', 'a', '', 'b']) rig.put(2, undefined, key);
    const [one, two] = [rig.consumer(), rig.consumer()];
    assert.deepEqual([rig.take(one), rig.take(two), rig.take(one), rig.take(two)], [1, 3, 5, null]);
    rig.mailbox.ack(one, 1, rig.now);
    assert.equal(rig.take(two), 2);
    // A failed message keeps its key until it succeeds.
    rig.mailbox.nack(one, 2, '', rig.now, rig.wall);
    assert.equal(rig.take(one), null);
    rig.pass(TICK);
    assert.equal(rig.take(one), 2);
    rig.mailbox.ack(one, 2, rig.now);
    assert.equal(rig.take(one), 4);
    // A consumer that leaves takes no key with it.
    rig.mailbox.detach(two, null, rig.wall);
    assert.equal(rig.take(one), 3);
    rig.mailbox.ack(one, 3, rig.now);
    assert.equal(rig.take(one), 6);
  });

  it('keeps a key with its consumer, and moves it when that consumer dies or is full', () => {
    const rig = new Rig();
    for (let i = 0; i < 7; i++) rig.put(2, undefined, 'a');
    const [one, two, three] = [rig.consumer(1), rig.consumer(2), rig.consumer()];
    const next = (): (number | undefined)[] => {
      const entry = rig.mailbox.take(three, rig.now, rig.wall);
      return [entry?.offset, entry?.consumer?.id];
    };
    assert.equal(rig.take(one), 1);
    assert.deepEqual(next(), [undefined, undefined]);
    rig.mailbox.ack(one, 1, rig.now);
    assert.deepEqual(next(), [2, one.id]);
    rig.mailbox.detach(one, null, rig.wall);
    assert.equal(rig.take(two), 2);
    rig.mailbox.ack(two, 2, rig.now);
    assert.deepEqual(next(), [3, two.id]);
    two.prefetch = 1;
    rig.put();
    rig.mailbox.ack(two, 3, rig.now);
    two.prefetch = 0;
    assert.deepEqual(next(), [4, three.id]);
    rig.mailbox.ack(three, 4, rig.now);
    rig.mailbox.detach(three, null, rig.wall);
    two.prefetch = 2;
    // The preferred consumer has left.
    assert.deepEqual([rig.take(two), rig.take(two)], [5, 8]);
    assert.equal(two.inFlight, 2);
  });

  it('keeps the order of each key whichever consumers fail, hang and die', async () => {
    const step = fc.record({ what: fc.nat(5), who: fc.nat(2) });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 150 }), (steps) => {
        const rig = new Rig();
        const { mailbox } = rig;
        const consumers = [true, true, false].map((breaks) => rig.consumer(3, breaks));
        const held = new Map<MailboxEntry, Consumer>();
        const done = new Map<string, number[]>();
        for (let i = 0; i < 20; i++) rig.put(2, undefined, `k${i % 3}`);
        const note = ({ key, offset }: MailboxEntry): number =>
          done.set(key, [...(done.get(key) ?? []), offset]).size;
        rig.owner.onDoneLate = note;
        const ack = (consumer: Consumer, entry: MailboxEntry): void => {
          if (mailbox.ack(consumer, entry.offset, rig.now) !== null) note(entry);
        };
        for (const { what, who } of steps) {
          const own = [...held].find(([, consumer]) => consumer === consumers[who]);
          if (what <= 1) {
            const next = mailbox.nextConsumer(rig.now);
            const entry = next === null ? null : mailbox.take(next, rig.now, rig.wall);
            if (entry !== null) held.set(entry, entry.consumer!);
          } else if (what === 2 && own !== undefined) ack(own[1], own[0]);
          else if (what === 3 && own !== undefined)
            mailbox.nack(own[1], own[0].offset, '', rig.now, rig.wall);
          else if (what === 4) {
            mailbox.detach(consumers[who], null, rig.wall);
            consumers[who] = rig.consumer(3, who < 2);
          } else rig.pass(25);
        }
        for (const consumer of [...mailbox.consumers]) mailbox.detach(consumer, null, rig.wall);
        const last = rig.consumer(100);
        rig.pass(POLICY.retryCap + TICK);
        for (let entry = mailbox.take(last, rig.now, rig.wall); entry !== null;) {
          ack(last, entry);
          entry = mailbox.take(last, rig.now, rig.wall);
        }
        for (const k of [0, 1, 2])
          assert.deepEqual(
            done.get(`k${k}`),
            Array.from({ length: 20 }, (_, i) => i + 1).filter((offset) => (offset - 1) % 3 === k),
          );
      }),
    );
  });
});
