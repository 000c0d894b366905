import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { RecordKind } from '../../../../../shards/base/links/links.js';
import { takeAlone } from '../../../../../shards/stored/mailboxes/mailbox-writer.js';
import { acks, counts, Publisher, publishBatch, texts } from '../../assured-batch.js';
import { frameOf } from '../../cluster.js';
import { type TestAgent, twoShards } from '../../two-shards.js';
import { hasMessages, publishFrames } from '../../wires.js';

describe('runs of assured messages', () => {
  const rig = twoShards();
  const { shards, wires, run, runUntil, open, groupOn, lose } = rig;

  const batch = ({ session, subscriber }: TestAgent, messages: Parameters<typeof publishBatch>[3]): void =>
    publishBatch(shards[0], session, subscriber, messages);

  it('are shorter if several groups store them, and so are runs of live messages', async () => {
    const publisher = open(0, 'p', new Publisher());
    const consumer = open(0, 'c');
    for (const pattern of ['work.x', 'work.*', '*.x', 'work.**'])
      await groupOn(1, 0, consumer.session, { prefetch: 1000 }, pattern);
    const all = counts(0, 3 * 64);
    batch(
      publisher,
      all.map((count) => ({ count })),
    );
    const { sender } = publisher.session;
    const { id } = shards[0].exchange.topic('work.x')!;
    const live = all.map((count) => frameOf(id, 'work.x', sender.number, sender.text, 2, `live ${count}`));
    assert.deepEqual(publishFrames(shards[0], publisher.session, Buffer.concat(live)), []);
    const records = wires.queues[1].flat();
    assert.equal(records.filter(({ kind }) => kind === RecordKind.assured).length, 3);
    assert.equal(records.filter(hasMessages).length, 3);
    shards[1].inbound.isClockDue();
    await runUntil(() => consumer.subscriber.texts.length === 4 * 2 * all.length);
    assert.equal(shards[1].inbound.isClockDue(), true);
  });

  for (const home of [0, 1]) {
    describe(`into a mailbox on shard ${home}`, () => {
      it('are stored, acked and delivered in order', async () => {
        const publisher = open(0, 'p', new Publisher());
        const consumer = open(0, 'c');
        await groupOn(home, 0, consumer.session, { prefetch: 1000 });
        batch(
          publisher,
          counts(100, 700).map((count) => ({ count, size: count % 7 })),
        );
        const records = wires.queues[1].flat().filter(({ kind }) => kind === RecordKind.assured);
        // A run has at most 256 messages.
        assert.equal(records.length, home === 0 ? 0 : 3);
        run();
        assert.deepEqual(publisher.subscriber.stored, acks(counts(100, 700)));
        assert.deepEqual(
          consumer.subscriber.texts.map((text) => text.trim()),
          texts(100, 700),
        );
        // Publish some again, as after a lost connection. The mailbox knows their ids.
        batch(
          publisher,
          counts(690, 710).map((count) => ({ count })),
        );
        run();
        assert.equal(publisher.subscriber.stored.length, 620);
        assert.equal(consumer.subscriber.texts.length, 610);
      });

      it('share a time to live, and all expire after it', async () => {
        const publisher = open(0, 'p', new Publisher());
        const consumer = open(0, 'c');
        const { mailbox } = await groupOn(home, 0, consumer.session, { prefetch: 1000 });
        const live = (from: number, to: number, ttl: number) =>
          batch(
            publisher,
            counts(from, to).map((count) => ({ count, ttl })),
          );
        live(0, 100, 60_000);
        live(100, 200, 60_001);
        const records = wires.queues[1].flat().filter(({ kind }) => kind === RecordKind.assured);
        assert.equal(records.length, home === 0 ? 0 : 2);
        run();
        assert.deepEqual(publisher.subscriber.stored, acks(counts(0, 200)));
        assert.deepEqual(consumer.subscriber.texts, texts(0, 200));
        shards[0].consuming.leave(consumer.session, mailbox);
        run();
        live(200, 210, 1);
        const { letters } = shards[home].mailboxes;
        await runUntil(() => {
          shards[home].mailboxes.check();
          return letters.size === 10;
        });
      });

      it('end at a message that differs, which gets its own answer', async () => {
        const publisher = open(0, 'p', new Publisher());
        const consumer = open(0, 'c');
        await groupOn(home, 0, consumer.session, { prefetch: 1000 });
        batch(publisher, [
          { count: 1 },
          { count: 2 },
          { count: 3, damaged: true },
          { count: 4 },
          { count: 5, topic: 'none.x' },
          { count: 6, ttl: 60_000 },
          { count: 7 },
          { count: 9 },
          { count: 10, topic: 'work.y' },
          { count: 11, topic: 'work.y' },
        ]);
        run();
        assert.deepEqual(publisher.subscriber.stored, acks([1, 2, 4, 6, 7, 9, 10, 11]));
        assert.deepEqual(publisher.subscriber.refused, ['3: CHECKSUM_MISMATCH', '5: NO_MAILBOX']);
        assert.deepEqual(
          consumer.subscriber.texts,
          [1, 2, 4, 6, 7, 9, 10, 11].map((count) => `m${count}`),
        );
      });

      it('are stored while there is room, and the rest is refused', async () => {
        const publisher = open(0, 'p', new Publisher());
        const consumer = open(0, 'c');
        await groupOn(home, 0, consumer.session, { prefetch: 1, maxMessages: 5 });
        batch(
          publisher,
          counts(0xffff_fffe, 0xffff_fffe + 8).map((count) => ({ count: count >>> 0 })),
        );
        run();
        assert.deepEqual(publisher.subscriber.stored, acks([0xffff_fffe, 0xffff_ffff, 0, 1, 2]));
        assert.deepEqual(
          publisher.subscriber.refused,
          [3, 4, 5].map((count) => `${count}: MAILBOX_FULL`),
        );
      });
    });
  }

  it('also reach subscribers without a mailbox', async () => {
    const publisher = open(0, 'p', new Publisher());
    await groupOn(1, 0, open(0, 'c').session);
    const watchers = [open(0, 'near'), open(1, 'far')];
    for (const [slot, { session }] of watchers.entries())
      shards[slot].interest.subscribe(session, ['work.*']);
    run();
    batch(
      publisher,
      counts(1, 11).map((count) => ({ count })),
    );
    run();
    assert.deepEqual(
      watchers.map(({ subscriber }) => subscriber.frames),
      [10, 10],
    );
  });

  it('survive messages that crash their shard, which become dead letters', async () => {
    const publisher = open(0, 'p', new Publisher());
    const consumer = open(0, 'c');
    await groupOn(1, 0, consumer.session, { prefetch: 1000 });
    const messages = counts(0, 10).map((count) => ({ count }));
    batch(publisher, messages);
    shards[0].exchange.endCycle();
    const [{ bytes }] = wires.queues[1].flat().filter(({ kind }) => kind === RecordKind.assured);
    for (const items of wires.queues[1]) items.length = 0;
    const crashCount = { step: 0 };
    const deadly = [3, 4, 9];
    for (let deaths = 0; ; deaths++) {
      lose(1);
      shards[1].mailboxes.close();
      shards[1] = rig.begin(1, 2 + deaths);
      const { mailboxes } = shards[1];
      const take = mailboxes.writer.take.bind(mailboxes.writer);
      mock.method(mailboxes.writer, 'take', (...args: Parameters<typeof take>) => {
        if (deadly.includes(args[2])) throw new Error('it dies');
        take(...args);
      });
      try {
        takeAlone(mailboxes, 0, bytes, 0, bytes.length, crashCount);
        assert.equal(deaths, deadly.length);
        break;
      } catch (error) {
        assert.match(String(error), /it dies/);
      }
    }
    mock.restoreAll();
    await shards[1].start([]);
    run();
    const rest = texts(0, 10).filter((_, i) => !deadly.includes(i));
    assert.deepEqual(consumer.subscriber.texts, rest);
    assert.equal(shards[1].mailboxes.letters.size, deadly.length);
    // The publisher got no ack and retries. This process does not know the ids that earlier ones made dead
    // letters of.
    assert.equal(publisher.subscriber.refused.length, 10);
    const again = messages.filter(({ count }) => count !== 3 && count !== 4);
    batch(publisher, again);
    run();
    assert.deepEqual(publisher.subscriber.stored, acks(again.map(({ count }) => count)));
    assert.deepEqual(consumer.subscriber.texts, rest);
  });

  it('are refused one by one when their shard is lost or unreachable', async () => {
    const publisher = open(0, 'p', new Publisher());
    await groupOn(1, 0, open(0, 'c').session);
    const five = counts(1, 6).map((count) => ({ count }));
    const refused = counts(1, 6).map((count) => `${count}: MAILBOX_UNAVAILABLE`);
    const { refused: codes } = publisher.subscriber;
    const back = shards[0].exchange.peers[1]!;
    back.listening = false;
    batch(publisher, five);
    assert.deepEqual(codes.splice(0), refused);
    back.listening = true;
    batch(publisher, five);
    lose(1);
    run();
    assert.deepEqual(codes, refused);
    assert.deepEqual(publisher.subscriber.stored, acks([]));
  });
});
