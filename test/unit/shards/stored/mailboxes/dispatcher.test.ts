import assert from 'node:assert/strict';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import { DELIVERY_MARGIN } from '../../../../../lib/wire/delivery.js';
import { HEADER_SIZE } from '../../../../../lib/wire/frame.js';
import { MAX_RECORD, RecordKind } from '../../../../../shards/base/links/links.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { Reason } from '../../../../../shards/base/telemetry/ledger.js';
import { type TestAgent, twoShards } from '../../two-shards.js';
import { drops, publish } from '../../wires.js';

describe('the dispatchers of two shards', () => {
  const { blocks, wires, run, runUntil, open, spec, consume, groupOn, assured, ack, shards } = twoShards();

  /** Blocks the socket of a consumer on shard 1, and fills its backlog. */
  function fill({ session, subscriber }: TestAgent): void {
    const publisher = open(1, 'noise');
    shards[1].interest.subscribe(session, ['noise']);
    run();
    subscriber.unsent = 64 * 1024;
    session.pressure.shed();
    for (const size of [31 * 1024, 1024, 1])
      for (let i = 0; i < 40; i++) publish(shards[1], publisher.session, 'noise', 0, size);
    run();
  }

  /** Fills the link from shard `from`, so that it refuses all further records. */
  function clog(from: number): void {
    wires.fullFrom = from;
    const peer = shards[from].exchange.peers[1 - from]!;
    const junk = new Uint8Array(MAX_RECORD);
    while (peer.send(RecordKind.stored, false, junk, 0, junk.length));
  }

  function firsts({ subscriber }: TestAgent): [string, number, boolean][] {
    return subscriber.got.map(({ text, attempt, repeated }) => [text, attempt, repeated]);
  }

  it('batch consecutive messages for one session and lane, up to a size limit', async () => {
    const publisher = open(0, 'p');
    const consumers = [open(0, 'c'), open(0, 'd')];
    const { group } = await groupOn(0, 0, consumers[0].session);
    await consume(0, consumers[1].session, group, 'work.*');
    const handed: string[][] = [];
    for (const { session } of consumers) {
      const deliver = session.deliver.bind(session);
      session.deliver = (lane, src, start, end) => {
        const frames = new BatchReader();
        frames.open(src, start, end, 1 << 20);
        const lanes: string[] = [];
        while (frames.next() === Found.frame) {
          assert.equal(frames.lane, lane);
          lanes.push(`${session.agent.agentId}${lane}`);
        }
        assert.ok(end - start < 65_536);
        handed.push(lanes);
        return deliver(lane, src, start, end, 0);
      };
    }
    const ids = ['a', 'b', 'e', 'f'];
    for (const [i, id] of ids.entries()) assured(0, publisher.session, 'work.x', id, 0, {}, i < 2 ? 0 : 4);
    run();
    assert.deepEqual(handed.flat().sort(), ['c0', 'c4', 'd0', 'd4']);
    assert.deepEqual(consumers.flatMap(({ subscriber }) => subscriber.texts).sort(), ids);
    shards[0].sessions.lost(consumers[1].session, false);
    run();
    handed.length = 0;
    for (const id of ['1', '2', '3']) assured(0, publisher.session, 'work.x', id);
    for (const id of ['4', '5']) assured(0, publisher.session, 'work.x', id, 60_000);
    run();
    assert.deepEqual(
      handed.map(({ length }) => length),
      [3, 1, 1],
    );
  });

  for (const home of [0, 1]) {
    it(`on shard ${home} let no small message overtake a large one that found no room`, async () => {
      const publisher = open(0, 'p');
      const slow = open(1, 'slow');
      await groupOn(home, 1, slow.session, { lease: 60_000 });
      shards[1].interest.subscribe(slow.session, ['noise']);
      run();
      // Its socket is blocked, and its backlog has 40 KiB left before it sheds.
      slow.subscriber.unsent = 64 * 1024;
      slow.session.pressure.shed();
      const noise = open(1, 'noise');
      for (let i = 0; i < 2; i++) publish(shards[1], noise.session, 'noise', 2, 42 * 1024);
      run();
      const sent = ['first', 'large', 'less', 'least'];
      for (const [i, size] of [10, 50_000, 30_000, 10].entries())
        assured(0, publisher.session, 'work.x', sent[i], size);
      run();
      slow.subscriber.unsent = 0;
      slow.session.touch();
      // The mailbox probes for room with one message, then with two.
      for (let i = 0; i < 2; i++) {
        run();
        shards[home].mailboxes.check();
      }
      run();
      assert.deepEqual(
        slow.subscriber.got.map(({ text }) => text.trim()),
        sent,
      );
    });

    it(`on shard ${home} probe a stuck consumer with one message, then with more`, async () => {
      const publisher = open(0, 'p');
      const slow = open(1, 'slow');
      const { mailbox } = await groupOn(home, 1, slow.session, { lease: 60_000, prefetch: 20 });
      fill(slow);
      for (let i = 0; i < 20; i++) assured(0, publisher.session, 'work.x', `${i}`.padEnd(2));
      run();
      const { counters } = shards[home].exchange;
      const look = (): void => {
        shards[home].mailboxes.check();
        run();
      };
      for (let i = 0; i < 3; i++) {
        const before = counters[C.mailboxReturned];
        look();
        assert.equal(counters[C.mailboxReturned], before + 1);
      }
      slow.subscriber.unsent = 0;
      slow.session.touch();
      run();
      for (const count of [1, 3, 7]) {
        look();
        assert.equal(slow.subscriber.got.length, count);
      }
      ack(1, slow.session, mailbox, slow.subscriber.got[0].offset, 2);
      assert.equal(slow.subscriber.got.length, 20);
      assert.deepEqual(
        slow.subscriber.texts.map(Number),
        Array.from({ length: 20 }, (_, i) => i),
      );
    });
  }

  for (const home of [0, 1]) {
    it(`on shard ${home} take shed messages back, and deliver them elsewhere or later`, async () => {
      const publisher = open(0, 'p');
      const [slow, quick] = [open(1, 'slow'), open(1, 'quick')];
      const { group, mailbox } = await groupOn(home, 1, slow.session, { lease: 60_000 });
      shards[1].interest.subscribe(slow.session, ['noise']);
      run();
      // Its socket is blocked, and its backlog sheds messages.
      slow.subscriber.unsent = 64 * 1024;
      slow.session.pressure.shed();
      for (const id of ['a', 'b', 'c']) assured(0, publisher.session, 'work.x', id, 0, {}, 4);
      run();
      assert.equal(slow.session.lanes.bytes > 0, true, 'they wait in its backlog');
      // Fill the backlog completely.
      for (const size of [31 * 1024, 1024, 1])
        for (let i = 0; i < 40; i++) publish(shards[0], publisher.session, 'noise', 0, size);
      run();
      assert.equal(shards[home].exchange.counters[C.mailboxReturned], 3, 'shed for more urgent messages');
      await consume(1, quick.session, group, 'work.*', { lease: 60_000 });
      run();
      assert.deepEqual(
        quick.subscriber.got.map(({ text, attempt, repeated }) => [text, attempt, repeated]),
        ['a', 'b', 'c'].map((text) => [text, 1, false]),
      );
      shards[1].consuming.leave(quick.session, mailbox);
      run();
      shards[home].mailboxes.check();
      run();
      assert.equal(shards[home].exchange.counters[C.mailboxReturned] > 3, true, 'there was no room at all');
      // Unblock its socket.
      slow.subscriber.unsent = 0;
      slow.session.touch();
      run();
      for (let i = 0; i < 2; i++) {
        shards[home].mailboxes.check();
        run();
      }
      assert.deepEqual(
        slow.subscriber.got.map(({ text, attempt }) => [text, attempt]),
        ['a', 'b', 'c'].map((text) => [text, 1]),
      );
    });
  }

  it('find a ready message behind thousands that wait for their ordering key', async () => {
    const publisher = open(0, 'p');
    const { session, subscriber } = open(0, 'c');
    const { group } = await groupOn(0, 0, session, { prefetch: 0 });
    for (let i = 0; i < 3000; i++) assured(0, publisher.session, 'work.x', `${i}`, 0, { key: 'k' });
    assured(0, publisher.session, 'work.x', 'free');
    run();
    // The lease is long, so its end cannot wake the mailbox.
    await consume(0, session, group, 'work.*', { prefetch: 10, lease: 60_000 });
    await runUntil(() => subscriber.texts.includes('free'));
    assert.deepEqual(subscriber.texts, ['0', 'free']);
  });

  it('take back a whole run from the other shard, in order and unchanged', async () => {
    const publisher = open(0, 'p');
    const slow = open(1, 'slow');
    const { group } = await groupOn(0, 1, slow.session, { lease: 60_000 });
    fill(slow);
    for (const id of ['a', 'b', 'c']) assured(0, publisher.session, 'work.x', id);
    shards[0].exchange.endCycle();
    const records = wires.queues[1].flat().filter(({ kind }) => kind === RecordKind.deliver);
    assert.equal(records.length, 1, 'one run');
    run();
    assert.equal(shards[0].exchange.counters[C.mailboxReturned], 3);
    const quick = open(0, 'quick');
    await consume(0, quick.session, group, 'work.*', { lease: 60_000 });
    run();
    assert.deepEqual(
      firsts(quick),
      ['a', 'b', 'c'].map((text) => [text, 1, false]),
    );
    assert.deepEqual(slow.subscriber.got, []);
  });

  it('give messages to another consumer when the link to the first is full', async () => {
    const publisher = open(0, 'p');
    const far = open(1, 'far');
    const { group } = await groupOn(0, 1, far.session, { lease: 60_000 });
    clog(0);
    for (const id of ['a', 'b', 'c']) assured(0, publisher.session, 'work.x', id);
    run();
    assert.ok(shards[0].exchange.counters[C.mailboxReturned] >= 3);
    const near = open(0, 'near');
    // Do not await this: the other shard cannot hear of the consumer now.
    void shards[0].consuming.consume(near.session, spec(near.session, group, 'work.*', { lease: 60_000 }));
    run();
    assert.deepEqual(
      firsts(near),
      ['a', 'b', 'c'].map((text) => [text, 1, false]),
    );
    shards[0].sessions.lost(near.session, false);
    wires.fullFrom = -1;
    for (let i = 0; i < 3; i++) {
      run();
      shards[0].mailboxes.check();
    }
    run();
    assert.deepEqual(
      firsts(far),
      ['a', 'b', 'c'].map((text) => [text, 1, true]),
    );
  });

  it('retry messages after their lease when the link back was full too', async () => {
    const publisher = open(0, 'p');
    const slow = open(1, 'slow');
    const { group } = await groupOn(0, 1, slow.session, { lease: 100 });
    fill(slow);
    clog(1);
    for (const id of ['a', 'b']) assured(0, publisher.session, 'work.x', id);
    run();
    const quick = open(0, 'quick');
    void shards[0].consuming.consume(quick.session, spec(quick.session, group, 'work.*'));
    run();
    assert.equal(shards[0].exchange.counters[C.mailboxReturned], 0);
    await runUntil(() => quick.subscriber.got.length === 2);
    assert.deepEqual(
      firsts(quick)
        .map(([text, attempt, repeated]) => [text, attempt > 1, repeated])
        .sort(),
      ['a', 'b'].map((text) => [text, true, true]),
    );
  });

  for (const home of [0, 1]) {
    it(`on shard ${home} drop and count live messages too large for a deliver frame`, async () => {
      const publisher = open(0, 'p');
      const consumer = open(0, 'c');
      await groupOn(home, 0, consumer.session);
      const largest = 65_536 - DELIVERY_MARGIN - HEADER_SIZE - 'work.x'.length;
      for (const size of [largest, largest + 1, 65_536 - HEADER_SIZE - 'work.x'.length]) {
        publish(shards[0], publisher.session, 'work.x', 2, size);
        run();
      }
      assert.deepEqual(
        consumer.subscriber.texts.map(({ length }) => length),
        [largest],
      );
      assert.equal(drops(blocks[home], Reason.tooLarge), 2);
    });
  }
});
