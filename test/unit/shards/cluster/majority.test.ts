import assert from 'node:assert/strict';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Node } from '../cluster.js';
import {
  add,
  assured,
  checkAfter,
  cluster,
  consume,
  copiedSettingsOf,
  eachWithCluster,
  end,
  groupOn,
  kill,
  link,
  open,
  part,
  runUntil,
  settingsOf,
  withoutVotes,
} from './mailbox-cluster.js';

/** Milliseconds: longer than a new majority waits, than a restarted copy waits, and than a lost node counts. */
const SETTLED = 6000;
const MINUTE = 61_000;
const HOUR = 3_601_000;

/** Starts nodes with so many mailboxes that each has copies for the others. */
async function begin(names: string): Promise<Node[]> {
  for (const name of names) await add(name);
  await addMailboxes('first');
  return [...cluster.nodes];
}

async function addMailboxes(group: string): Promise<void> {
  const agent = open(cluster.nodes[0], 0, group);
  for (let n = 0; n < 24; n++) await consume(agent, group, `job.${n}`);
  await checkAfter(0);
  await checkAfter(0);
}

/** The nodes for which this one holds copies. */
function copied({ shards }: Node): string {
  const copies = [...shards[0].mailboxes.relocation.copies.all()];
  return [...new Set(copies.map(({ record }) => record.copyOf))].sort().join('');
}

