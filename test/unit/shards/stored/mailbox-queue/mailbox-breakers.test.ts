import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { SHORT_TRIAL } from '../../../../../lib/queues/breaker.js';
import { TICK } from '../../../../../shards/base/queues/timing-wheel.js';
import type { Consumer } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import { EntryState, type MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { POLICY, Rig } from './mailbox-rig.js';

describe('Mailbox, with circuit breakers', () => {
  const { lease } = POLICY;

  /** Ways in which a consumer fails its messages, and how many it takes to open the breaker. */
  function breakBy(act: (rig: Rig, consumer: Consumer, offset: number) => void): {
    rig: Rig;
    sick: Consumer;
  } {
    const rig = new Rig();
    for (let i = 0; i < 10; i++) rig.put();
    const sick = rig.consumer(1, true);
    for (let i = 0; i < POLICY.breaker.failures; i++) {
      assert.equal(sick.breaker.state, 'closed');
      const offset = rig.take(sick);
      assert.ok(offset !== null);
      act(rig, sick, offset);
    }
    assert.equal(sick.breaker.state, 'open');
    return { rig, sick };
  }

  const failures: [string, (rig: Rig, consumer: Consumer, offset: number) => void][] = [
    ['nacks', (rig, consumer, offset) => rig.mailbox.nack(consumer, offset, '', rig.now, rig.wall)],
    ['never acks', (rig) => rig.pass(lease)],
    [
      'acks slowly',
      (rig, consumer, offset) => {
        rig.pass(0.85 * lease);
        assert.notEqual(rig.mailbox.ack(consumer, offset, rig.now), null);
      },
    ],
  ];
  for (const [what, act] of failures) {
    it(`gives a consumer nothing that ${what}, and its share to another`, () => {
      const { rig, sick } = breakBy(act);
      assert.equal(rig.feed(), null, 'alone it must wait');
      const well = rig.consumer(100, true);
      const { messages } = rig.mailbox;
      rig.pass(POLICY.retryCap);
      for (let i = 0; i < messages; i++) assert.equal(rig.feed(), well);
      assert.equal(sick.inFlight, 0);
    });
  }

  it('counts repeated nacks of one message against the consumer once', () => {
    const rig = new Rig();
    rig.put();
    const consumer = rig.consumer(1, true);
    for (let i = 0; i < 10; i++) {
      assert.equal(rig.feed(), consumer);
      rig.mailbox.nack(consumer, 1, '', rig.now, rig.wall);
      rig.pass(POLICY.retryCap);
    }
    assert.equal(consumer.breaker.state, 'closed');
  });

  for (const [what, factor] of [
    ['longer', 100],
    ['shorter', 0.1],
  ] as const)
    it(`judges a running job by its own lease after the mailbox got a ${what} one`, () => {
      const rig = new Rig({ breaker: { ...POLICY.breaker, failures: 1 } });
      const consumer = rig.consumer(2, true);
      for (let i = 0; i < 2; i++) rig.put();
      for (let i = 0; i < 2; i++) rig.take(consumer);
      rig.mailbox.policy = { ...rig.mailbox.policy, lease: factor * lease };
      rig.pass(lease / 2);
      assert.equal(rig.mailbox.heldFor(consumer, rig.now), lease / 2);
      rig.mailbox.ack(consumer, 1, rig.now);
      rig.mailbox.renew(consumer, 2, rig.now);
      rig.pass(0.7 * lease);
      assert.notEqual(rig.mailbox.ack(consumer, 2, rig.now), null);
      assert.equal(consumer.breaker.state, 'closed');
    });

  it('counts an ack as slow after the configured time, or after 80 % of the lease', () => {
    for (const [slowAck, wait, state] of [
      [0, 0.75 * lease, 'closed'],
      [0, 0.85 * lease, 'open'],
      [10, 10, 'closed'],
      [10, 11, 'open'],
    ] as const) {
      const rig = new Rig({ breaker: { ...POLICY.breaker, failures: 1, slowAck } });
      rig.put();
      const consumer = rig.consumer(1, true);
      const offset = rig.take(consumer)!;
      rig.now += wait;
      assert.notEqual(rig.mailbox.ack(consumer, offset, rig.now), null);
      assert.equal(consumer.breaker.state, state, `${slowAck} ${wait}`);
    }
  });

  it('probes its only consumer with one message, and resumes fully when it recovers', () => {
    const { rig, sick } = breakBy((rig, consumer, offset) =>
      rig.mailbox.nack(consumer, offset, '', rig.now, rig.wall),
    );
    sick.prefetch = 10;
    rig.pass(POLICY.breaker.coolDown - 1);
    assert.equal(rig.feed(), null);
    rig.pass(1);
    assert.equal(rig.feed(), sick);
    assert.equal(rig.feed(), null, 'one, not more');
    const [probe] = [...rig.mailbox.entries()].filter(({ state }) => state === EntryState.leased);
    rig.mailbox.ack(sick, probe.offset, rig.now);
    for (let i = 0; i < 9; i++) assert.equal(rig.feed(), sick);
  });

  it('resumes while its probe is still being renewed, and takes a peer that keeps failing for no healthy one', () => {
    const { rig, sick } = breakBy((rig, consumer, offset) =>
      rig.mailbox.nack(consumer, offset, '', rig.now, rig.wall),
    );
    const peer = rig.consumer(1, true);
    for (const isHealthy of [true, false]) {
      rig.mailbox.nack(peer, rig.take(peer)!, '', rig.now, rig.wall);
      assert.deepEqual([peer.breaker.state, rig.mailbox.hasHealthyPeer(sick)], ['closed', isHealthy]);
    }
    rig.pass(POLICY.breaker.coolDown);
    assert.ok(sick.mayTake(rig.now));
    const probe = rig.take(sick)!;
    const { dues } = rig;
    for (const state of ['half-open', 'closed']) {
      rig.now += SHORT_TRIAL / 2;
      rig.mailbox.renew(sick, probe, rig.now);
      assert.equal(sick.breaker.state, state);
    }
    assert.equal(rig.dues, dues + 1);
  });

  it('probes with a message that has not failed yet', () => {
    const rig = new Rig({ retryCap: TICK });
    const bad = POLICY.breaker.failures * 2;
    for (let i = 0; i < bad + 20; i++) rig.put();
    const consumers = [rig.consumer(1, true), rig.consumer(1, true)];
    const done = new Set<number>();
    let cooled = 0;
    for (let i = 0; i < 1000 && done.size < 20; i++) {
      if (rig.feed() === null) {
        rig.pass(POLICY.breaker.coolDown);
        cooled++;
      }
      for (const consumer of consumers)
        for (let entry = consumer.leases.head; entry !== null; entry = consumer.leases.head) {
          if (entry.offset <= bad) rig.mailbox.nack(consumer, entry.offset, '', rig.now, rig.wall);
          else if (rig.mailbox.ack(consumer, entry.offset, rig.now) !== null) done.add(entry.offset);
        }
    }
    assert.ok(done.size === 20 && cooled <= 2, `${done.size} done, after ${cooled} waits`);
  });

  it('picks no probe that overtakes a message of its key that failed before a restart', () => {
    const rig = new Rig();
    const failed = rig.put(2, undefined, 'a');
    // As after recovery from a journal: no message holds a key yet.
    failed.failures = 1;
    rig.put(2, undefined, 'a');
    rig.put(2, undefined, 'b');
    const sick = rig.consumer(10, true);
    for (let i = 0; i < POLICY.breaker.failures; i++) sick.breaker.failed(100 + i, 'timeout', false, rig.now);
    rig.pass(POLICY.breaker.coolDown);
    assert.equal(rig.feed(), sick);
    assert.equal(sick.leases.head?.offset, 3);
    rig.mailbox.ack(sick, 3, rig.now);
    assert.deepEqual([rig.take(sick), rig.take(sick)], [1, null]);
  });

  it('picks another probe when the first one leaves', () => {
    const { rig, sick } = breakBy((rig, consumer, offset) =>
      rig.mailbox.nack(consumer, offset, '', rig.now, rig.wall),
    );
    rig.pass(POLICY.breaker.coolDown);
    assert.equal(rig.feed(), sick);
    const [probe] = [...rig.mailbox.entries()].filter(({ state }) => state === EntryState.leased);
    rig.mailbox.withdraw(probe);
    assert.equal(rig.feed(), sick);
  });

  it('does not leave a key with a consumer that gets nothing', () => {
    const rig = new Rig();
    for (let i = 0; i < 6; i++) rig.put(2, undefined, 'a');
    for (let i = 0; i < 3; i++) rig.put();
    const sick = rig.consumer(10, true);
    for (let i = 0; i < 4; i++) rig.take(sick);
    for (const offset of [7, 8, 9]) rig.mailbox.nack(sick, offset, '', rig.now, rig.wall);
    rig.mailbox.ack(sick, 1, rig.now);
    const well = rig.consumer();
    assert.equal(rig.feed(), well);
  });

  it('delivers nothing past an open breaker and loses nothing, under random operations', async () => {
    const step = fc.record({ what: fc.nat(9), wait: fc.nat(120) });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 200 }), (steps) => {
        const rig = new Rig();
        const sick = rig.consumer(4, true);
        const well = rig.consumer(4, true);
        let stored = 0;
        let done = 0;
        const entriesOf = (consumer: Consumer): MailboxEntry[] =>
          [...rig.mailbox.entries()].filter((entry) => entry.consumer === consumer);
        const workOff = (): void => {
          for (const { offset } of entriesOf(well))
            if (rig.mailbox.ack(well, offset, rig.now) !== null) done++;
        };
        for (const { what, wait } of steps) {
          if (what < 3) {
            rig.put(2, undefined, wait % 2 === 0 ? `k${wait % 5}` : '');
            stored++;
          } else if (what < 7) {
            const { state } = sick.breaker;
            const before = sick.inFlight;
            if (rig.feed() === sick) {
              assert.notEqual(sick.breaker.state, 'open');
              if (state !== 'closed') assert.ok(sick.inFlight <= before + 1);
            }
          } else if (what === 7) {
            for (const { offset } of entriesOf(sick)) rig.mailbox.nack(sick, offset, '', rig.now, rig.wall);
          } else if (what === 8) workOff();
          else rig.pass(wait);
        }
        // The healthy consumer gets every message in the end.
        for (let turns = 0; rig.mailbox.messages > 0; turns++) {
          assert.ok(turns < 1000, 'it does not come to an end');
          for (const { offset } of entriesOf(sick)) rig.mailbox.nack(sick, offset, '', rig.now, rig.wall);
          while (rig.feed() !== null);
          workOff();
          rig.pass(TICK);
        }
        assert.equal(done + rig.doneLate.length + rig.expired.length, stored);
      }),
      { numRuns: 60 },
    );
  });
});
