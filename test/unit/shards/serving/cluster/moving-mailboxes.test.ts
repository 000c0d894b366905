import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { mailboxName } from '../../../../../lib/mailbox.js';
import { ACK_SIZE, nackPayload, writeAck } from '../../../../../lib/wire/delivery.js';
import { numberOfHandle } from '../../../../../shards/live/control/mailbox-notice.js';
import { heaviest } from '../../../../../shards/live/control/rendezvous.js';
import { noticesOf } from '../../notices.js';
import { publishAssured } from '../../two-shards.js';
import { publish } from '../../wires.js';
import {
  type Agent,
  ack,
  assured,
  begin,
  cluster,
  consume,
  eachWithCluster,
  groupOn,
  held,
  open,
  runUntil,
  settingsOf,
  total,
} from './mailbox-cluster.js';

describe('mailboxes that move to another node', () => {
  eachWithCluster();

  it('merge with all messages after two parted nodes each created them', async () => {
    const [a, b] = [await cluster.add('a', 2, settingsOf('a')), await cluster.add('b', 2, settingsOf('b'))];
    await cluster.run();
    const consumers = [open(a, 0, 'ca'), open(b, 1, 'cb')];
    for (const consumer of consumers) await consume(consumer, 'g', 'work.*', { prefetch: 2 });
    const publishers = [open(a, 1, 'pa'), open(b, 0, 'pb')];
    const ids = (name: string) => Array.from({ length: 1500 }, (_, i) => `${name}${i}`);
    for (const publisher of publishers) {
      await assured(publisher, 'work.x', ...ids(publisher.session.agent.agentId));
    }
    assert.deepEqual([held(a), held(b)], [1500, 1500]);
    cluster.link('a', 'b');
    await cluster.run();
    const homes = () => cluster.nodes.flatMap(({ shards }) => shards.flatMap((shard) => noticesOf(shard)));
    assert.deepEqual([held(a), held(b)], [2, 2998]);
    const got: string[] = [];
    const repeated: string[] = [];
    for (let round = 0; total() > 0; round++) {
      assert.ok(round < 3000);
      for (const { sink, session, node, slot } of consumers) {
        const runs = new Uint8Array(ACK_SIZE * sink.got.length);
        for (const [i, { text, mailbox, offset, repeated: again }] of sink.got.splice(0).entries()) {
          (again ? repeated : got).push(text);
          writeAck(runs, i * ACK_SIZE, mailbox, offset, 1);
        }
        if (runs.length > 0) node.shards[slot].delivery.ack(session, runs, 0, runs.length);
      }
      await cluster.run();
    }
    await runUntil(() => homes().length === 1);
    assert.deepEqual(got.sort(), publishers.flatMap(({ session }) => ids(session.agent.agentId)).sort());
    assert.deepEqual(repeated, []);
  });

  /** What Ann does with her job after the merge, and which jobs start afterwards. */
  const endings: Record<string, [end: (ann: Agent, tag: number) => unknown, starts: string[]]> = {
    acks: [(ann, tag) => ack(ann, tag, ann.sink.got[0].offset), ['second']],
    nacks: [
      ({ node, slot, session, sink }, tag) => {
        const nack = nackPayload(tag, sink.got[0].offset, 'no');
        node.shards[slot].delivery.nack(session, nack, 0, nack.length);
      },
      ['first'],
    ],
    leaves: [({ node, slot, session }, tag) => node.shards[slot].consuming.leave(session, tag), ['first']],
  };
  for (const [what, [end, starts]] of Object.entries(endings))
    for (const where of ['the losing node', 'a third node'])
      it(`leave a job and its key with a worker on ${where} when they merge, until it ${what}`, async () => {
        const [a, b] = [
          await cluster.add('a', 4, settingsOf('a')),
          await cluster.add('b', 4, settingsOf('b')),
        ];
        const c = await cluster.add('c', 4);
        cluster.link('a', 'c');
        await cluster.run();
        const [ann, bob] = [open(where === 'a third node' ? c : a, 1, 'ann'), open(b, 2, 'bob')];
        const tag = await consume(ann, 'g', 'work.*', { prefetch: 1 });
        await consume(bob, 'g', 'work.*');
        for (const id of ['first', 'second'])
          publishAssured(ann.node.shards[1], ann.session, 'work.x', id, 0, { key: 'k' });
        await assured(ann, 'work.x', 'without a key');
        for (const other of ['a', 'c']) cluster.link(other, 'b');
        const started = () => [...ann.sink.texts, ...bob.sink.texts].sort();
        await runUntil(() => held(b) > 0 && started().length > 1);
        assert.deepEqual([started(), held(a)], [['first', 'without a key'], 2]);
        await end(ann, tag);
        await runUntil(() => a.shards.every((shard) => noticesOf(shard).length === 0));
        assert.deepEqual(started(), ['first', 'without a key', ...starts].sort());
      });

  it('are not confused with another mailbox that got their old number', async () => {
    const [a, b] = [await cluster.add('a', 1, settingsOf('a')), await cluster.add('b', 1, settingsOf('b'))];
    await cluster.run();
    const consumer = open(a, 0, 'ca');
    const moved = await consume(consumer, 'g', 'work.*');
    const other = open(b, 0, 'cb');
    b.shards[0].consuming.leave(other.session, await consume(other, 'g', 'work.*'));
    cluster.link('a', 'b');
    await cluster.run();
    const { table, mailboxes } = a.shards[0];
    assert.equal(table.named('group:g:work.*')!.notice.node, 'b');
    mock.method(mailboxes.relocation, 'allot', () => numberOfHandle(moved));
    const { name, topic, tag } = await groupOn('a', consumer);
    assert.equal(table.named(name)!.notice.handle, moved);
    assert.notEqual(tag, moved);
    await assured(consumer, 'work.x', '1', '2');
    await assured(consumer, topic, '3');
    const { got } = consumer.sink;
    assert.deepEqual(
      got.map(({ text, mailbox }) => [text, mailbox]),
      [
        ['1', moved],
        ['2', moved],
        ['3', tag],
      ],
    );
    for (const { mailbox, offset } of got) await ack(consumer, mailbox, offset);
    assert.equal(total(), 0);
  });

  it('release their publishers when they merge while under pressure', async () => {
    const [a] = [await cluster.add('a', 2, settingsOf('a')), await cluster.add('b', 2, settingsOf('b'))];
    await cluster.run();
    await consume(open(a, 0, 'ca'), 'g', 'work.*', { maxMessages: 20, prefetch: 0 });
    await consume(open(cluster.named('b'), 1, 'cb'), 'g', 'work.*');
    const [teller, live] = [open(a, 0, 'teller'), open(a, 0, 'live')];
    for (let i = 0; i < 17; i++) await assured(teller, 'work.x', `${i}`);
    publish(a.shards[0], live.session, 'work.x', 2);
    await cluster.run();
    assert.deepEqual([teller.sink.changes.length, live.session.credit.holds.size], [1, 1]);
    cluster.link('a', 'b');
    await cluster.run();
    assert.deepEqual([held(a), held(cluster.named('b'))], [0, 18]);
    assert.deepEqual([teller.sink.changes.length, live.session.credit.holds.size], [2, 0]);
  });

  it('leave a retiring node in good order, and that node gets no new ones', async () => {
    const nodes = await begin('a', 'b', 'c');
    const [a, b] = nodes;
    const consumer = open(a, 1, 'consumer');
    const { tag, topic } = await groupOn('b', consumer);
    const publisher = open(a, 0, 'p');
    const ids = Array.from({ length: 30 }, (_, i) => `${i}`);
    await assured(publisher, topic, ...ids);
    assert.equal(consumer.sink.got.length, 10);
    assert.ok(b.shards[0].retire() > 0);
    // The consumer has ten messages in flight, and acks them during the move.
    await runUntil(() =>
      b.shards.some((shard) =>
        noticesOf(shard).some(({ handle }) => shard.table.find(handle)?.home?.role.holdsJobs),
      ),
    );
    assert.equal(consumer.sink.got.length, 10);
    for (let i = 0; i < 30; i++) {
      await runUntil(() => consumer.sink.got.length > i);
      await ack(consumer, tag, consumer.sink.got[i].offset);
    }
    assert.deepEqual(consumer.sink.texts, ids);
    assert.ok(consumer.sink.got.every(({ repeated }) => !repeated));
    await runUntil(() => b.shards[0].retire() === 0);
    assert.equal(total(), 0);
    for (let n = 0; n < 10; n++) await consume(open(b, 0, `late${n}`), `late${n}`, 'late.*');
    assert.equal(b.shards[0].retire(), 0);
    await assured(publisher, topic, 'more');
    assert.equal(consumer.sink.texts.at(-1), 'more');
  });

  it('stay on a retiring node when the destination node dies', async () => {
    const [a, b] = await begin('a', 'b');
    const consumer = open(b, 1, 'consumer');
    const { tag, topic } = await groupOn('b', consumer, { prefetch: 1 });
    await assured(open(b, 0, 'p'), topic, '1', '2');
    b.shards[0].retire();
    const home = b.shards.flatMap(({ table }) => table.find(tag)?.home ?? [])[0];
    await runUntil(() => home.role.holdsJobs);
    cluster.drop(a.name);
    b.gateway.onNode(a.name, 'dead');
    await ack(consumer, tag, consumer.sink.got[0].offset);
    await runUntil(() => consumer.sink.got.length === 2);
    assert.deepEqual(consumer.sink.texts, ['1', '2']);
  });

  it('lose nothing when the node with the complete copy is unreachable during a retirement', async () => {
    const nodes = await begin('a', 'b', 'c');
    const [, b] = nodes;
    const consumer = open(b, 1, 'consumer');
    const { tag, topic } = await groupOn('b', consumer, { prefetch: 1 });
    await assured(open(b, 0, 'p'), topic, '1', '2');
    b.shards[0].retire();
    const home = b.shards.flatMap(({ table }) => table.find(tag)?.home ?? [])[0];
    await runUntil(() => home.role.holdsJobs);
    cluster.cut('b', home.replica!.place!.notice.node);
    await ack(consumer, tag, consumer.sink.got[0].offset);
    await runUntil(() => consumer.sink.got.length === 2);
    assert.deepEqual(consumer.sink.texts, ['1', '2']);
  });

  it('stay known to a node that hears from their old home before the new one', async () => {
    const [a, b, c] = await begin('a', 'b', 'c');
    const { name, topic } = await groupOn('b', open(a, 1, 'consumer'));
    for (const other of ['a', 'b']) cluster.cut('c', other);
    const own = open(c, 0, 'own');
    await consume(own, 'own', name.slice('group:g:'.length));
    await runUntil(() => b.shards[0].retire() === 0);
    cluster.link('b', 'c');
    await cluster.run();
    await assured(own, topic, '1');
    assert.deepEqual([own.sink.stored, own.sink.refused.length], [[], 1]);
    cluster.link('a', 'c');
    await cluster.run();
    c.gateway.check();
    await assured(own, topic, '1');
    assert.deepEqual(own.sink.stored, ['1=2']);
  });

  it('stay known while the notice of their new home is in transit', async () => {
    const [a, b, c] = await begin('a', 'b', 'c');
    const consumer = open(a, 1, 'consumer');
    let pattern = '';
    for (let n = 0; ; n++) {
      pattern = `later${n}.*`;
      await consume(consumer, 'g', pattern);
      const isOnB = a.gateway.mailboxes.table.named(`group:g:${pattern}`)?.notice.node === 'b';
      if (isOnB && heaviest(mailboxName('copy', 'b', `group:g:${pattern}`), ['a', 'c']) === 'a') break;
    }
    for (const other of ['a', 'b']) cluster.cut('c', other);
    const own = open(c, 0, 'own');
    await consume(own, 'own', pattern);
    for (const other of ['a', 'b']) cluster.link('c', other);
    await cluster.run();
    cluster.way('a', 'c').stuck = true;
    await runUntil(() => b.shards[0].retire() === 0);
    const topic = `${pattern.slice(0, -1)}x`;
    await assured(own, topic, '1');
    assert.deepEqual([own.sink.stored, own.sink.refused.length], [[], 1]);
    cluster.way('a', 'c').stuck = false;
    await cluster.run();
    await assured(own, topic, '1');
    assert.deepEqual(own.sink.stored, ['1=2']);
  });
});
