import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { nameOfStandby } from '../../../../../shards/live/control/consume-spec.js';
import { slotOfHandle } from '../../../../../shards/live/control/mailbox-notice.js';
import { nodeOf } from '../../../../../shards/live/control/placement.js';
import { MAX_RANGES } from '../../../../../shards/live/control/queries/standbys.js';
import { type Query, rowOf } from '../../../../../shards/live/control/query.js';
import { ClusterQuery } from '../../../../../shards/serving/admin/cluster-query.js';
import { journalDir } from '../../../../../shards/stored/journal/directory.js';
import { Erasure } from '../../../../../shards/stored/journal/erasure.js';
import { Journal } from '../../../../../shards/stored/journal/journal.js';
import { Assured } from '../../../../../shards/stored/mailboxes/assured.js';
import { compare } from '../../../../../shards/stored/replication/standby/comparing.js';
import { Standbys } from '../../../../../shards/stored/replication/standby/standbys.js';
import { filesWith } from '../../../../support/files-with.js';
import { knowsId } from '../../../../support/message-ids.js';
import type { Node } from '../../cluster.js';
import {
  assured,
  checkAfter,
  cluster,
  copiedSettingsOf,
  copiesOf,
  eachWithCluster,
  end,
  kill,
  open,
  replicated,
  runUntil,
  settingsOf,
  skipUntil,
} from '../../serving/cluster/mailbox-cluster.js';

const LARGE = 20;
const ids = (count: number, prefix = 'old') => Array.from({ length: count }, (_, n) => `${prefix}-${n}.`);
const standbysOf = ({ shards }: Node) =>
  shards.flatMap(({ mailboxes }) => [...mailboxes.relocation.standbys.all()]);
const counted = (counter: number) =>
  cluster.nodes
    .flatMap(({ shards }) => shards)
    .reduce((sum, { exchange }) => sum + exchange.counters[counter], 0);

/** A group without a consumer, whose home is on `b`. */
async function groupWith(count: number) {
  const { nodes, consumer, topic, name, tag } = await replicated();
  nodes[0].shards[consumer.slot].consuming.leave(consumer.session, tag);
  for (const { mailboxes } of nodes.flatMap(({ shards }) => shards))
    mailboxes.relocation.feeds!.limits.messages = LARGE;
  const homeOn = ({ shards }: Node) => shards.flatMap(({ table }) => table.named(name)?.home ?? []).at(0);
  const home = homeOn(nodes[1])!;
  await runUntil(() => home.replica!.isWhole && home.notice.placement?.witness != null);
  const [copy, witness] = [home.notice.placement!.copy, home.notice.placement!.witness!].map((one) =>
    cluster.named(nodeOf(one)),
  );
  const publisher = open(witness, 0, 'publisher');
  const publish = async (some: string[]) => {
    const total = publisher.sink.stored.length + some.length;
    await assured(publisher, topic, ...some);
    await runUntil(() => publisher.sink.stored.length === total);
  };
  await publish(ids(count));
  const offsets = [...home.mailbox.entries()].map(({ offset }) => offset);
  return {
    name,
    home,
    homeOn,
    copy,
    witness,
    publish,
    offsets,
    shard: nodes[1].shards.find(({ table }) => table.named(name)?.home)!,
    remove: (n: number) => home.remove(home.mailbox.find(offsets[n])!),
    untilStandbyHas: (size: number) =>
      skipUntil(() => standbysOf(witness)[0]?.byOffset.size === size && counted(C.standbysCold) === 0),
    /** Resolves with the number of messages that the new copy was sent, once that has all of its home's. */
    async lose(lost: Node, next: Node) {
      const pass = mock.method(Assured.prototype, 'pass');
      await kill(lost.name, 'left');
      await skipUntil(
        () => homeOn(next)?.replica?.isWhole === true && homeOn(next)!.replica!.place!.node === witness.name,
      );
      assert.deepEqual(
        [...copiesOf(witness, name)[0].byOffset.keys()],
        [...homeOn(next)!.mailbox.entries()].map(({ offset }) => offset),
      );
      return pass.mock.callCount();
    },
  };
}

