import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { mock } from 'node:test';
import { AT_WORK, NO_OFFSET, nackPayload, ROLL_CALL } from '../../../../../lib/wire/delivery.js';
import type { MailboxRef } from '../../../../../shards/stored/mailboxes/mailbox-ref.js';
import type { PendingWrite } from '../../../../../shards/stored/mailboxes/pending-write.js';
import { until } from '../../../../support/until.js';
import type { Node } from '../../cluster.js';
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
  held,
  kill,
  open,
  replicated,
  runUntil,
  settingsOf,
  skipUntil,
  total,
  withoutVotes,
} from './mailbox-cluster.js';

describe('mailboxes whose copy takes over', () => {
  eachWithCluster();

  it('flag messages that were delivered before their node retired', async () => {
    const { nodes, consumer, publisher, tag, topic } = await replicated();
    await assured(publisher, topic, '1');
    const nack = nackPayload(tag, consumer.sink.got[0].offset, 'no paper', 60_000);
    nodes[0].shards[1].delivery.nack(consumer.session, nack, 0, nack.length);
    await cluster.run();
    nodes[1].shards[0].retire();
    await runUntil(() => consumer.sink.got.length === 2);
    assert.deepEqual(
      consumer.sink.got.map(({ repeated }) => repeated),
      [false, true],
    );
  });

  for (const isHolderGone of [false, true])
    it(`give the jobs of a stopped node to ${isHolderGone ? 'others if their consumer is gone (long)' : 'their consumer'}`, async () => {
      const { nodes, consumer, publisher, topic } = await replicated();
      const pattern = topic.replace(/x$/, '*');
      const ids = Array.from({ length: 200 }, (_, i) => `${i}`);
      await consume(consumer, 'g', pattern, { prefetch: ids.length });
      await assured(publisher, topic, ...ids);
      await runUntil(() => consumer.sink.got.length === ids.length);
      const rivals = [open(nodes[0], 0, 'near'), open(nodes[2], 0, 'far')];
      for (const rival of rivals) await consume(rival, 'g', pattern, { prefetch: ids.length });
      for (const shard of nodes[1].shards) shard.close();
      await cluster.run();
      cluster.way('a', 'b').stuck = true;
      if (isHolderGone) nodes[0].shards[1].sessions.end(consumer.session, null, '');
      await kill('b');
      const byRivals = () => rivals.flatMap(({ sink }) => sink.got).length;
      const redelivered = () => consumer.sink.got.length - ids.length + byRivals();
      await until('all tasks', () => cluster.run().then(() => redelivered() >= ids.length));
      assert.equal(byRivals(), isHolderGone ? ids.length : 0);
    });

  describe('after the death of their node, with a consumer that works on the first job of a key', () => {
    /** A consumer with a prefetch of 0 gets no job from the new home, unless it asks for its own. */
    async function takeOver(hasRival: boolean) {
      const { nodes, consumer, publisher, topic, tag } = await replicated();
      const pattern = topic.replace(/x$/, '*');
      for (const id of ['1', '2'])
        publishAssured(nodes[0].shards[0], publisher.session, topic, id, 0, { key: 'k' });
      await runUntil(() => consumer.sink.got.length === 1);
      await consume(consumer, 'g', pattern, { prefetch: 0 });
      const rival = open(nodes[2], 0, 'rival');
      const rivalTag = await consume(rival, 'g', pattern, { prefetch: hasRival ? 1 : 0 });
      consumer.sink.recalls.length = 0;
      await kill('b');
      assert.deepEqual(consumer.sink.recalls.splice(0), [{ mailbox: tag, offset: ROLL_CALL, count: 0 }]);
      return { consumer, rival, tag, rivalTag, pattern, offset: consumer.sink.got[0].offset };
    }

    it('leave it its job if nobody else has got it, and hold the next one back', async () => {
      const { consumer, rival, tag, pattern, offset } = await takeOver(false);
      await ack(consumer, tag, offset, AT_WORK);
      await consume(rival, 'g', pattern, { prefetch: 1 });
      // After some milliseconds, the idle rival makes the home ask for jobs that have not started.
      const recalls = consumer.sink.recalls.filter((one) => one.offset !== NO_OFFSET);
      assert.deepEqual([consumer.sink.texts, recalls, rival.sink.texts], [['1', '1'], [], []]);
      await ack(consumer, tag, offset);
      assert.deepEqual(rival.sink.texts, ['2']);
    });

    for (const isFinished of [false, true])
      it(`tell it if another consumer has ${isFinished ? 'finished' : 'got'} its job`, async () => {
        const { consumer, rival, tag, rivalTag, offset } = await takeOver(true);
        assert.deepEqual(rival.sink.texts, ['1']);
        if (isFinished) await ack(rival, rivalTag, offset);
        await ack(consumer, tag, offset, AT_WORK);
        assert.deepEqual(consumer.sink.recalls, [{ mailbox: tag, offset, count: 1 }]);
      });

    it('say nothing about a job of another mailbox with the same name', async () => {
      const { consumer, tag, offset } = await takeOver(true);
      await ack(consumer, tag, offset + 2 ** 32, AT_WORK);
      assert.deepEqual(consumer.sink.recalls, []);
    });
  });

  it('keep all acked messages when their node dies, and flag possible repeats', async () => {
    const { consumer, publisher, topic, tag } = await replicated();
    await assured(publisher, topic, '1', '2', '3');
    await ack(consumer, tag, consumer.sink.got[0].offset);
    const late = consumer.sink.got[1].offset;
    await kill('b');
    assert.deepEqual(consumer.sink.texts, ['1', '2', '3', '2', '3']);
    assert.deepEqual(
      consumer.sink.got.map(({ repeated }) => repeated),
      [false, false, false, true, true],
    );
    // An ack for a delivery of the old home still counts.
    await ack(consumer, tag, late);
    await assured(publisher, topic, '3', '4');
    assert.deepEqual(publisher.sink.stored.slice(3), ['3=1', '4=1']);
    assert.deepEqual(consumer.sink.texts.slice(5), ['4']);
    assert.equal(total(), 2);
  });

  it('keep a message that its publisher may repeat, when the link died before the node', async () => {
    const { nodes, publisher, consumer, name, topic } = await replicated();
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    // The copy has the message, but the home gets no confirmation.
    cluster.way(holder.name, 'b').stuck = true;
    await assured(publisher, topic, '1');
    assert.equal(copiesOf(holder, name)[0].byOffset.size, 1);
    cluster.cut('b', holder.name);
    cluster.link('b', holder.name);
    const asked = mock.method(copiesOf(holder, name)[0], 'keep').mock;
    while (asked.callCount() === 0) await cluster.step();
    cluster.way(holder.name, 'b').stuck = true;
    await cluster.run();
    assert.deepEqual(publisher.sink.stored, []);
    await kill('b');
    await assured(publisher, topic, '1');
    assert.deepEqual([publisher.sink.stored, consumer.sink.texts], [['1=1'], ['1']]);
  });

  it("drop a message that the copy's full disk refused during the takeover", async () => {
    withoutVotes();
    const { nodes, publisher, name, topic } = await replicated();
    await assured(publisher, topic, '1');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    for (const { mailboxes } of holder.shards) {
      const { writer, relocation } = mailboxes;
      const settle = writer.settle.bind(writer);
      mock.method(writer, 'settle', (pendingWrite: PendingWrite) => {
        settle(pendingWrite);
        // The node of the home seems to be back with another disk.
        const { notice } = holder.shards[0].table.named(name)!;
        relocation.copies.announced({ notice: { ...notice, epoch: 2, disk: '00000000' } } as MailboxRef);
      });
    }
    holder.isFull = true;
    await assured(open(cluster.named('b'), 0, 'own'), topic, '2');
    assert.equal(copiesOf(holder, name).length, 0);
    assert.equal(held(holder), 1);
  });

  it('get no further message in a copy that has refused one', async () => {
    const { nodes, publisher, name, topic } = await replicated();
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    // The home hears of no refusal, so it sends on.
    cluster.way(holder.name, 'b').stuck = true;
    holder.isFull = true;
    await assured(publisher, topic, 'a part');
    holder.isFull = false;
    await checkAfter(1100);
    await assured(open(cluster.named('b'), 0, 'own'), topic, 'its job');
    assert.equal(copiesOf(holder, name)[0].byOffset.size, 0);
  });

  it('leave no half-filled copy behind, if their home restarts and goes back to the old one', async () => {
    withoutVotes();
    const { nodes, publisher, name, topic } = await replicated();
    const b = cluster.named('b');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node !== b);
    await assured(publisher, topic, '1');
    other.isFull = true;
    cluster.cut('b', holder.name);
    b.gateway.onNode(holder.name, 'dead');
    await runUntil(() => copiesOf(other, name)[0]?.record.epoch === 2);
    const { slot } = b.gateway.mailboxes.table.named(name)!;
    b.killShard(slot);
    cluster.cut('b', other.name);
    cluster.link('b', holder.name);
    await cluster.run();
    await b.restartShard(slot);
    await runUntil(() => b.gateway.mailboxes.table.named(name)!.notice.epoch === 2);
    cluster.link('b', other.name);
    await cluster.run();
    assert.deepEqual([copiesOf(holder, name).length, copiesOf(other, name).length], [1, 0]);
  });

  it('leave no empty copy behind, if its answer is lost and their home goes back to the old one', async () => {
    withoutVotes();
    const { nodes, publisher, name, topic } = await replicated();
    const b = cluster.named('b');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node !== b);
    await assured(publisher, topic, '1');
    cluster.way(other.name, 'b').stuck = true;
    cluster.cut('b', holder.name);
    b.gateway.onNode(holder.name, 'dead');
    await runUntil(() => copiesOf(other, name).length > 0);
    cluster.cut('b', other.name);
    cluster.link('b', holder.name);
    await runUntil(() => b.shards.some(({ table }) => table.named(name)?.home?.replica?.isWhole));
    cluster.link('b', other.name);
    await cluster.run();
    assert.deepEqual([copiesOf(holder, name).length, copiesOf(other, name).length], [1, 0]);
  });

  it('stay known when their node returns without its disk before the takeover', async () => {
    const { nodes, consumer, publisher, name, topic, tag } = await replicated();
    await assured(publisher, topic, '1', '2');
    // A consumer would create the mailbox again.
    consumer.node.shards[consumer.slot].consuming.leave(consumer.session, tag);
    await cluster.run();
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node.name !== 'b');
    end('b');
    rmSync(settingsOf('b').dataDir, { recursive: true });
    await cluster.add('b', 2, copiedSettingsOf('b'));
    const own = open(other, 0, 'own');
    const isBack = async (at: Node): Promise<void> => {
      at.gateway.onNode('b', 'dead');
      cluster.link('b', at.name);
      await cluster.run();
      at.gateway.check();
      await cluster.run();
    };
    await isBack(other);
    await assured(own, topic, '3');
    await isBack(holder);
    await assured(own, topic, '3');
    assert.deepEqual([own.sink.refused, own.sink.stored], [['3: MAILBOX_UNAVAILABLE'], ['3=1']]);
    assert.equal(total(), 3);
  });

  it('are not recreated when all nodes restart and nobody saw theirs lose its disk', async () => {
    const { nodes, publisher, name, topic } = await replicated();
    await assured(publisher, topic, '1', '2');
    const names = nodes.map((node) => node.name);
    for (const node of names) end(node);
    cluster.links.clear();
    rmSync(settingsOf('b').dataDir, { recursive: true });
    for (const node of names) await cluster.add(node, 2, copiedSettingsOf(node));
    for (const [x, y] of ['ab', 'ac', 'bc']) cluster.link(x, y);
    await cluster.run();
    const consumer = open(cluster.named('a'), 1, 'consumer');
    const pattern = name.slice('group:g:'.length);
    // Retry, as the SDK does.
    await consume(consumer, 'g', pattern).catch(() => consume(consumer, 'g', pattern));
    await runUntil(() => consumer.sink.got.length === 2);
    assert.deepEqual(consumer.sink.texts, ['1', '2']);
    assert.equal(total(), 2);
  });

  it('continue a minute later if the gateway was down while their node returned without its disk', async () => {
    const { nodes, publisher, consumer, name, topic, tag } = await replicated();
    await assured(publisher, topic, '1', '2');
    consumer.node.shards[consumer.slot].consuming.leave(consumer.session, tag);
    await cluster.run();
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node.name !== 'b');
    holder.killGateway();
    end('b');
    rmSync(settingsOf('b').dataDir, { recursive: true });
    await cluster.add('b', 2, copiedSettingsOf('b'));
    await holder.restartGateway();
    other.gateway.onNode('b', 'dead');
    for (const [x, y] of ['ab', 'ac', 'bc']) cluster.link(x, y);
    await cluster.run();
    await checkAfter(61_000);
    assert.equal(held(holder), 2);
  });

  it('merge an old copy that returns long after they were recreated and copied again', async () => {
    withoutVotes();
    const { nodes, publisher, name, topic } = await replicated();
    await assured(publisher, topic, '1', '2');
    const [holder] = nodes.filter((node) => copiesOf(node, name).length > 0);
    const [other] = nodes.filter((node) => node !== holder && node.name !== 'b');
    for (const node of ['b', holder.name]) {
      end(node);
      other.gateway.onNode(node, 'dead');
    }
    rmSync(settingsOf('b').dataDir, { recursive: true });
    const b = await cluster.add('b', 2, copiedSettingsOf('b'));
    cluster.link('b', other.name);
    await cluster.run();
    const consumer = open(b, 0, 'own');
    await consume(consumer, 'g', name.slice('group:g:'.length));
    // The restarted shard does not know which copy it had, so the epoch rises.
    const { slot } = b.gateway.mailboxes.table.named(name)!;
    b.killShard(slot);
    await b.restartShard(slot);
    await runUntil(() => b.gateway.mailboxes.table.named(name)!.notice.epoch > 1);
    await cluster.add(holder.name, 2, copiedSettingsOf(holder.name));
    for (const node of ['b', other.name]) cluster.link(holder.name, node);
    await cluster.run();
    assert.equal(total(), 2);
  });

  it('flag a refused message that its publisher may have repeated to another home', async () => {
    const { nodes, name, topic } = await replicated();
    const [, b] = nodes;
    const own = open(b, 0, 'own');
    for (const other of ['a', 'c']) cluster.cut('b', other);
    await consume(own, 'g', name.slice('group:g:'.length));
    await assured(own, topic, '1');
    await skipUntil(() => own.sink.refused.length === 1);
    for (const other of ['a', 'c']) cluster.link('b', other);
    await runUntil(() => own.sink.got.length === 1);
    assert.ok(own.sink.got[0].repeated);
  });

  it('deliver to a consumer whose request to the old home was answered after the move', async () => {
    const { consumer, publisher, name, topic, tag } = await replicated();
    const { slot } = cluster.named('b').shards[0].table.named(name)!;
    await kill('b');
    const b = await cluster.add('b', 2, copiedSettingsOf('b'));
    await cluster.run();
    const late = open(b, 1 - slot, 'late');
    const pattern = name.slice('group:g:'.length);
    const question = b.shards[1 - slot].consuming.consume(late.session, spec(late.session, 'g', pattern));
    await cluster.run();
    for (const other of ['a', 'c']) cluster.link('b', other);
    await answered(question);
    consumer.node.shards[consumer.slot].consuming.leave(consumer.session, tag);
    await assured(publisher, topic, 'new');
    assert.deepEqual(late.sink.texts, ['new']);
  });
});
