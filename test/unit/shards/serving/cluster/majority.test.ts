import assert from 'node:assert/strict';
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { until } from '../../../../support/until.js';
import { spec } from '../../two-shards.js';
import {
  add,
  assured,
  checkAfter,
  cluster,
  consume,
  copiedSettingsOf,
  eachWithCluster,
  end,
  kill,
  link,
  open,
  part,
  runUntil,
  settingsOf,
  total,
} from './mailbox-cluster.js';

/** Milliseconds: longer than a new majority waits, than a restarted copy waits, and than a lost node counts. */
const SETTLED = 6000;
const MINUTE = 61_000;
const HOUR = 3_601_000;
let serial = 0;

async function begin(names: string): Promise<void> {
  for (const name of names) await add(name);
  await checkAfter(0);
}

/** Whether an agent on this node can create the group, and gets an ack from it. */
async function creates(node: string, topic = `job.${++serial}`): Promise<boolean> {
  const agent = open(cluster.named(node), 0, `agent-${++serial}`);
  const steps = consume(agent, 'g', topic, { prefetch: 0 }).then(
    () => assured(agent, topic, `m${serial}`),
    () => {},
  );
  for (let i = 0; i < 30 && agent.sink.stored.length === 0; i++) await checkAfter(500);
  await steps;
  return agent.sink.stored.some((one) => one.endsWith('=1'));
}

/** Those of these nodes that know a home for a quota. */
const granting = (names: string): string =>
  [...names].filter((name) => cluster.named(name).shards[0].quotas.homeOf('q') !== null).join('');

/** Those of these nodes that create mailboxes. They must be the ones that grant quotas. */
async function withMajority(names: string): Promise<string> {
  await checkAfter(SETTLED);
  let found = '';
  for (const name of names) if (await creates(name)) found += name;
  assert.equal(granting(names), found);
  return found;
}

