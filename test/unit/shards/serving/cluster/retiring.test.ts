import assert from 'node:assert/strict';
import { NO_OFFSET } from '../../../../../lib/wire/delivery.js';
import type { Node } from '../../cluster.js';
import { publishAssured } from '../../two-shards.js';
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
  groupOn,
  kill,
  open,
  runUntil,
  settingsOf,
  total,
} from './mailbox-cluster.js';
import { OwnTime } from './own-time.js';

/** Starts linked nodes with four shards each. */
async function begin(names: string, settings: typeof settingsOf = settingsOf): Promise<Node[]> {
  for (const name of names) await cluster.add(name, 4, settings(name));
  for (const [i, name] of [...names].entries())
    for (const other of names.slice(i + 1)) cluster.link(name, other);
  await cluster.run();
  return [...cluster.nodes];
}

/** Creates a group with its home, consumer and publisher on `node`. One message in flight delays any move. */
async function busyGroup(node: Node) {
  const consumer = open(node, 1, `consumer-${node.name}`);
  const publisher = open(node, 0, `publisher-${node.name}`);
  const { name, tag, topic } = await groupOn(node.name, consumer, { prefetch: 1 });
  await assured(publisher, topic, 'first');
  const [home] = node.shards.flatMap(({ table }) => table.find(tag)?.home ?? []);
  const assertWorks = async (): Promise<void> => {
    await assured(publisher, topic, 'second');
    await ack(consumer, tag, consumer.sink.got[0].offset);
    await runUntil(() => consumer.sink.got.length > 1 || publisher.sink.refused.length > 0);
    assert.deepEqual([consumer.sink.texts, publisher.sink.refused], [['first', 'second'], []]);
  };
  return { name, home, assertWorks };
}

async function assertAllShards({ shards }: Node, retiring: boolean, paused = false): Promise<void> {
  await cluster.run();
  for (const shard of shards) {
    const state = await shard.retirement(null);
    assert.deepEqual([state.retiring, state.paused], [retiring, paused]);
  }
}

/** Returns node `name` as `GET /v1/cluster` shows it on `viewer` after the next periodic checks. */
async function shown(viewer: Node, name: string) {
  for (const { shards } of cluster.nodes) for (const shard of shards) shard.check(0);
  await cluster.run();
  for (const { gateway } of cluster.nodes) gateway.check();
  await cluster.run();
  return (await answered(viewer.shards[3].cluster.nodes())).find(({ node }) => node === name)!;
}