describe('the majority for a takeover without a vote (long)', () => {
  eachWithCluster();
  beforeEach(withoutVotes);

  for (const [lone, one, other] of ['abc', 'bca', 'cab']) {
    it(`is with the others when ${lone} is cut off, however long`, async () => {
      await begin('abc');
      await part(lone, one + other);
      for (const time of [SETTLED, HOUR, HOUR]) await checkAfter(time);
      assert.equal(copied(cluster.named(lone)), [one, other].sort().join(''));
      assert.deepEqual([copied(cluster.named(one)), copied(cluster.named(other))], [other, one]);
    });

    it(`keeps its mailboxes when ${lone} returns link by link`, async () => {
      const nodes = await begin('abc');
      await part(lone, one + other);
      await checkAfter(SETTLED);
      await link(lone, one);
      for (let i = 0; i < 4; i++) await checkAfter(600);
      // The mesh hears of the other node through the first.
      cluster.named(lone).gateway.onNode(other, 'alive');
      await checkAfter(MINUTE);
      await link(lone, other);
      await checkAfter(SETTLED);
      const homes = nodes.flatMap(({ shards: [{ table }] }) =>
        Array.from({ length: 24 }, (_, n) => table.named(`group:first:job.${n}`)!.notice.node),
      );
      assert.ok(!homes.includes(lone));
    });
  }

  it('is with neither half of four nodes', async () => {
    const nodes = await begin('abcd');
    const before = nodes.map(copied);
    await part('ab', 'cd');
    for (const [i, node] of nodes.entries())
      for (const home of before[i]) assert.ok(copied(node).includes(home));
  });

  it('is not with two nodes of five that restart behind a partition', async () => {
    await begin('abcde');
    await part('ab', 'cde');
    for (const name of 'ab') end(name);
    const [a] = [
      await cluster.add('a', 1, copiedSettingsOf('a')),
      await cluster.add('b', 1, copiedSettingsOf('b')),
    ];
    await link('a', 'b');
    const before = copied(a);
    assert.match(before, /[cde]/);
    for (const time of [MINUTE, HOUR]) await checkAfter(time);
    assert.equal(copied(a), before);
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
      const c = await cluster.add('c', 1, copiedSettingsOf('c'));
      for (const time of [0, MINUTE, HOUR]) await checkAfter(time);
      assert.equal(copied(c), 'ab');
    });

  it('gains nothing from nodes without a data directory', async () => {
    const [a] = await begin('ab');
    for (const name of 'xy') await add(name, {});
    await kill('b');
    await checkAfter(SETTLED);
    assert.equal(copied(a), 'b');
  });

  it('loses nothing with nodes without a data directory', async () => {
    const [a] = await begin('abc');
    for (const name of 'xyz') await add(name, {});
    for (const name of 'xyzb') await kill(name);
    assert.equal(copied(a), 'c');
  });

  it('does not count nodes that have left, down to the last node', async () => {
    const [a] = await begin('abcd');
    for (const name of 'dcb') await kill(name, 'left');
    assert.equal(copied(a), '');
  });

  it('counts a node again that has left and returns', async () => {
    const [a] = await begin('abc');
    await kill('c', 'left');
    await add('c');
    await checkAfter(SETTLED);
    await kill('b');
    assert.doesNotMatch(copied(a), /b/);
  });

  it('does not count a retired node, even if it is killed', async () => {
    const [a, , , d] = await begin('abcd');
    await runUntil(() => d.shards[0].retire() === 0);
    for (const time of [0, 0]) await checkAfter(time);
    await kill('d');
    await kill('b');
    assert.equal(copied(a), 'c');
  });

  it('holds while lost nodes are replaced under new names, again and again', async () => {
    const [a] = await begin('abc');
    for (const [lost, next] of ['cd', 'de', 'ef', 'fg']) {
      assert.match(copied(a), new RegExp(lost));
      await kill(lost);
      assert.doesNotMatch(copied(a), new RegExp(lost));
      await add(next);
      await addMailboxes(next);
    }
  });

  for (const [time, isForgotten] of [
    [MINUTE, false],
    [HOUR, true],
  ] as const)
    it(`${isForgotten ? 'forgets a lost node after an hour' : 'counts a lost node that nothing replaces'}`, async () => {
      const [a] = await begin('abcd');
      await kill('d');
      await checkAfter(time);
      await kill('b');
      assert.equal(copied(a).includes('b'), !isForgotten);
    });

  it('lets copies take over as soon as it is back', async () => {
    const [a] = await begin('abc');
    await part('a', 'c');
    await kill('b');
    assert.match(copied(a), /b/);
    await link('a', 'c');
    await checkAfter(SETTLED);
    assert.doesNotMatch(copied(a), /b/);
  });

  for (const isReplaced of [false, true])
    it(`promotes no outdated copy of a node that died during the partition${isReplaced ? ' and was replaced' : ''}`, async () => {
      const [, b, c] = await begin('abc');
      const promoted: string[] = [];
      c.shards[0].mailboxes.relocation.copies.onTakeover = (node) => promoted.push(node);
      await part('c', 'ab');
      for (let i = 0; i < 3; i++) await checkAfter(600);
      end('a');
      b.gateway.onNode('a', 'dead');
      if (isReplaced) {
        for (const name of 'de') {
          await cluster.add(name, 1, copiedSettingsOf(name));
          await link('b', name);
        }
        await checkAfter(SETTLED);
        assert.doesNotMatch(copied(b), /a/);
      }
      await link('b', 'c');
      for (const time of [600, SETTLED]) await checkAfter(time);
      assert.deepEqual([promoted, /a/.test(copied(b) + copied(c))], [[], false]);
    });

  it('is told to a shard that restarts', async () => {
    const [a] = await begin('abc');
    a.killShard(0);
    await a.restartShard(0);
    await cluster.run();
    await kill('b');
    assert.doesNotMatch(copied(a), /b/);
  });

  describe('of two nodes', () => {
    /** Kills b, which has a mailbox with one message. */
    async function survivor() {
      const a = await add('a');
      await add('b');
      const agent = open(a, 0, 'agent');
      const { name, topic } = await groupOn('b', agent, { prefetch: 0 });
      await assured(agent, topic, 'kept');
      await checkAfter(0);
      await kill('b');
      await checkAfter(SETTLED);
      const kept = () => a.shards[0].table.named(name)?.home?.mailbox.messages;
      return { a, kept };
    }

    it('is not with the survivor of a crash, which says so once', async () => {
      const { a, kept } = await survivor();
      await checkAfter(MINUTE);
      assert.equal(kept(), undefined);
      assert.equal(a.warnings.filter((line) => /hears no majority/.test(`${line}`)).length, 1);
    });

    it('returns with a third node, even after hours', async () => {
      const { kept } = await survivor();
      await checkAfter(2 * HOUR);
      await add('c');
      assert.equal(kept(), 1);
    });

    it('returns with the lost node, which keeps its mailboxes', async () => {
      const { a, kept } = await survivor();
      await add('b');
      for (const time of [600, SETTLED, MINUTE]) await checkAfter(time);
      assert.deepEqual([kept(), copied(a)], [undefined, 'b']);
    });

    it('returns with the lost node on an empty disk, and the copies take over', async () => {
      const { kept } = await survivor();
      rmSync(settingsOf('b').dataDir, { recursive: true });
      await add('b');
      await checkAfter(SETTLED);
      assert.equal(kept(), 1);
    });
  });
});
