import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { mock } from 'node:test';
import { NO_OFFSET, NOT_BEGUN, nackPayload } from '../../../../../lib/wire/delivery.js';
import type { ConsumeSpec } from '../../../../../shards/live/control/consume-spec.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { expectAnswer } from '../../../../../shards/serving/admin/answers.js';
import { Gateway } from '../../../../../shards/serving/cluster/gateway.js';
import type { Node } from '../../cluster.js';
import { noticesOf } from '../../notices.js';
import { publishAssured, spec } from '../../two-shards.js';
import { publish } from '../../wires.js';
import {
  ack,
  answered,
  assured,
  begin,
  cluster,
  consume,
  eachWithCluster,
  end,
  groupOn,
  open,
  runUntil,
  settingsOf,
  total,
} from './mailbox-cluster.js';

describe('mailboxes of a cluster', () => {
  eachWithCluster();

  for (const home of ['a', 'b', 'c'])
    it(`accept, deliver and settle messages across any nodes: home on ${home}`, async () => {
      const [a, b, c] = await begin('a', 'b', 'c');
      const consumer = open(a, 1, 'consumer');
      const { tag, topic } = await groupOn(home, consumer);
      const publishers = [open(a, 0, 'pa'), open(b, 0, 'pb'), open(c, 1, 'pc')];
      for (const publisher of publishers) {
        const id = publisher.session.agent.agentId;
        await assured(publisher, topic, `${id}1`, `${id}2`);
        assert.deepEqual(publisher.sink.stored, [`${id}1=1`, `${id}2=1`]);
      }
      assert.deepEqual(
        consumer.sink.texts.filter((text) => text.startsWith('pb')),
        ['pb1', 'pb2'],
      );
      assert.equal(consumer.sink.got.length, 6);
      assert.ok(consumer.sink.got.every(({ mailbox, repeated }) => mailbox === tag && !repeated));
      assert.equal(total(), 6);
      for (const { offset } of consumer.sink.got) await ack(consumer, tag, offset);
      assert.equal(total(), 0);
    });

  it('store matching live messages from every node once', async () => {
    const [a, b, c] = await begin('a', 'b', 'c');
    const consumer = open(a, 1, 'consumer');
    const { topic } = await groupOn('b', consumer);
    for (const [i, node] of [a, b, c].entries()) {
      const publisher = open(node, 0, `p${i}`);
      publish(node.shards[0], publisher.session, topic, 2);
      await cluster.run();
      assert.equal(consumer.sink.got.length, i + 1);
    }
  });

  it('keep messages for an absent agent, and deliver them on whichever node it returns', async () => {
    const [a, b] = await begin('a', 'b');
    const own = (session: Session): ConsumeSpec => ({
      ...spec(session, '', ''),
      kind: 'agent',
      name: 'x',
      pattern: '_agent.x',
    });
    const first = open(a, 0, 'x');
    await answered(a.shards[0].consuming.consume(first.session, own(first.session)));
    a.shards[0].sessions.end(first.session, null, '');
    await cluster.run();
    const publisher = open(b, 1, 'p');
    await assured(publisher, '_agent.x', 'm1');
    assert.deepEqual(publisher.sink.stored, ['m1=1']);
    const second = open(b, 0, 'x');
    await answered(b.shards[0].consuming.consume(second.session, own(second.session)));
    await cluster.run();
    assert.deepEqual(second.sink.texts, ['m1']);
  });

  it('count the failures of a remote consumer, and tell it about its circuit breaker', async () => {
    const [a, b] = await begin('a', 'b');
    const consumer = open(a, 1, 'consumer');
    const { tag, name, topic } = await groupOn('b', consumer);
    const publisher = open(b, 0, 'p');
    await assured(publisher, topic, '1', '2', '3', '4', '5');
    for (const { offset } of consumer.sink.got) {
      const nack = nackPayload(tag, offset, 'no paper');
      a.shards[1].delivery.nack(consumer.session, nack, 0, nack.length);
    }
    await cluster.run();
    assert.deepEqual(consumer.sink.changes, [`${name} open nack`]);
  });

  it('recall unstarted messages from a remote consumer, and give them to an idle one', async () => {
    const [a, b, c] = await begin('a', 'b', 'c');
    const busy = open(a, 1, 'busy');
    const { tag, topic } = await groupOn('b', busy);
    await assured(open(b, 0, 'p'), topic, '1', '2', '3', '4');
    const idle = open(c, 0, 'idle');
    await consume(idle, 'g', topic.replace('x', '*'));
    await runUntil(() => busy.sink.recalls.length > 0);
    assert.deepEqual(busy.sink.recalls, [{ mailbox: tag, offset: NO_OFFSET, count: 2 }]);
    for (const { offset } of busy.sink.got.slice(2)) await ack(busy, tag, offset, NOT_BEGUN);
    await ack(busy, tag, NO_OFFSET, NOT_BEGUN);
    assert.deepEqual(idle.sink.texts, ['3', '4']);
    assert.ok(idle.sink.got.every(({ attempt, repeated }) => attempt === 1 && !repeated));
  });

  it("get a delivery back at once when the link to the remote consumer's shard is full", async () => {
    const [a, b] = await begin('a', 'b');
    const far = open(a, 1, 'far');
    const { topic } = await groupOn('b', far);
    const way = a.gateway.exchange.peers[far.slot]!;
    way.backlog = 48 * 1024 * 1024;
    const publisher = open(b, 0, 'p');
    await assured(publisher, topic, '1', '2');
    assert.deepEqual([publisher.sink.stored, far.sink.got], [['1=1', '2=1'], []]);
    way.backlog = 0;
    await runUntil(() => far.sink.got.length === 2);
    assert.deepEqual(far.sink.texts, ['1', '2']);
  });

  it('refuse publishes with a retryable error while their node is unlinked, then recover', async () => {
    const [a] = await begin('a', 'b');
    const consumer = open(a, 1, 'consumer');
    const { tag, topic } = await groupOn('b', consumer);
    const publisher = open(a, 0, 'p');
    await assured(publisher, topic, '1');
    cluster.cut('a', 'b');
    await assured(publisher, topic, '2');
    assert.deepEqual([publisher.sink.stored, publisher.sink.refused], [['1=1'], ['2: MAILBOX_UNAVAILABLE']]);
    cluster.link('a', 'b');
    await cluster.run();
    await assured(publisher, topic, '2');
    assert.deepEqual(publisher.sink.stored, ['1=1', '2=1']);
    assert.deepEqual(consumer.sink.texts, ['1', '1', '2']);
    assert.deepEqual(
      consumer.sink.got.map(({ mailbox, repeated }) => [mailbox, repeated]),
      [
        [tag, false],
        [tag, true],
        [tag, false],
      ],
    );
  });

  it('refuse consumers and queries with a retryable error while their shard stops', async () => {
    const [a, b] = await begin('a', 'b');
    const { name, topic } = await groupOn('b', open(a, 1, 'first'));
    const { slot } = b.shards[0].table.named(name)!;
    b.shards[slot].close();
    for (const consumer of [open(a, 0, 'far'), open(b, 1 - slot, 'near')])
      await assert.rejects(consume(consumer, 'g', topic.replace('.x', '.*')), {
        code: 'MAILBOX_UNAVAILABLE',
      });
    const { queries, table } = a.shards[0];
    const jobs = { op: 'jobs', mailbox: name, state: null, after: 0, limit: 1 } as const;
    const answer = await answered(queries.home(table.named(name)!, jobs));
    assert.throws(() => expectAnswer(answer, 'jobs'), { code: 'MAILBOX_UNAVAILABLE' });
  });

  it('drop a consumer whose node was lost during its request', async () => {
    const [, b] = await begin('a', 'b');
    const homes = () =>
      b.shards.flatMap((shard) =>
        noticesOf(shard).flatMap(({ handle }) => shard.table.find(handle)?.home ?? []),
      );
    for (let n = 0; homes().length === 0; n++) {
      const { node, session } = open(cluster.named('a'), 0, `asks${n}`);
      node.shards[0].consuming.consume(session, spec(session, 'g', `ask${n}.*`)).catch(() => {});
      for (let i = 0; i < 20 && homes().length === 0; i++) await cluster.step();
    }
    cluster.cut('a', 'b');
    await cluster.run();
    assert.deepEqual(
      homes().map(({ consumers }) => consumers.size),
      [0],
    );
  });

  it('stay known while their node starts and its shards have not reported them', async () => {
    const [a, b] = await begin('a', 'b');
    const { name } = await groupOn('b', open(a, 1, 'consumer'));
    b.killGateway();
    await b.restartGateway();
    // The node's shards report nothing yet.
    const { queues } = b.wires;
    const withheld = queues[b.shards.length].splice(0);
    cluster.link('a', 'b');
    b.wires.full.add(b.shards.length);
    await cluster.run();
    assert.ok(a.shards[0].table.named(name) !== undefined);
    b.wires.full.clear();
    queues[b.shards.length].push(...withheld);
    await cluster.run();
    assert.ok(a.shards[0].table.named(name) !== undefined);
  });

  it('are not ruled out until the gateway has joined the cluster', async () => {
    const { mock: joined } = mock.method(Gateway.prototype, 'joined', () => {});
    const a = await cluster.add('a', 2, settingsOf('a'));
    joined.restore();
    await cluster.run();
    const publisher = open(a, 0, 'p');
    await assured(publisher, 'work.x', '1');
    const { exchange } = a.gateway;
    exchange.cycle.clock += 60_000;
    const { mock: tick } = mock.method(exchange, 'tick', () => exchange.now);
    a.gateway.check();
    tick.restore();
    await cluster.run();
    await assured(publisher, 'work.x', '2');
    a.gateway.joined();
    await cluster.run();
    await assured(publisher, 'work.x', '3');
    assert.deepEqual(publisher.sink.refused, [
      '1: MAILBOX_UNAVAILABLE',
      '2: MAILBOX_UNAVAILABLE',
      '3: NO_MAILBOX',
    ]);
  });

  it('are known to a node that starts while their own node is gone or silent', async () => {
    const [a, b] = await begin('a', 'b');
    const { name, topic } = await groupOn('b', open(a, 1, 'consumer'));
    const publishTo = async (node: Node): Promise<string[]> => {
      cluster.link('a', node.name);
      await cluster.run();
      const publisher = open(node, 0, `on-${node.name}`);
      await assured(publisher, topic, '1');
      return publisher.sink.refused;
    };
    a.gateway.onNode('b', 'suspect');
    assert.deepEqual(await publishTo(await cluster.add('early', 1)), ['1: MAILBOX_UNAVAILABLE']);
    a.gateway.onNode('b', 'alive');
    const young = await cluster.add('young', 1);
    assert.deepEqual(await publishTo(young), ['1: NO_MAILBOX']);
    a.gateway.onNode('b', 'suspect');
    await cluster.run();
    assert.equal(young.shards[0].table.named(name)?.notice.node, 'b');
    cluster.cut('a', 'b');
    assert.deepEqual(await publishTo(await cluster.add('late', 1)), ['1: MAILBOX_UNAVAILABLE']);
    // The node's own report replaces the second-hand one.
    await answered(b.shards[0].mailboxAdmin.remove(name, true));
    cluster.link('b', 'young');
    await cluster.run();
    assert.equal(young.shards[0].table.named(name), undefined);
  });

  it('are known to a node that restarts alone while their own node is gone', async () => {
    const [a] = await begin('a', 'b');
    const { topic } = await groupOn('b', open(a, 1, 'consumer'));
    a.gateway.check();
    await cluster.run();
    for (const name of ['a', 'b']) end(name);
    const alone = await cluster.add('a', 2, settingsOf('a'));
    await cluster.run();
    const publisher = open(alone, 0, 'p');
    await assured(publisher, topic, '1');
    await cluster.add('b', 2, settingsOf('b'));
    cluster.link('a', 'b');
    await cluster.run();
    await assured(publisher, topic, '1');
    assert.deepEqual([publisher.sink.refused, publisher.sink.stored], [['1: MAILBOX_UNAVAILABLE'], ['1=1']]);
  });

  it('are found again by consumers and publishers after a gateway is killed', async () => {
    const [a, b] = await begin('a', 'b');
    const consumer = open(a, 1, 'consumer');
    const { tag, topic } = await groupOn('b', consumer);
    const publisher = open(a, 0, 'p');
    for (const [i, node] of [a, b].entries()) {
      node.killGateway();
      await cluster.run();
      await assured(publisher, topic, `lost${i}`);
      await node.restartGateway();
      cluster.link('a', 'b');
      await cluster.run();
      await assured(publisher, topic, `${i}`);
    }
    assert.deepEqual(publisher.sink.refused, ['lost0: MAILBOX_UNAVAILABLE', 'lost1: MAILBOX_UNAVAILABLE']);
    assert.deepEqual(publisher.sink.stored, ['0=1', '1=1']);
    assert.deepEqual([...new Set(consumer.sink.texts)], ['0', '1']);
    assert.ok(consumer.sink.got.every(({ mailbox }) => mailbox === tag));
  });

  it('refuse at once a message that is too large for their node', async () => {
    await cluster.add('a', 1, settingsOf('a'));
    await cluster.add('b', 1, { ...settingsOf('b'), maxPayload: 16_384 });
    cluster.link('a', 'b');
    await cluster.run();
    const [a] = cluster.nodes;
    const agent = open(a, 0, 'agent');
    const { topic } = await groupOn('b', agent);
    publishAssured(a.shards[0], agent.session, topic, 'large', 30_000);
    await cluster.run();
    assert.deepEqual([agent.sink.stored, agent.sink.refused], [[], ['large: PAYLOAD_TOO_LARGE']]);
  });

  it('release remote publishers when their shard dies', async () => {
    const [a, b] = await begin('a', 'b');
    const { name, topic } = await groupOn('a', open(b, 0, 'consumer'), { maxMessages: 20 });
    const [teller, live] = [open(b, 0, 'teller'), open(b, 0, 'live')];
    for (let i = 0; i < 17; i++) await assured(teller, topic, `${i}`);
    publish(b.shards[0], live.session, topic, 2);
    await cluster.run();
    assert.deepEqual([teller.sink.changes.length, live.session.credit.holds.size], [1, 1]);
    const { slot } = a.gateway.mailboxes.table.named(name)!;
    a.wires.kill(slot);
    a.gateway.peerDown(slot, 1);
    await cluster.run();
    assert.deepEqual([teller.sink.changes.length, live.session.credit.holds.size], [2, 0]);
  });

  it('are recreated by a consumer that was unreachable when they were removed', async () => {
    const [, b, c] = await begin('a', 'b', 'c');
    const consumer = open(cluster.named('a'), 1, 'consumer');
    const { name, topic } = await groupOn('b', consumer);
    cluster.cut('a', 'b');
    await cluster.run();
    await answered(b.shards[0].mailboxAdmin.remove(name, false));
    cluster.link('a', 'b');
    await cluster.run();
    const publisher = open(c, 0, 'p');
    await assured(publisher, topic, '1');
    assert.deepEqual([publisher.sink.stored, consumer.sink.texts], [['1=1'], ['1']]);
  });

  for (const state of ['dead', 'left'] as const)
    it(`are recreated by their consumer when their node was ${state}, lost its disk and reused their number`, async () => {
      const [a, before] = await begin('a', 'b');
      const consumer = open(a, 1, 'consumer');
      const { name, topic } = await groupOn('b', consumer);
      const numberOf = (node: Node, name: string) => node.gateway.mailboxes.table.named(name)!.notice.handle;
      const number = numberOf(before, name);
      end('b');
      a.gateway.onNode('b', state);
      rmSync(settingsOf('b').dataDir, { recursive: true });
      const b = await cluster.add('b', 2, settingsOf('b'));
      await cluster.run();
      // That node has not heard of `a` yet.
      const own = open(b, 0, 'own');
      for (let n = 0, other = ''; other === '' || numberOf(b, other) !== number; n++) {
        await consume(own, 'h', `other${n}.*`);
        other = `group:h:other${n}.*`;
      }
      cluster.link('a', 'b');
      const publisher = open(a, 0, 'p');
      await assured(publisher, topic, '1');
      a.gateway.exchange.cycle.clock += 11_000;
      a.gateway.mailboxes.check(true);
      await cluster.run();
      await assured(publisher, topic, '2');
      assert.deepEqual(
        [publisher.sink.refused, publisher.sink.stored],
        [['1: MAILBOX_UNAVAILABLE'], ['2=1']],
      );
      assert.deepEqual([own.sink.texts, consumer.sink.texts], [[], ['2']]);
    });
});