describe('a retirement (long)', () => {
  eachWithCluster();

  const obstacles: Record<string, () => Promise<unknown>> = {
    'there is no other node': async () => {},
    'the other node keeps no journal': async () => {
      await cluster.add('b', 1);
      cluster.link('a', 'b');
    },
    'the other node is suspect': async () => {
      await cluster.add('b', 1, settingsOf('b'));
      cluster.link('a', 'b');
      cluster.tellState('b', 'suspect');
    },
    'the other node has retired': async () => {
      const b = await cluster.add('b', 1, settingsOf('b'));
      cluster.link('a', 'b');
      await cluster.run();
      b.shards[0].retire();
    },
  };
  for (const [when, arrange] of Object.entries(obstacles))
    it(`is refused by every shard when ${when}`, async () => {
      const [a] = await begin('a');
      const { assertWorks } = await busyGroup(a);
      await arrange();
      await cluster.run();
      for (const shard of a.shards) assert.throws(() => shard.retire(), { code: 'CANNOT_RETIRE' });
      await assertAllShards(a, false);
      await assertWorks();
    });

  it('keeps a mailbox until the disk of its next node has it', async () => {
    const [a, b] = await begin('ab');
    const consumer = open(b, 1, 'consumer');
    const { name, tag, topic } = await groupOn('b', consumer, { prefetch: 1 });
    await assured(open(b, 0, 'publisher'), topic, 'first', 'second');
    const [home] = b.shards.flatMap(({ table }) => table.find(tag)?.home ?? []);
    b.shards[0].retire();
    await runUntil(() => home.role.holdsJobs);
    await consume(consumer, 'g', topic.replace(/x$/, '*'), { prefetch: 0 });
    await ack(consumer, tag, consumer.sink.got[0].offset);
    a.isFull = true;
    for (const shard of b.shards) shard.check(0);
    await cluster.run();
    const nodeOfHome = () => b.gateway.mailboxes.table.named(name)?.notice.node;
    assert.deepEqual([nodeOfHome(), home.role.hasSuccessor, home.mailbox.messages], ['b', false, 1]);
    a.isFull = false;
    await runUntil(() => nodeOfHome() === 'a');
    assert.equal(total(), 1);
  });

  it('takes a mailbox back only after a wait, if its gateway dies during the handover', async () => {
    const [, b] = await begin('ab');
    const consumer = open(b, 1, 'consumer');
    const { tag, topic } = await groupOn('b', consumer, { prefetch: 1 });
    await assured(open(b, 0, 'publisher'), topic, 'first');
    const [home] = b.shards.flatMap(({ table }) => table.find(tag)?.home ?? []);
    b.shards[0].retire();
    await runUntil(() => home.role.holdsJobs);
    await ack(consumer, tag, consumer.sink.got[0].offset);
    cluster.way('a', 'b').stuck = true;
    await runUntil(() => home.role.hasSuccessor);
    b.killGateway();
    await checkAfter(1000);
    assert.equal(home.role.hasSuccessor, true);
    await checkAfter(5000);
    assert.equal(home.role.hasSuccessor, false);
  });

  it('is refused with replicas 2 when only one node would remain', async () => {
    const [, b] = await begin('ab', copiedSettingsOf);
    assert.throws(() => b.shards[0].retire(), { code: 'CANNOT_RETIRE', message: /replicas 2/ });
    const { assertWorks } = await busyGroup(b);
    for (const shard of b.shards) assert.throws(() => shard.retire(), { code: 'CANNOT_RETIRE' });
    await assertWorks();
  });

  it('can be cancelled on any shard, and the node then hosts mailboxes again', async () => {
    const [a, b] = await begin('ab');
    const { name, home, assertWorks } = await busyGroup(b);
    await answered(b.shards[0].retirement('begin'));
    await assertAllShards(b, true);
    await runUntil(() => home.role.holdsJobs);
    assert.equal((await shown(a, 'b')).retiring, true);
    await answered(b.shards[2].retirement('cancel'));
    await assertAllShards(b, false);
    assert.equal((await shown(a, 'b')).retiring, false);
    assert.deepEqual([home.replica, copiesOf(a, name)], [null, []]);
    await assertWorks();
    const late = open(a, 0, 'late');
    for (let n = 0; n < 10; n++) await consume(late, `late${n}`, 'late.*');
    assert.ok((await shown(a, 'b')).mailboxes! > 1);
    b.shards[3].retire();
    await runUntil(() => home.role.holdsJobs);
  });

  it('ends on a node that holds a copy from the cancelled retirement of another', async () => {
    const [a, b] = await begin('ab');
    const { name, home, assertWorks } = await busyGroup(b);
    b.shards[0].retire();
    await runUntil(() => home.role.holdsJobs);
    await answered(b.shards[0].retirement('cancel'));
    await cluster.run();
    await answered(a.shards[0].retirement('begin'));
    await cluster.run();
    assert.equal(copiesOf(a, name).length, 1);
    await runUntil(() => home.replica === null);
    await cluster.run();
    assert.deepEqual(copiesOf(a, name), []);
    await assertWorks();
    await runUntil(() => a.shards[0].retire() === 0);
  });

  it('ends although a request for a new copy reaches its node just after it has begun', async () => {
    const [a, ...others] = await begin('abc', copiedSettingsOf);
    const { name } = await busyGroup(a);
    const holder = others.find((node) => copiesOf(node, name).length > 0)!;
    const [copy] = copiesOf(holder, name);
    const { copies } = holder.shards[copy.notice.handle >>> 24].mailboxes.relocation;
    holder.shards[0].retire();
    await cluster.step();
    await cluster.step();
    const record = { ...copy.record, epoch: copy.record.epoch + 1 };
    assert.throws(() => copies.serve({ record, keeps: [], avoid: null }, copy.home!), {
      code: 'MAILBOX_UNAVAILABLE',
    });
    await runUntil(() => copiesOf(holder, name).length === 0);
  });

  it('with replicas 2 keeps the copies when it is cancelled', async () => {
    const [a, b] = await begin('abc', copiedSettingsOf);
    const { home, assertWorks } = await busyGroup(b);
    b.shards[0].retire();
    await runUntil(() => home.role.holdsJobs);
    await answered(b.shards[1].retirement('cancel'));
    await runUntil(() => !home.role.holdsJobs);
    assert.ok(b.shards.every(({ mailboxes }) => !mailboxes.relocation.copies.isRetired));
    assert.equal((await shown(a, 'b')).uncopied, 0);
    assert.ok(home.replica?.isWhole);
    await assertWorks();
  });

  it('reaches a shard and a gateway that start later, as does its cancellation', async () => {
    const [a, b] = await begin('ab');
    await answered(b.shards[0].retirement('begin'));
    b.killShard(0);
    await b.restartShard(0);
    b.killGateway();
    await b.restartGateway();
    cluster.link('a', 'b');
    await assertAllShards(b, true);
    assert.equal((await shown(a, 'b')).retiring, true);
    b.killShard(1);
    await answered(b.shards[0].retirement('cancel'));
    await b.restartShard(1);
    await assertAllShards(b, false);
  });

  it('pauses when the other node dies, accepts messages meanwhile, and ends when a node joins', async () => {
    const [, b] = await begin('ab');
    const { home, assertWorks } = await busyGroup(b);
    b.shards[0].retire();
    await runUntil(() => home.role.holdsJobs);
    await kill('a');
    await assertAllShards(b, true, true);
    await shown(b, 'b');
    await assertWorks();
    await cluster.add('c', 1, settingsOf('c'));
    cluster.link('b', 'c');
    await assertAllShards(b, true);
    await runUntil(() => home.role.holdsJobs);
  });

  it('with replicas 2 keeps copies for the last other node while it pauses', async () => {
    const [a, b] = await begin('abc', copiedSettingsOf);
    await busyGroup(b);
    await shown(a, 'b');
    await answered(b.shards[0].retirement('begin'));
    await kill('c');
    await assertAllShards(b, true, true);
    assert.equal(a.gateway.mailboxes.statusOf('b')?.retiring, true);
    const consumer = open(a, 0, 'late');
    for (let n = 0; n < 6; n++) await consume(consumer, `late${n}`, 'late.*');
    await assured(consumer, 'late.x', '1');
    assert.deepEqual(consumer.sink.stored, ['1=6']);
  });

  it('pauses on two nodes that begin at the same moment', async () => {
    const [a, b] = await begin('ab');
    const { assertWorks } = await busyGroup(b);
    for (const { shards } of [a, b]) shards[0].retire();
    for (const node of [a, b]) await assertAllShards(node, true, true);
    await shown(a, 'b');
    await assertWorks();
  });

  it('abandons a transfer to a node with a full disk, and accepts messages again', async () => {
    const time = new OwnTime(1);
    try {
      const [a, b] = await begin('ab');
      const { home, assertWorks } = await busyGroup(b);
      a.isFull = true;
      b.shards[0].retire();
      await runUntil(() => home.replica !== null);
      for (let i = 0; i < 16; i++) {
        time.pass(250);
        await shown(b, 'b');
      }
      assert.equal(home.replica, null);
      await assertWorks();
    } finally {
      time.end();
    }
  });
});