describe('the majority that creates mailboxes and grants quotas (long)', () => {
  eachWithCluster();

  it('is with the others when one of three nodes is cut off, however long', async () => {
    await begin('abc');
    await part('a', 'bc');
    assert.equal(await withMajority('abc'), 'bc');
    for (const time of [HOUR, HOUR]) await checkAfter(time);
    assert.equal(await withMajority('abc'), 'bc');
  });

  it('is with neither half of four nodes, and with all when they meet again', async () => {
    await begin('abcd');
    await part('ab', 'cd');
    assert.equal(await withMajority('ac'), '');
    for (const [one, other] of ['ac', 'ad', 'bc', 'bd']) await link(one, other);
    assert.equal(await withMajority('ac'), 'ac');
  });

  it('lets only the larger side create a mailbox, and keeps that mailbox when the partition heals', async () => {
    await begin('abcde');
    await part('ab', 'cde');
    await checkAfter(SETTLED);
    assert.deepEqual([await creates('a', 'same'), await creates('c', 'same')], [false, true]);
    const { id } = cluster.named('c').shards[0].table.named('group:g:same')!.notice.placement!;
    for (const one of 'ab') for (const other of 'cde') await link(one, other);
    await checkAfter(SETTLED);
    assert.ok(await creates('a', 'same'));
    assert.equal(cluster.named('a').shards[0].table.named('group:g:same')!.notice.placement!.id, id);
    assert.ok(total() >= 2);
  });

  it('creates nothing in the moments before the smaller side notices a partition', async () => {
    await begin('abcde');
    for (const one of 'ab')
      for (const other of 'cde')
        for (const way of [
          [one, other],
          [other, one],
        ])
          cluster.way(way[0], way[1]).stuck = true;
    const agent = open(cluster.named('a'), 0, 'early');
    const { session } = agent;
    const { consuming, table } = cluster.named('a').shards[0];
    for (let n = 0; n < 40; n++) consuming.consume(session, spec(session, 'g', `early.${n}`)).catch(() => {});
    for (let i = 0; i < 4; i++) await checkAfter(500);
    const homes = [...table.all()].filter(({ notice }) => notice.kind === 'group');
    assert.ok(homes.some(({ home }) => home?.replica?.place));
    assert.deepEqual(
      homes.flatMap(({ notice }) => notice.placement ?? []),
      [],
    );
  });

  it('is not with two nodes of five that restart behind a partition', async () => {
    await begin('abcde');
    await part('ab', 'cde');
    for (const name of 'ab') end(name);
    for (const name of 'ab') await cluster.add(name, 1, copiedSettingsOf(name));
    await link('a', 'b');
    for (const time of [MINUTE, HOUR]) await checkAfter(time);
    assert.equal(await withMajority('a'), '');
  });

  for (const [file, change] of Object.entries({
    whole: () => {},
    missing: rmSync,
    damaged: (path: string) => writeFileSync(path, '[1'),
  }))
    it(`is not with a node that restarts alone, when its file of voters is ${file}`, async () => {
      await begin('abc');
      await kill('c');
      change(join(settingsOf('c').dataDir, 'voters'));
      await cluster.add('c', 1, copiedSettingsOf('c'));
      for (const time of [0, MINUTE, HOUR]) await checkAfter(time);
      assert.equal(await withMajority('c'), '');
    });

  it('is not with the smaller side of a partition, although nodes are started there', async () => {
    await begin('abc');
    await part('a', 'bc');
    for (const name of 'de') await cluster.add(name, 1, copiedSettingsOf(name));
    for (const [one, other] of ['de', 'ad', 'ae']) await link(one, other);
    assert.equal(await withMajority('abde'), 'b');
    for (const one of 'ade') for (const other of 'bc') await link(one, other);
    assert.equal(await withMajority('ad'), 'ad');
    for (const name of 'bc') await kill(name);
    assert.equal(await withMajority('ad'), 'ad');
  });

  it('stays when a node returns whose voters have all been replaced', async () => {
    await begin('abc');
    for (const [lost, next] of ['ad', 'be', 'cf']) {
      await kill(lost);
      await add(next);
      for (const time of [SETTLED, 0]) await checkAfter(time);
    }
    await add('a');
    assert.equal(await withMajority('ad'), 'ad');
  });

  it('returns with a node that has left, when one of the other two has crashed', async () => {
    await begin('abc');
    await kill('c', 'left');
    await checkAfter(HOUR);
    await kill('b');
    await add('c');
    assert.equal(await withMajority('ac'), 'ac');
  });

  it('returns to a restarted survivor and a new node when the other voter is declared lost', async () => {
    await begin('ab');
    await until('the file of voters', () => existsSync(join(settingsOf('a').dataDir, 'voters')));
    for (const name of 'ba') await kill(name);
    await begin('ac');
    assert.equal(await withMajority('ac'), '');
    atOnce(cluster.named('a').gateway.mailboxes.membership!.declareLost(['b'], false));
    await checkAfter(0);
    assert.equal(await withMajority('ac'), 'ac');
  });

  it('counts the voters in a file of format 5', async () => {
    mkdirSync(settingsOf('a').dataDir, { recursive: true });
    writeFileSync(join(settingsOf('a').dataDir, 'voters'), '["b","c"]');
    await begin('ad');
    assert.equal(await withMajority('ad'), '');
    await add('b');
    assert.equal(await withMajority('ad'), 'ad');
  });

  it('gains nothing from nodes without a data directory', async () => {
    await begin('abcd');
    for (const name of 'xy') await add(name, {});
    for (const name of 'cd') await kill(name);
    assert.equal(await withMajority('ax'), '');
  });

  it('loses nothing with nodes without a data directory', async () => {
    await begin('abc');
    for (const name of 'xyz') await add(name, {});
    for (const name of 'xyzb') await kill(name);
    assert.equal(await withMajority('a'), 'a');
  });

  it('returns, also to a node without a data directory, when the others are declared lost', async () => {
    await begin('abc');
    await add('x', {});
    for (const name of 'bc') await kill(name);
    await checkAfter(SETTLED);
    assert.equal(granting('ax'), '');
    atOnce(cluster.named('a').gateway.mailboxes.membership!.declareLost(['b', 'c'], false));
    for (const time of [0, SETTLED]) await checkAfter(time);
    assert.equal(granting('ax'), 'ax');
  });

  it('is not needed with replicas 1', async () => {
    for (const name of 'abc') await add(name, { ...settingsOf(name), replicas: 1 });
    await add('x', {});
    for (const name of 'bc') await kill(name);
    await checkAfter(SETTLED);
    assert.equal(granting('ax'), 'ax');
  });

  it('does not count nodes that have left', async () => {
    await begin('abcd');
    for (const name of 'dc') await kill(name, 'left');
    assert.equal(await withMajority('a'), 'a');
  });

  it('does not count a retired node, even if it is killed', async () => {
    await begin('abcd');
    await runUntil(() => cluster.named('d').shards[0].retire() === 0);
    for (const time of [0, 0]) await checkAfter(time);
    for (const name of 'db') await kill(name);
    assert.equal(await withMajority('a'), 'a');
  });

  it('holds while lost nodes are replaced under new names, again and again', async () => {
    await begin('abc');
    for (const [lost, next] of ['cd', 'de', 'ef', 'fg']) {
      await kill(lost);
      assert.equal(await withMajority('a'), 'a');
      await add(next);
    }
  });

  for (const [time, isForgotten] of [
    [MINUTE, false],
    [HOUR, true],
  ] as const)
    it(`${isForgotten ? 'forgets a lost node after an hour' : 'counts a lost node that nothing replaces'}`, async () => {
      await begin('abcd');
      await kill('d');
      await checkAfter(time);
      await kill('b');
      assert.equal(await withMajority('a'), isForgotten ? 'a' : '');
    });

  it('is told to a shard that restarts', async () => {
    await begin('abc');
    await part('a', 'bc');
    cluster.named('a').killShard(0);
    await cluster.named('a').restartShard(0);
    await cluster.run();
    assert.equal(granting('abc'), 'bc');
  });

  it('is with two nodes, but not with the survivor of a crash, which says so once', async () => {
    await begin('ab');
    for (let n = 0; n < 8; n++) assert.ok(await creates('a'));
    await kill('b');
    assert.equal(await withMajority('a'), '');
    assert.equal(cluster.named('a').warnings.filter((line) => /hears no majority/.test(`${line}`)).length, 1);
    await add('b');
    assert.equal(await withMajority('ab'), 'ab');
  });
});
