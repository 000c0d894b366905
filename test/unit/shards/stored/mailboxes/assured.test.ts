import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { Flag } from '../../../../../lib/wire/frame.js';
import { DUPLICATE } from '../../../../../lib/wire/stored.js';
import { twoShards } from '../../two-shards.js';

describe('assured publishes on two shards', () => {
  const { begin, closeAll, lose, run, runUntil, open, spec, consume, groupOn, assured, ack, shards, wires } =
    twoShards();

  it('time out when a live shard does not answer', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    await groupOn(1, 0, consumer.session);
    const back = shards[1].exchange.peers[0]!;
    back.listening = false;
    assured(0, publisher.session, 'work.x', 'a');
    run();
    const { now } = shards[0].exchange;
    shards[0].assured.check(now + 29_000);
    assert.deepEqual(publisher.subscriber.refused, []);
    shards[0].assured.check(now + 30_000);
    assert.deepEqual(publisher.subscriber.refused, ['a: MAILBOX_UNAVAILABLE']);
    back.listening = true;
    assured(0, publisher.session, 'work.x', 'a');
    run();
    assert.deepEqual(publisher.subscriber.stored, ['a=1']);
  });

  it('are refused, like new mailboxes, until every shard has listed its mailboxes', async () => {
    const member = open(0, 'c').session;
    await groupOn(0, 0, member);
    const { group } = await groupOn(1, 0, member);
    closeAll();
    wires.cut();
    shards.push(begin(0, 1));
    await shards[0].start([]);
    const { session, subscriber } = open(0, 'p');
    assured(0, session, 'work.x', 'a');
    assert.deepEqual(subscriber.refused, ['a: MAILBOX_UNAVAILABLE']);
    // Shard 0 may be asked for a mailbox of shard 1, because the number of shards can change.
    const options = spec(session, group, 'work.*');
    assert.throws(() => shards[0].mailboxes.consume(session.sender.number, options), {
      code: 'MAILBOX_UNAVAILABLE',
    });
    shards.push(begin(1, 1));
    await shards[1].start([]);
    run();
    assured(0, session, 'work.x', 'a');
    run();
    assert.deepEqual(subscriber.stored, ['a=2']);
  });

  it('reach only mailboxes when sent again, and are stored once', async () => {
    const publisher = open(0, 'p');
    const watcher = open(1, 'w');
    shards[1].interest.subscribe(watcher.session, ['work.*']);
    await groupOn(1, 0, open(0, 'c').session);
    for (const id of ['a', 'b']) assured(0, publisher.session, 'work.x', id);
    for (const id of ['b', 'c']) assured(0, publisher.session, 'work.x', id, 0, {}, 2, Flag.repeated);
    run();
    assert.deepEqual(publisher.subscriber.stored, ['a=1', 'b=1', 'b=1', 'c=1']);
    assert.equal(watcher.subscriber.frames, 2);
  });

  it('are answered even when the link has a large backlog', async () => {
    const publisher = open(0, 'p');
    await groupOn(1, 0, open(0, 'c').session);
    const back = shards[1].exchange.peers[0]!;
    const much = 33 * 1024 * 1024;
    back.backlog += much;
    assured(0, publisher.session, 'work.x', 'a');
    run();
    back.backlog -= much;
    run();
    assert.deepEqual(publisher.subscriber.stored, ['a=1']);
  });

  it('are answered before their shard ends', async () => {
    const publisher = open(0, 'p');
    await groupOn(1, 0, open(0, 'c').session);
    assured(0, publisher.session, 'work.x', 'a');
    for (const shard of shards) shard.drain();
    // Shard 1 has said that it sends no more, but has not got the publish yet.
    for (const { from, urgent, kind, stamp, bytes } of wires.queues[0].flatMap((path) => path.splice(0)))
      wires.readers[0]!.onRecord(from, urgent, kind, stamp, bytes, 0, bytes.length);
    assert.equal(shards[0].quiet(0), false);
    run();
    assert.deepEqual(publisher.subscriber.stored, ['a=1']);
    assert.equal(shards[0].quiet(0), true);
  });

  it('are not stored when they cannot be retained as last values', async () => {
    const publisher = open(0, 'p');
    await groupOn(1, 0, open(0, 'c').session);
    shards[0].retained.problem = () => 'RETAINED_FULL';
    assured(0, publisher.session, 'work.x', 'a', 0, {}, 2, Flag.retain);
    assured(0, publisher.session, 'work.x', 'b');
    run();
    assert.deepEqual(publisher.subscriber.refused, ['a: RETAINED_FULL']);
    assert.deepEqual(publisher.subscriber.stored, ['b=1']);
  });

  it('are acked while another publish still waits for its mailbox', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    await groupOn(1, 0, consumer.session);
    const { mailbox } = await groupOn(0, 0, consumer.session, {}, 'near.*');
    // Without a consumer, no lease timer can end a cycle.
    shards[0].consuming.leave(consumer.session, mailbox);
    run();
    shards[1].exchange.peers[0]!.listening = false;
    assured(0, publisher.session, 'work.x', 'far');
    assured(0, publisher.session, 'near.x', 'near');
    await runUntil(() => publisher.subscriber.stored.length > 0);
    assert.deepEqual(publisher.subscriber.stored, ['near=1']);
    shards[0].assured.check(shards[0].exchange.now + 30_000);
    assert.deepEqual(publisher.subscriber.refused, ['far: MAILBOX_UNAVAILABLE']);
    assured(0, publisher.session, 'near.x', 'alone');
    run();
    assert.deepEqual(publisher.subscriber.stored, ['near=1', 'alone=1']);
  });

  it('reach hundreds of mailboxes on each shard, and fail when one shard is lost', async () => {
    const publisher = open(0, 'p');
    const { session } = open(0, 'c');
    const count = 800;
    let handles: number[] = [];
    Promise.all(
      Array.from({ length: count }, (_, n) =>
        shards[0].consuming.consume(session, spec(session, `many${n}`, 'work.*')),
      ),
    ).then((results) => {
      handles = results;
    });
    await runUntil(() => handles.length === count);
    for (const home of [0, 1]) assert.ok(handles.filter((mailbox) => mailbox >>> 24 === home).length > 300);
    assured(0, publisher.session, 'work.x', 'a');
    await runUntil(() => publisher.subscriber.stored.length > 0);
    assert.deepEqual(publisher.subscriber.stored, [`a=${count}`]);
    assured(0, publisher.session, 'work.x', 'b');
    lose(1);
    run();
    wires.full = true;
    assured(0, publisher.session, 'work.x', 'c');
    await runUntil(() => publisher.subscriber.refused.length === 2);
    assert.deepEqual(publisher.subscriber.refused, ['b: MAILBOX_UNAVAILABLE', 'c: MAILBOX_UNAVAILABLE']);
  });

  for (const [full, free] of [
    [0, 1],
    [1, 0],
  ])
    it(`are refused and safe to retry when a mailbox on shard ${full} is full`, async () => {
      const publisher = open(0, 'p');
      const consumer = open(0, 'c');
      const small = await groupOn(full, 0, consumer.session, { maxMessages: 1 });
      const large = await groupOn(free, 0, consumer.session, {}, 'work.**');
      const textsOf = (mailbox: number): string[] =>
        consumer.subscriber.got.filter((got) => got.mailbox === mailbox).map(({ text }) => text);
      for (const id of ['a', 'b', 'b']) {
        assured(0, publisher.session, 'work.x', id);
        run();
      }
      assert.deepEqual(publisher.subscriber.stored, ['a=2']);
      assert.deepEqual(publisher.subscriber.refused, ['b: MAILBOX_FULL', 'b: MAILBOX_FULL']);
      assert.deepEqual(textsOf(small.mailbox), ['a']);
      assert.deepEqual(textsOf(large.mailbox), ['a', 'b']);
      const first = consumer.subscriber.got.find(({ mailbox }) => mailbox === small.mailbox)!;
      ack(0, consumer.session, small.mailbox, first.offset);
      assured(0, publisher.session, 'work.x', 'b');
      run();
      assert.deepEqual(publisher.subscriber.stored, ['a=2', 'b=2']);
      assert.deepEqual(textsOf(small.mailbox), ['a', 'b']);
      assert.deepEqual(textsOf(large.mailbox), ['a', 'b']);
    });

  for (const home of [0, 1])
    it(`report a reused id on shard ${home} as a duplicate, unless it is a retry`, async () => {
      const publisher = open(0, 'p');
      const consumer = open(0, 'c');
      await groupOn(home, 0, consumer.session);
      const { hearsOfDuplicates } = publisher.session;
      const publish = (id: string, flags = 0): void => {
        assured(0, publisher.session, 'work.x', id, 0, {}, 2, flags);
        run();
      };
      publish('a');
      publish('a');
      publisher.session.hearsOfDuplicates = true;
      publish('a');
      publish('a', Flag.repeated);
      publish('b');
      assert.equal(hearsOfDuplicates, false);
      assert.deepEqual(publisher.subscriber.stored, ['a=1', 'a=1', `a=${DUPLICATE + 1}`, 'a=1', 'b=1']);
      assert.deepEqual(consumer.subscriber.texts, ['a', 'b']);
    });

  for (const full of [0, 1])
    it(`are refused by a full group without consumers on shard ${full}, and reach the others once`, async () => {
      const publisher = open(0, 'p');
      const [billing, mail] = [open(0, 'billing'), open(0, 'mail')];
      const { group, mailbox } = await groupOn(full, 0, billing.session, { maxMessages: 1 });
      await groupOn(1, 0, mail.session, {}, 'work.x');
      shards[0].consuming.leave(billing.session, mailbox);
      run();
      shards[full].table.find(mailbox)!.home!.awaySince -= 3_600_000;
      const publish = (id: string): void => {
        assured(0, publisher.session, 'work.x', id);
        run();
      };
      const { mock: refuse } = mock.method(publisher.subscriber, 'refuse');
      for (const id of ['a', 'b', 'b']) publish(id);
      assert.ok(
        refuse.calls[1].arguments[0].message!.startsWith(`The mailbox group:${group}:work.* is full.`),
      );
      assert.deepEqual(publisher.subscriber.refused, ['b: MAILBOX_FULL', 'b: MAILBOX_FULL']);
      await consume(0, billing.session, group, 'work.*', { maxMessages: 2 });
      publish('b');
      assert.deepEqual(publisher.subscriber.stored, ['a=2', 'b=2']);
      for (const { subscriber } of [billing, mail]) assert.deepEqual(subscriber.texts, ['a', 'b']);
    });
});