describe('a job that runs while its node retires', () => {
  eachWithCluster();
  let time: OwnTime;
  beforeEach(() => {
    time = new OwnTime(1);
  });
  afterEach(() => time.end());

  /** Ann runs the first job of a key, and Bob is idle. Their mailbox lives on the retiring node `b`. */
  async function retireUnderAnn(nodes: Node[], confirms: boolean) {
    const [a, b] = nodes;
    const [ann, bob] = [open(b, 1, 'ann'), open(a, 2, 'bob')];
    ann.session.confirms = confirms;
    const { name, tag, topic } = await groupOn('b', ann);
    for (const id of ['first', 'second'])
      publishAssured(b.shards[1], ann.session, topic, id, 0, { key: 'k' });
    await runUntil(() => ann.sink.got.length === 1);
    await consume(bob, 'g', name.slice('group:g:'.length));
    b.shards[0].retire();
    await pass(20_000);
    const finish = () => ack(ann, tag, ann.sink.got[0].offset);
    return { ann, bob, finish, home: () => a.gateway.mailboxes.table.named(name)!.notice.node };
  }

  async function pass(ms: number): Promise<void> {
    for (let passed = 0; passed < ms; passed += 1000) {
      time.pass(1000);
      await shown(cluster.nodes[0], 'b');
    }
  }

  const clusters: Record<string, () => Promise<Node[]>> = {
    'one replica': () => begin('ab'),
    'two replicas': () => begin('abc', copiedSettingsOf),
    'no resumeWindow': () => begin('ab', (name) => ({ ...settingsOf(name), resumeWindow: 0 })),
  };
  for (const [what, start] of Object.entries(clusters))
    it(`stays with its worker and keeps its key, with ${what}`, async () => {
      const { ann, bob, finish, home } = await retireUnderAnn(await start(), true);
      assert.notEqual(home(), 'b');
      assert.deepEqual(
        [ann.sink.texts, bob.sink.texts, ann.sink.recalls.filter(({ offset }) => offset !== NO_OFFSET)],
        [['first', 'first'], [], []],
      );
      assert.equal(ann.sink.got[1].offset, ann.sink.got[0].offset);
      await finish();
      assert.deepEqual([ann.sink.texts.at(-1), total()], ['second', 1]);
    });

  it('delays the move if its worker would not recognise a repeat', async () => {
    const { ann, bob, finish, home } = await retireUnderAnn(await begin('ab'), false);
    assert.equal(home(), 'b');
    await finish();
    await pass(2000);
    assert.deepEqual([home(), [...ann.sink.texts, ...bob.sink.texts]], ['a', ['first', 'second']]);
  });
});

