import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { nackPayload } from '../../../../../lib/wire/delivery.js';
import { publishAssured, spec } from '../../two-shards.js';
import {
  ack,
  answered,
  assured,
  checkAfter,
  cluster,
  consume,
  copiedSettingsOf,
  copiesOf,
  eachWithCluster,
  end,
  groupOn,
  kill,
  open,
  replicated,
  runUntil,
  skipUntil,
  total,
  withoutVotes,
} from './mailbox-cluster.js';

describe('mailboxes with a copy on another node (long)', () => {
  eachWithCluster();

  it("copy each message before the publisher's ack, and delete settled ones from the copy", async () => {
    const { nodes, consumer, publisher, name, topic, tag } = await replicated();
    await assured(publisher, topic, '1', '2', '3');
    assert.deepEqual(publisher.sink.stored, ['1=1', '2=1', '3=1']);
    const copies = nodes.flatMap((node) => copiesOf(node, name));
    assert.equal(copies.length, 1);
    assert.equal(copiesOf(nodes[1], name).length, 0);
    assert.equal(copies[0].byOffset.size, 3);
    await ack(consumer, tag, consumer.sink.got[0].offset);
    assert.equal(copies[0].byOffset.size, 2);
  });

  it("ignore an agent's acks and nacks for the copy", async () => {
    const { nodes, publisher, name, topic } = await replicated();
    await assured(publisher, topic, '1');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [copy] = copiesOf(holder, name);
    const [offset] = copy.byOffset.keys();
    for (const slot of [0, 1]) {
      const stranger = open(holder, slot, `stranger-${slot}`);
      await ack(stranger, copy.notice.handle, offset);
      const nack = nackPayload(copy.notice.handle, offset, '');
      holder.shards[slot].delivery.nack(stranger.session, nack, 0, nack.length);
      await cluster.run();
    }
    assert.deepEqual([...copy.byOffset.keys()], [offset]);
  });

  it('delete settled messages from the copy after the link was full', async () => {
    const { nodes, consumer, publisher, name, topic, tag } = await replicated();
    await assured(publisher, topic, '1', '2', '3');
    const { slot } = nodes[1].gateway.mailboxes.table.named(name)!;
    const { exchange } = nodes[1].shards[slot];
    const { mock: send } = mock.method(exchange.gateway!, 'send', () => false);
    await ack(consumer, tag, consumer.sink.got[0].offset);
    assert.ok(send.callCount() > 0);
    send.restore();
    await ack(consumer, tag, consumer.sink.got[2].offset);
    assert.deepEqual(
      nodes.flatMap((node) => copiesOf(node, name)).map(({ byOffset }) => byOffset.size),
      [1],
    );
  });

  it('drop their copy when they close', async () => {
    const { nodes, consumer, name, tag } = await replicated();
    consumer.node.shards[consumer.slot].consuming.leave(consumer.session, tag);
    await cluster.run();
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    for (const { table, mailboxes } of nodes[1].shards) {
      const home = table.named(name)?.home;
      if (home) mailboxes.relocation.movedAway(home);
    }
    await cluster.run();
    assert.equal(copiesOf(holder, name).length, 0);
    // If the copy's gateway still knew the copy, it would now report it to its shards.
    const told: string[] = [];
    for (const peer of holder.gateway.exchange.peers)
      if (peer !== null) mock.method(peer, 'tell', (bytes: Uint8Array) => told.push(`${Buffer.from(bytes)}`));
    cluster.cut('b', holder.name);
    assert.deepEqual(
      told.filter((message) => message.includes('"leave"')),
      [],
    );
  });

  for (const away of [false, true])
    it(`are removed from any node, and stay so ${away ? 'when the copy was out of reach' : 'with their copy'}`, async () => {
      const { nodes, consumer, publisher, name, topic, tag } = await replicated();
      const [a, , c] = nodes;
      const holder = [a, c].find((node) => copiesOf(node, name).length > 0)!;
      const asked = holder === a ? c : a;
      await assured(publisher, topic, '1', '2', '3');
      consumer.node.shards[consumer.slot].consuming.leave(consumer.session, tag);
      await cluster.run();
      if (away) cluster.cut('b', holder.name);
      const removal = await answered(asked.shards[1].mailboxAdmin.remove(name, true));
      assert.deepEqual(removal, { name, purged: 3 });
      if (away) cluster.link('b', holder.name);
      await cluster.run();
      assert.deepEqual(copiesOf(holder, name), []);
      // A node that has missed the removal first waits for a new home.
      await checkAfter(11_000);
      await kill('b');
      for (const { shards } of cluster.nodes)
        for (const { table } of shards) assert.equal(table.named(name), undefined);
      await assured(publisher, topic, '4');
      assert.equal(publisher.sink.refused.at(-1), '4: NO_MAILBOX');
    });

  it('stay removed when an unreachable copy returns, even if they were recreated', async () => {
    const { nodes, consumer, publisher, name, topic, tag } = await replicated();
    const holder = nodes.find((node) => copiesOf(node, name).length > 0)!;
    consumer.node.shards[consumer.slot].consuming.leave(consumer.session, tag);
    await assured(publisher, topic, '1', '2');
    cluster.cut('b', holder.name);
    const b = cluster.named('b');
    await answered(b.shards[0].mailboxAdmin.remove(name, true));
    const late = open(b, 0, 'late');
    await consume(late, 'g', name.slice('group:g:'.length));
    cluster.link('b', holder.name);
    await cluster.run();
    await runUntil(
      () => copiesOf(holder, name).length === 0 || copiesOf(holder, name)[0].byOffset.size === 0,
    );
    assert.deepEqual([late.sink.texts, total()], [[], 0]);
  });

  it("get another copy when the copy's node dies, while publishers wait", async () => {
    const { nodes, name, topic } = await replicated();
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node.name !== 'b');
    const publisher = open(other, 0, 'q');
    await assured(publisher, topic, '1', '2', '3');
    cluster.cut('b', holder.name);
    await assured(publisher, topic, '4');
    assert.deepEqual(publisher.sink.stored, ['1=1', '2=1', '3=1']);
    await runUntil(() => publisher.sink.stored.length === 4);
    const copies = () =>
      [holder, other].map((node) => copiesOf(node, name).map(({ byOffset }) => byOffset.size));
    assert.deepEqual(copies(), [[3], [4]]);
    // The old copy is no longer needed. Its node learns that when it is linked again.
    cluster.link('b', holder.name);
    await cluster.run();
    assert.deepEqual(copies(), [[], [4]]);
  });

  it("get another copy when the copy's node is silent (long)", async () => {
    const { nodes, publisher, name, topic } = await replicated();
    await assured(publisher, topic, '1');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const own = open(cluster.named('b'), 0, 'own');
    // Nothing reaches the copy's node, and no error reports it.
    const way = cluster.way('b', holder.name);
    way.stuck = true;
    await assured(own, topic, '2');
    // The periodic checks also run while the other node's answer is in transit.
    for (; own.sink.stored.length === 0; await cluster.step())
      for (const { shards } of nodes) for (const shard of shards) shard.check(0);
    way.stuck = false;
    await cluster.run();
    assert.deepEqual(
      nodes
        .filter((node) => node !== holder)
        .flatMap((node) => copiesOf(node, name).map(({ byOffset }) => byOffset.size)),
      [2],
    );
    assert.deepEqual(copiesOf(holder, name), []);
  });

  it("get another copy when the copy's journal is full", async () => {
    const [, b] = [
      await cluster.add('a', 1, copiedSettingsOf('a')),
      await cluster.add('b', 1, copiedSettingsOf('b')),
    ];
    const small = await cluster.add('small', 1, copiedSettingsOf('small'), 0, 100_000);
    for (const [x, y] of [
      ['a', 'b'],
      ['a', 'small'],
      ['b', 'small'],
    ])
      cluster.link(x, y);
    await cluster.run();
    const agent = open(b, 0, 'agent');
    let { name, topic } = await groupOn('b', agent);
    for (let n = 100; copiesOf(small, name).length === 0; n++) {
      assert.ok(n < 200);
      await consume(agent, 'g', `work${n}.*`);
      name = `group:g:work${n}.*`;
      topic = `work${n}.x`;
    }
    for (let n = 0; n < 8; n++) publishAssured(b.shards[0], agent.session, topic, `${n}`, 30_000);
    await runUntil(() => agent.sink.stored.length === 8);
    assert.deepEqual(agent.sink.refused, []);
    assert.deepEqual(copiesOf(small, name), []);
  });

  it('copy messages that arrive while a new copy is being filled', async () => {
    const { nodes, publisher, name, topic } = await replicated();
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node.name !== 'b');
    await assured(publisher, topic, ...Array.from({ length: 2000 }, (_, i) => `old${i}`));
    cluster.cut('b', holder.name);
    const late = open(other, 0, 'late');
    let count = 0;
    const publishWhile = async (goesOn: () => boolean, most: number): Promise<void> => {
      for (; goesOn(); await cluster.step()) {
        for (const { shards } of cluster.nodes) for (const shard of shards) shard.check(0);
        if (count < most) publishAssured(other.shards[0], late.session, topic, `new${count++}`);
      }
    };
    // The new copy starts after an unknown number of turns, and the mailbox has limited room.
    await publishWhile(() => copiesOf(other, name).length === 0, 2000);
    const before = count;
    await publishWhile(() => copiesOf(other, name)[0].byOffset.size < 2000, 4000);
    assert.ok(count > before);
    await runUntil(() => late.sink.stored.length + late.sink.refused.length === count);
    assert.deepEqual(late.sink.refused, []);
    assert.equal(copiesOf(other, name)[0].byOffset.size, 2000 + count);
  });

  it('end a copy that they gave up half filled', async () => {
    const { nodes, publisher, name, topic } = await replicated();
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node.name !== 'b');
    await assured(publisher, topic, ...Array.from({ length: 2000 }, (_, i) => `${i}`));
    const home = open(nodes[1], 0, 'home');
    cluster.cut('b', holder.name);
    publishAssured(nodes[1].shards[0], home.session, topic, 'last');
    for (; !copiesOf(other, name)[0]?.byOffset.size; await cluster.step())
      for (const { shards } of cluster.nodes) for (const shard of shards) shard.check(0);
    assert.ok(copiesOf(other, name)[0].byOffset.size < 2000);
    cluster.cut('b', other.name);
    cluster.link('b', holder.name);
    await runUntil(() => home.sink.stored.length === 1);
    await cluster.run();
    cluster.link('b', other.name);
    await cluster.run();
    assert.deepEqual([copiesOf(holder, name)[0].byOffset.size, copiesOf(other, name).length], [2001, 0]);
  });

  it('keep only their latest copy, even if their process did not know of an older one', async () => {
    const { nodes, publisher, name, topic } = await replicated();
    await assured(publisher, topic, '1', '2');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node.name !== 'b');
    end('b');
    await cluster.add('b', 2, copiedSettingsOf('b'));
    cluster.link('b', other.name);
    await runUntil(() => copiesOf(other, name)[0]?.byOffset.size === 2);
    cluster.link('b', holder.name);
    await cluster.run();
    assert.deepEqual(copiesOf(holder, name), []);
  });

  it('delete messages from the copy that were settled during the request for it', async () => {
    withoutVotes();
    const { nodes, publisher, name, topic } = await replicated();
    await assured(publisher, topic, '1', '2');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [copy] = copiesOf(holder, name);
    end('b');
    const b = await cluster.add('b', 2, { ...copiedSettingsOf('b'), resumeWindow: 0 });
    await cluster.run();
    const own = open(b, 0, 'own');
    const options = spec(own.session, 'g', name.slice('group:g:'.length));
    const consuming = b.shards[0].consuming.consume(own.session, options);
    const asked = mock.method(copy, 'keep').mock;
    cluster.link('b', holder.name);
    for (; asked.callCount() === 0; await cluster.step()) for (const shard of b.shards) shard.check(0);
    cluster.way(holder.name, 'b').stuck = true;
    const [first] = own.sink.got;
    await ack(own, first.mailbox, first.offset);
    cluster.way(holder.name, 'b').stuck = false;
    await answered(consuming);
    await runUntil(() => copy.byOffset.size === 1);
  });

  it('leave no copy behind when they close before the copy is confirmed', async () => {
    for (const name of ['a', 'b', 'c']) await cluster.add(name, 1, copiedSettingsOf(name));
    const [a, b, c] = cluster.nodes;
    await cluster.run();
    for (const node of [a, b]) {
      const { session } = open(node, 0, node.name);
      node.shards[0].consuming.consume(session, spec(session, 'g', 'work.*')).catch(() => {});
    }
    await cluster.run();
    const copiesOfA = () => copiesOf(c, 'group:g:work.*').filter(({ record }) => record.copyOf === 'a');
    cluster.link('a', 'c');
    while (copiesOfA().length === 0) await cluster.step();
    cluster.way('c', 'a').stuck = true;
    cluster.link('a', 'b');
    await cluster.run();
    cluster.way('c', 'a').stuck = false;
    await cluster.run();
    assert.deepEqual(copiesOfA(), []);
  });

  it('keep the order of many messages that waited for a copy', async () => {
    const [, b] = [
      await cluster.add('a', 1, copiedSettingsOf('a')),
      await cluster.add('b', 1, copiedSettingsOf('b')),
    ];
    cluster.link('a', 'b');
    await cluster.run();
    const agent = open(b, 0, 'agent');
    const { topic } = await groupOn('b', agent, { prefetch: 5000 });
    cluster.cut('a', 'b');
    let count = 0;
    const publishSome = (some: number): void => {
      for (const to = count + some; count < to; count++)
        publishAssured(b.shards[0], agent.session, topic, `${count}`);
    };
    publishSome(1500);
    await cluster.run();
    cluster.link('a', 'b');
    for (; agent.sink.got.length < 1500; await cluster.step()) {
      b.shards[0].check(0);
      publishSome(10);
    }
    await runUntil(() => agent.sink.got.length === count);
    assert.deepEqual(
      agent.sink.texts,
      Array.from({ length: count }, (_, i) => `${i}`),
    );
  });

  it('answer a repeated publish, however many messages are in transit to the copy', async () => {
    const { publisher, topic } = await replicated();
    const { node, slot, session, sink } = publisher;
    for (let n = 0; sink.stored.filter((one) => one === 'again=1').length < 2; n++) {
      assert.ok(n < 25);
      publishAssured(node.shards[slot], session, topic, n === 0 || n === 10 ? 'again' : `${n}`);
      await cluster.step();
    }
  });

  it('neither copy nor deduplicate a message that their own full disk refused', async () => {
    const { nodes, name, publisher, consumer, topic } = await replicated();
    const [, b] = nodes;
    b.isFull = true;
    await assured(publisher, topic, '1');
    assert.deepEqual(publisher.sink.refused, ['1: JOURNAL_FULL']);
    assert.deepEqual(
      nodes.flatMap((node) => copiesOf(node, name)).map(({ byOffset }) => byOffset.size),
      [0],
    );
    await kill('b');
    await assured(publisher, topic, '1');
    assert.deepEqual([publisher.sink.stored, consumer.sink.texts], [['1=1'], ['1']]);
  });

  it('do not keep such a refused message when the link ends before the copy confirms it', async () => {
    const { nodes, name, consumer, topic } = await replicated();
    const b = cluster.named('b');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node !== b);
    const publisher = open(other, 0, 'q');
    const { home } = b.shards.map(({ table }) => table.named(name)!).find((ref) => ref.home !== null)!;
    b.isFull = true;
    cluster.way(holder.name, 'b').stuck = true;
    await assured(publisher, topic, '1');
    assert.deepEqual(publisher.sink.refused, ['1: JOURNAL_FULL']);
    assert.equal(copiesOf(holder, name)[0].byOffset.size, 1);
    cluster.cut('b', holder.name);
    cluster.link('b', holder.name);
    await cluster.run();
    await runUntil(() => home!.replica!.isWhole);
    assert.equal(copiesOf(holder, name)[0].byOffset.size, 0);
    assert.equal(home!.replica!.refused.size, 0);
    await kill('b');
    await assured(publisher, topic, '1');
    assert.deepEqual([publisher.sink.stored, consumer.sink.texts], [['1=1'], ['1']]);
  });

  it('do not wait for the copy of a message that their own full disk refused', async () => {
    const { nodes, name, topic } = await replicated();
    const [, b] = nodes;
    const own = open(b, 0, 'own');
    const { home } = b.shards.map(({ table }) => table.named(name)!).find((ref) => ref.home !== null)!;
    for (const other of ['a', 'c']) cluster.cut('b', other);
    b.isFull = true;
    await assured(own, topic, '1', '1');
    await runUntil(() => own.sink.refused.length === 2);
    assert.deepEqual(own.sink.refused, ['1: JOURNAL_FULL', '1: JOURNAL_FULL']);
    b.isFull = false;
    for (const other of ['a', 'c']) cluster.link('b', other);
    await runUntil(() => home!.replica!.isWhole);
    assert.equal(home!.replica!.held.size, 0);
    await assured(own, topic, '1');
    assert.deepEqual(own.sink.stored, ['1=1']);
    assert.equal(total(), 1);
  });

  it('report an error when no other node can keep a copy', async () => {
    const { nodes, publisher, topic } = await replicated();
    for (const { name } of nodes) if (name !== 'b') cluster.cut('b', name);
    const own = open(cluster.named('b'), 0, 'own');
    await assured(own, topic, '1');
    await skipUntil(() => own.sink.refused.length > 0);
    assert.deepEqual([own.sink.stored, own.sink.refused], [[], ['1: MAILBOX_UNAVAILABLE']]);
    for (const { name } of nodes) if (name !== 'b') cluster.link('b', name);
    await cluster.run();
    await assured(publisher, topic, '2');
    await runUntil(() => publisher.sink.stored.length > 0);
    await assured(own, topic, '1');
    assert.deepEqual([publisher.sink.stored, own.sink.stored], [['2=1'], ['1=1']]);
  });
});