async function warmGroup(count = 30) {
  const group = await groupWith(count);
  await checkAfter(5001);
  await group.untilStandbyHas(count);
  return group;
}

describe('A standby', () => {
  eachWithCluster();

  it('costs a small mailbox, and one with only young messages, not a single query', async () => {
    const { shard, publish, remove } = await groupWith(LARGE - 1);
    const queries = mock.method(shard.queries, 'one');
    for (const _ of [1, 2, 3]) await checkAfter(3000);
    for (let n = 0; n < LARGE - 1; n++) remove(n);
    await publish(ids(100, 'young'));
    for (const _ of [1, 2, 3]) await checkAfter(100);
    assert.deepEqual(
      queries.mock.calls.filter((call) => call.arguments[1].op === 'standby'),
      [],
    );
  });

  for (const role of ['home', 'copy'])
    it(`becomes the copy when the ${role} is lost, and gets only the messages that it lacks`, async () => {
      const { copy, witness, name, publish, remove, lose } = await warmGroup();
      remove(3);
      await publish(ids(2, 'young'));
      const b = cluster.named('b');
      assert.equal(await (role === 'home' ? lose(b, copy) : lose(copy, b)), 2);
      const knows = (id: string) => knowsId(copiesOf(witness, name)[0].recent, 'publisher', id);
      assert.deepEqual(['old-2.', 'old-3.', 'young-0.'].map(knows), [true, false, true]);
      await publish(['after']);
    });

  it('brings no finished message back, however many gaps the mailbox has', async function () {
    this.timeout(30_000);
    const count = 2 * MAX_RANGES + 200;
    const { copy, remove, publish, lose } = await warmGroup(count);
    for (let n = 0; n < count; n += 2) remove(n);
    await publish(['young']);
    assert.ok((await lose(cluster.named('b'), copy)) <= 1);
  });

  it('of 2 GB is claimed although its seal outlasts the usual time limit', async () => {
    const { copy, lose } = await warmGroup();
    const { one } = ClusterQuery.prototype;
    const { answer } = Standbys.prototype;
    mock.method(ClusterQuery.prototype, 'one', function (this: ClusterQuery, node: string, query: Query) {
      return one.call(this, node, query.op === 'standby' ? { ...query, bytes: 2e9 } : query);
    });
    mock.method(Standbys.prototype, 'answer', async function (this: Standbys, query: Query<'standby'>) {
      await pause(50);
      return answer.call(this, query);
    });
    const row = Object.assign(rowOf({ op: 'standby' } as Query), { timeout: 1 });
    try {
      assert.equal(await lose(cluster.named('b'), copy), 0);
    } finally {
      Reflect.deleteProperty(row, 'timeout');
    }
  });

  it('is not claimed if it has another message at an offset', async () => {
    const { copy, witness, lose } = await warmGroup();
    const { byOffset } = standbysOf(witness)[0];
    byOffset.peek(byOffset.next(0))!.checksum ^= 1;
    assert.equal(await lose(cluster.named('b'), copy), 30);
    assert.equal(counted(C.standbysClaimed), 0);
  });

  it('can be claimed once, with its latest seal, and admits no message meanwhile', async () => {
    const { name, home, witness } = await warmGroup();
    const { slot } = witness.gateway.mailboxes.table.named(nameOfStandby(name, witness.name))!;
    const { standbys } = witness.shards[slot].mailboxes.relocation;
    const [standby] = standbys.all();
    const ask = async (purpose: 'seal' | 'feed') =>
      (await compare((_, query) => standbys.answer(query), witness.name, purpose, home)).seal?.id ?? '';
    const broken = await ask('seal');
    await ask('feed');
    assert.equal(standbys.claim(home.record, broken), undefined);
    const [earlier, latest] = [await ask('seal'), await ask('seal')];
    assert.equal(standbys.findOpen(standby.number), undefined);
    assert.deepEqual(
      [earlier, latest, latest].map((seal) => standbys.claim(home.record, seal) === standby),
      [false, true, false],
    );
  });

  it('confirms no message that is meant for a copy, and a copy none that is meant for a standby', async () => {
    const { name, home, witness, shard } = await warmGroup();
    const [entry] = home.mailbox.entries();
    const codes: unknown[] = [];
    for (const to of [shard.table.named(nameOfStandby(name, witness.name))!, home.replica!.place!])
      shard.assured.pass(entry, to, entry.offset, (_, code) => codes.push(code), to === home.replica!.place);
    await runUntil(() => codes.length === 2);
    assert.deepEqual(codes, ['MAILBOX_UNAVAILABLE', 'MAILBOX_UNAVAILABLE']);
  });

  it('is dropped at a restart, and counts as cold until it is filled again', async () => {
    const { witness, offsets } = await warmGroup();
    await kill(witness.name, 'left');
    await skipUntil(() => cluster.named('b').gateway.mailboxes.statusOf('b')!.cold === 1);
    const back = await cluster.add(witness.name, 2, copiedSettingsOf(witness.name));
    assert.deepEqual(
      back.shards.map(({ mailboxes }) => mailboxes.liveBytes),
      [0, 0],
    );
    for (const { name } of cluster.nodes) if (name !== back.name) cluster.link(back.name, name);
    await skipUntil(() => counted(C.standbysCold) === 0);
    assert.deepEqual([...standbysOf(back)[0].byOffset.keys()], offsets);
  });

  it('outlasts a restart once it is a copy', async () => {
    const { name, copy, witness, offsets, lose } = await warmGroup();
    await lose(cluster.named('b'), copy);
    end(witness.name);
    const back = await cluster.add(witness.name, 2, copiedSettingsOf(witness.name));
    assert.deepEqual([...copiesOf(back, name)[0].byOffset.keys()], offsets);
  });

  it('is filled before each step of a rebalance', async () => {
    const { home, homeOn, witness, shard } = await groupWith(30);
    const pass = mock.method(Assured.prototype, 'pass');
    await checkAfter(5001);
    await skipUntil(() => {
      if (!home.role.isClosed) shard.mailboxes.relocation.transfers!.request(home, witness.name);
      return homeOn(witness)?.replica?.isWhole === true;
    });
    assert.equal(counted(C.standbysClaimed), 2);
    assert.equal(pass.mock.calls.filter((call) => !call.arguments[4]).length, 0);
  });

  it('holds a move up only for a limited time', async () => {
    const { home, shard } = await groupWith(30);
    const feeds = shard.mailboxes.relocation.feeds!;
    mock.method(feeds, 'check', () => {});
    assert.ok(feeds.isFilling(home));
    await checkAfter(16_000);
    assert.ok(!feeds.isFilling(home));
  });

  it('gives its room back when the journal fills, and nothing waits for it then', async () => {
    const { witness, shard } = await warmGroup();
    const refusals = mock.method(shard.mailboxes.relocation, 'onRefusal');
    mock.getter(Journal.prototype, 'room', function (this: Journal) {
      return this.size / 4;
    });
    await skipUntil(() => counted(C.standbysRefused) === 1);
    assert.deepEqual([standbysOf(witness).length, counted(C.standbysCold)], [0, 0]);
    assert.match(refusals.mock.calls[0].arguments[0].cause, /journalSize/);
  });

  it('is dropped a minute after its mailbox has become small', async () => {
    const { witness, remove } = await warmGroup();
    for (let n = 0; n < 25; n++) remove(n);
    await checkAfter(61_000);
    await runUntil(() => standbysOf(witness).length === 0);
  });

  for (const isFed of [true, false])
    it(`keeps no deleted message through an erasure, ${isFed ? 'and stays' : 'even if its home is silent'}`, async () => {
      const { witness, shard, remove } = await warmGroup();
      const dir = journalDir(
        settingsOf(witness.name).dataDir,
        slotOfHandle(standbysOf(witness)[0].notice.handle),
      );
      const isOnDisk = () => filesWith('old-7.', dir).length > 0;
      const erasure = new Erasure(dir);
      if (!isFed) mock.method(shard.mailboxes.relocation.feeds!, 'check', () => {});
      assert.ok(isOnDisk());
      remove(7);
      erasure.request();
      await skipUntil(() => !erasure.isOpen);
      assert.ok(!isOnDisk());
      assert.equal(standbysOf(witness).length, Number(isFed));
    });
});