describe('the status of a node', () => {
  eachWithCluster();

  it('counts the mailboxes of all shards, and the ones that lack a copy', async () => {
    const [a] = await begin('ab', copiedSettingsOf);
    const consumer = open(a, 0, 'consumer');
    for (let n = 0; n < 12; n++) await consume(consumer, `g${n}`, 'work.*');
    const [own, other] = [await shown(a, 'a'), await shown(a, 'b')];
    assert.deepEqual([own.replicas, own.uncopied, other.uncopied], [2, 0, 0]);
    assert.deepEqual([own.mailboxes! + other.mailboxes!, own.copies], [12, other.mailboxes]);
    await kill('b');
    assert.equal((await shown(a, 'a')).uncopied, own.mailboxes);
    assert.equal((await shown(a, 'b')).mailboxes, undefined);
    const b = await cluster.add('b', 4, copiedSettingsOf('b'));
    cluster.link('a', 'b');
    while ((await shown(b, 'a')).uncopied !== 0);
    assert.equal((await shown(a, 'b')).copies, own.mailboxes);
  });

  it('is missing for a node that sends none, and that node still takes mailboxes', async () => {
    cluster.onBatch = (from, _to, batch) => {
      const bytes = Buffer.from(batch.buffer, batch.byteOffset, batch.length);
      for (let at = bytes.indexOf('"status"'); from === 'b' && at >= 0; at = bytes.indexOf('"status"'))
        bytes.write('"absurd"', at);
    };
    const [a] = await begin('ab');
    await groupOn('a', open(a, 0, 'consumer'));
    assert.equal((await shown(a, 'b')).version, undefined);
    await runUntil(() => a.shards[0].retire() === 0);
  });

  it('is not ready on any shard while the cluster refuses the node', async () => {
    const [a] = await begin('a');
    a.gateway.setNotReady('no');
    a.killShard(2);
    await a.restartShard(2);
    await cluster.run();
    for (const shard of a.shards) assert.deepEqual(shard.notReady(), ['no']);
    a.gateway.setNotReady(null);
    await cluster.run();
    for (const shard of a.shards) assert.deepEqual(shard.notReady(), []);
  });

  it('says why a node is not ready', async () => {
    const [a, b] = await begin('ab');
    b.gateway.setNotReady('some nodes do not answer');
    await checkAfter(0);
    assert.equal((await shown(a, 'b')).trouble, 'some nodes do not answer');
  });

  it('is logged as a warning when the node is dead', async () => {
    const [a] = await begin('ab');
    for (const state of ['suspect', 'alive', 'left', 'dead'] as const) cluster.tellState('b', state);
    assert.deepEqual(a.warnings, ['node b is dead']);
  });
});
