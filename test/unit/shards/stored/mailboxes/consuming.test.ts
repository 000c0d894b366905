import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { MAX_CONSUMED } from '../../../../../lib/wire/control.js';
import { ACK_SIZE, nackPayload, writeAck } from '../../../../../lib/wire/delivery.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { Subscriber, twoShards } from '../../two-shards.js';

describe('consumers of two shards', () => {
  const { run, runUntil, answered, open, spec, consume, groupOn, assured, ack, shards, logged } = twoShards();

  for (const home of [0, 1]) {
    it(`get no messages from shard ${home} once their breaker opens, and are told so`, async () => {
      const publisher = open(0, 'p');
      const sick = open(1, 'sick');
      const { group, mailbox } = await groupOn(home, 1, sick.session);
      for (let i = 0; i < 5; i++) assured(0, publisher.session, 'work.x', `a${i}`);
      run();
      for (const { offset } of sick.subscriber.got) {
        const nack = nackPayload(mailbox, offset, 'no paper');
        shards[1].delivery.nack(sick.session, nack, 0, nack.length);
      }
      run();
      assert.deepEqual(sick.subscriber.changes, [`group:${group}:work.* open nack`]);
      assert.deepEqual(logged.splice(0), [`${home}: sick open`]);
      const well = open(0, 'well');
      await consume(0, well.session, group, 'work.*');
      for (let i = 0; i < 4; i++) assured(0, publisher.session, 'work.x', `b${i}`);
      run();
      assert.deepEqual(
        well.subscriber.texts.filter((text) => text.startsWith('b')),
        ['b0', 'b1', 'b2', 'b3'],
      );
      assert.equal(sick.subscriber.got.length, 5);
      assert.deepEqual(well.subscriber.changes, []);
      shards[home].check(0);
      const { counters } = shards[home].exchange;
      assert.deepEqual([counters[C.breakersOpen], counters[C.breakersOpened]], [1, 1]);
      // The breaker leaves with its consumer.
      shards[1].consuming.leave(sick.session, mailbox);
      run();
      shards[home].check(0);
      assert.equal(counters[C.breakersOpen], 0);
    });
  }

  it('get no answer to a repeated request before the other shard knows the mailbox', async () => {
    const { session } = open(0, 'twice');
    let early = 0;
    // Some of these groups have their home on shard 0.
    const requests = ['a', 'a', 'b', 'b', 'c', 'c', 'd', 'd', 'e', 'e'].map((group) =>
      shards[0].consuming.consume(session, spec(session, group, 'work.*')).finally(() => early++),
    );
    await new Promise((resolve) => setImmediate(resolve));
    assert.equal(early, 0);
    assert.ok((await answered(Promise.all(requests))).some((mailbox) => mailbox >>> 24 === 0));
  });

  it('get nothing from another group with a similar name and pattern', async () => {
    const publisher = open(0, 'p');
    const [one, other] = [open(0, 'one'), open(0, 'other')];
    await consume(0, one.session, 'crew', '7:jobs');
    await consume(0, other.session, 'crew:7', 'jobs');
    assured(0, publisher.session, '7:jobs', 'a');
    assured(0, publisher.session, 'jobs', 'b');
    run();
    assert.deepEqual([one.subscriber.texts, other.subscriber.texts], [['a'], ['b']]);
  });

  it('cost a message an attempt when they time out, but not when they leave', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(1, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    assured(0, publisher.session, 'work.x', 'b');
    run();
    shards[0].consuming.leave(consumer.session, mailbox);
    run();
    await consume(0, consumer.session, group, 'work.*');
    run();
    assert.deepEqual(
      consumer.subscriber.got.map(({ attempt }) => attempt),
      [1, 1, 1, 1],
    );
    shards[0].sessions.end(consumer.session, 'HEARTBEAT_TIMEOUT', '');
    run();
    const heir = open(1, 'heir');
    await consume(1, heir.session, group, 'work.*');
    run();
    assert.deepEqual(
      heir.subscriber.got.map(({ text, attempt }) => [text, attempt]),
      [
        ['a', 2],
        ['b', 1],
      ],
    );
  });

  it('may ack more messages than their current prefetch', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(0, 0, consumer.session, { lease: 60_000 });
    for (const id of ['a', 'b', 'c']) assured(0, publisher.session, 'work.x', id);
    run();
    await consume(0, consumer.session, group, 'work.*', { prefetch: 1, lease: 60_000 });
    ack(0, consumer.session, mailbox, consumer.subscriber.got[0].offset, 3);
    assert.equal(shards[0].exchange.counters[C.mailboxAcks], 3);
  });

  it('have a limit of mailboxes, even for simultaneous requests', async () => {
    const { session } = open(0, 'c');
    const asked = Array.from({ length: MAX_CONSUMED + 10 }, (_, n) =>
      shards[0].consuming.consume(session, spec(session, `many${n}`, 'work.*')),
    );
    let ended: PromiseSettledResult<number>[] | null = null;
    Promise.allSettled(asked).then((results) => {
      ended = results;
    });
    await runUntil(() => ended !== null);
    const refused = ended!.filter(({ status }) => status === 'rejected');
    assert.equal(refused.length, 10);
    assert.equal((refused[0] as PromiseRejectedResult).reason.code, 'LIMIT_REACHED');
  });

  it('are detached when their request is answered after it timed out', async () => {
    const publisher = open(0, 'p');
    const other = open(1, 'o');
    const { group, mailbox } = await groupOn(1, 1, other.session, { lease: 60_000 });
    const { session, subscriber } = open(0, 'c');
    mock.timers.enable({ apis: ['setTimeout'] });
    let consuming: Promise<number>;
    try {
      consuming = shards[0].consuming.consume(session, spec(session, group, 'work.*', { lease: 60_000 }));
      mock.timers.tick(10_000);
    } finally {
      mock.timers.reset();
    }
    await assert.rejects(consuming, { code: 'MAILBOX_UNAVAILABLE' });
    const { consumers } = shards[1].table.find(mailbox)!.home!;
    run();
    assert.equal(consumers.size, 2, 'the shard has woken up');
    await runUntil(() => consumers.size === 1);
    for (const id of ['a', 'b', 'c']) assured(0, publisher.session, 'work.x', id);
    run();
    assert.deepEqual([subscriber.texts, other.subscriber.texts], [[], ['a', 'b', 'c']]);
  });

  for (const home of [0, 1]) {
    for (const isOldGone of [true, false]) {
      const when = isOldGone ? 'after' : 'before';
      it(`need no flush on shard ${home} to return to their jobs ${when} their old session ends`, async () => {
        const old = open(0, 'c');
        const { group } = await groupOn(home, 0, old.session);
        assured(0, open(0, 'p').session, 'work.x', 'a');
        run();
        if (isOldGone) shards[0].sessions.lost(old.session, true);
        run();
        const flush = Promise.withResolvers<boolean>();
        shards[home].mailboxes.flushed = () => flush.promise;
        const answers: string[] = [];
        const ask = (agentId: string): Promise<unknown> => {
          const { session } = open(1, `${agentId}-again`);
          const request = spec(session, group, 'work.*', { consumer: agentId, isBack: true });
          return shards[1].consuming.consume(session, request).then(() => answers.push(agentId));
        };
        const requests = [ask('idle'), ask('c')];
        for (let cycle = 0; cycle < 10; cycle++) await answered(Promise.resolve());
        assert.deepEqual(answers, ['c']);
        flush.resolve(true);
        await answered(Promise.all(requests));
      });
    }
  }

  describe('that leave before they are answered', () => {
    const options = { lease: 60_000 };

    /** A mailbox on shard 1 without consumers, and an agent on shard 0. */
    async function begin() {
      const first = open(1, 'first');
      const { group, mailbox } = await groupOn(1, 1, first.session, options);
      shards[1].consuming.leave(first.session, mailbox);
      const consumer = open(0, 'c');
      const { consumers } = shards[1].table.find(mailbox)!.home!;
      const ask = (prefetch = 10) =>
        shards[0].consuming.consume(
          consumer.session,
          spec(consumer.session, group, 'work.*', { ...options, prefetch }),
        );
      return { ...consumer, group, mailbox, consumers, ask };
    }

    it('end up detached on both shards', async () => {
      const { session, group, mailbox, consumers, ask } = await begin();
      await answered(ask());
      assert.deepEqual([consumers.size, session.jobs.consumes?.has(mailbox)], [1, true]);
      // The consumer raises its prefetch, and leaves.
      const more = ask(20);
      shards[0].consuming.leave(session, mailbox);
      await answered(more);
      await runUntil(() => consumers.size === 0);
      assert.equal(session.jobs.consumes?.has(mailbox), false);
      // It leaves by name, before it knows the tag.
      const named = ask();
      shards[0].consuming.leaveNamed(session, spec(session, group, 'work.*'));
      await answered(named);
      await runUntil(() => consumers.size === 0);
      assert.equal(session.jobs.consumes?.has(mailbox), false);
      // The last request wins.
      const before = ask();
      shards[0].consuming.leaveNamed(session, spec(session, group, 'work.*'));
      await answered(Promise.all([before, ask()]));
      run();
      assert.deepEqual([consumers.size, session.jobs.consumes?.has(mailbox)], [1, true]);
    });

    it('stay attached if they reconnect and ask again', async () => {
      const { session, mailbox, consumers, ask } = await begin();
      const lost = ask();
      shards[0].sessions.lost(session, true);
      const subscriber = new Subscriber();
      shards[0].sessions.attach(session, subscriber);
      await answered(Promise.all([lost, ask()]));
      run();
      assert.deepEqual([consumers.size, session.jobs.consumes?.has(mailbox)], [1, true]);
      assured(0, open(0, 'p').session, 'work.x', 'a');
      run();
      assert.deepEqual(subscriber.texts, ['a']);
      // Without a new request they are detached.
      shards[0].consuming.leave(session, mailbox);
      const again = ask();
      shards[0].sessions.lost(session, true);
      await answered(again);
      await runUntil(() => consumers.size === 0);
    });
  });

  it('cannot stall a shard with an ack frame for countless messages', async () => {
    const { session } = open(0, 'c');
    const { mailbox } = await groupOn(0, 0, session);
    const runs = new Uint8Array(17 * ACK_SIZE);
    for (let n = 0; n < 17; n++) writeAck(runs, n * ACK_SIZE, mailbox, 1, 0xffff_ffff);
    shards[0].delivery.ack(session, runs, 0, 16 * ACK_SIZE);
    assert.throws(() => shards[0].delivery.ack(session, runs, 0, runs.length), { code: 'BAD_CONTROL' });
  });

  it('cannot ack messages that they do not hold', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const other = open(1, 'o');
    const { mailbox } = await groupOn(0, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    run();
    const { offset } = consumer.subscriber.got[0];
    ack(1, other.session, mailbox, offset);
    ack(0, consumer.session, mailbox, offset + 1, 0xffff_ffff);
    ack(0, consumer.session, 0xffff_ffff, offset);
    ack(0, consumer.session, mailbox, offset);
    ack(0, consumer.session, mailbox, offset);
    assert.equal(consumer.subscriber.got.length, 1);
  });
});
