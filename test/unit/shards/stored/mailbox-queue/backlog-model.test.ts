import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Consumer } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import { Rig } from './mailbox-rig.js';

/** Enough messages that most of each lane is packed. */
const WAITING = 5000;

describe('a mailbox with a long backlog', () => {
  it('delivers each message once and intact through packing, returns, renewals and expiry (long)', async () => {
    const step = fc.record({
      what: fc.nat(10),
      count: fc.integer({ min: 1, max: 300 }),
      which: fc.nat(1000),
    });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60 }), fc.nat(4), (steps, lanes) => {
        const rig = new Rig({ maxMessages: 1_000_000, maxBytes: 1e9, maxAge: 1e9, lease: 1e6 });
        const { mailbox } = rig;
        /** By offset: the lane, and the deadline. */
        const waits = new Map<number, { lane: number; deadline: number; key: string }>();
        const put = (i: number): void => {
          const ttl = i % 11 === 0 ? 500 + (i % 7) * 300 : undefined;
          const key = i % 13 === 0 ? `k${i % 5}` : '';
          const entry = rig.put(i % (lanes + 1), ttl, key);
          waits.set(entry.offset, { lane: entry.lane, deadline: entry.deadline, key });
        };
        for (let i = 0; i < WAITING; i++) {
          put(i);
          if (i % 500 === 0) mailbox.pack();
        }
        const consumer = new Consumer(1, 'c', 100_000);
        mailbox.attach(consumer, 0);
        const held: number[] = [];
        const take = (): boolean => {
          const { dues } = rig;
          const entry = mailbox.take(consumer, rig.now, rig.wall);
          // A take that has passed over many messages stops, and asks for another one.
          if (entry === null) return rig.dues > dues && take();
          const known = waits.get(entry.offset);
          assert.ok(known !== undefined, `${entry.offset} is gone, or in flight`);
          assert.deepEqual([entry.lane, entry.deadline, entry.key], [known.lane, known.deadline, known.key]);
          assert.ok(entry.deadline > rig.wall);
          held.push(entry.offset);
          return true;
        };
        for (const { what, count, which } of steps) {
          const at = held.length === 0 ? -1 : which % held.length;
          if (what <= 2) for (let i = 0; i < count && take(); i++);
          else if (what === 3) for (let i = 0; i < count; i++) put(which + i);
          else if (what === 4)
            for (const offset of held.splice(Math.max(0, at), count)) {
              const entry = mailbox.ack(consumer, offset, rig.now);
              assert.ok(entry !== null);
              waits.delete(offset);
              mailbox.reuse(entry);
            }
          else if (what === 5)
            for (const offset of held.splice(Math.max(0, at), count).reverse())
              assert.ok(mailbox.release(consumer, offset) !== null);
          else if (what === 6)
            for (const offset of held.splice(Math.max(0, at), count))
              assert.ok(mailbox.release(consumer, offset) !== null);
          else if (what === 7 && at >= 0) assert.ok(mailbox.renew(consumer, held[at], rig.now) !== null);
          else if (what === 8) rig.pass(count);
          else if (what === 9) mailbox.expire(rig.wall, count);
          else mailbox.pack();
          for (const [offset] of rig.died.splice(0)) {
            assert.ok(waits.get(offset)!.deadline <= rig.wall);
            waits.delete(offset);
          }
          assert.equal(mailbox.messages, waits.size);
        }
        assert.deepEqual(
          [...mailbox.entries()].map(({ offset }) => offset).sort((a, b) => a - b),
          [...waits.keys()].sort((a, b) => a - b),
        );
        for (const offset of held) assert.ok(mailbox.ack(consumer, offset, rig.now) !== null);
        const had = new Set(held.splice(0));
        while (take()) {
          const [offset] = held.splice(0);
          assert.ok(!had.has(offset));
          had.add(offset);
          assert.ok(mailbox.ack(consumer, offset, rig.now) !== null);
        }
        for (const [offset] of rig.died) had.add(offset);
        assert.deepEqual(
          [...had].sort((a, b) => a - b),
          [...waits.keys()].sort((a, b) => a - b),
        );
        assert.equal(mailbox.messages, 0);
      }),
      { numRuns: 25 },
    );
  });
});
