/** Where the home, the copy and the witness of a mailbox go. A node's zone is the first letter of its name. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { membersOf, nodeOf } from '../../../../../shards/live/control/placement.js';
import { farthest, type Site } from '../../../../../shards/live/control/sites.js';
import { unavailable } from '../../../../../shards/stored/mailboxes/errors.js';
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
  open,
  total,
} from './mailbox-cluster.js';

const GROUPS = Array.from({ length: 8 }, (_, n) => `group:g:job.${n}`);

const placementOf = (name: string) => cluster.nodes[0].shards[0].table.named(name)!.notice.placement!;
const nodesOf = (name: string) => membersOf(placementOf(name)).map(nodeOf);
const relocationOn = (node: string) => cluster.named(node).shards[0].mailboxes.relocation;
const addInZone = (name: string) => add(name, { ...copiedSettingsOf(name), zone: name[0] });

async function pass(checks: number, ms = 500): Promise<void> {
  for (let i = 0; i < checks; i++) await checkAfter(ms);
}

async function begin(names: string, start: (name: string) => Promise<unknown> = addInZone): Promise<void> {
  for (const name of names.split(' ')) await start(name);
  const agent = open(cluster.nodes[0], 0, 'agent');
  for (const n of GROUPS.keys()) {
    agent.node.shards[0].consuming.leave(agent.session, await consume(agent, 'g', `job.${n}`));
    await assured(agent, `job.${n}`, 'first');
  }
  await pass(4);
}

/** The first `count` members of each mailbox are in different zones, and no message is lost. */
function assertApart(count: number): void {
  for (const nodes of GROUPS.map(nodesOf))
    assert.equal(new Set(nodes.slice(0, count).map(([zone]) => zone)).size, count, nodes.join());
  assert.equal(total(), GROUPS.length);
}

describe('the farthest nodes', () => {
  /** `a1` is machine 1 in zone a. A dash is unknown. */
  const site = (name: string): Site => {
    const [zone, machine] = [...name].map((letter) => (letter === '-' ? undefined : letter));
    return { zone, machine };
  };
  for (const [title, taken, candidates, best] of [
    ['are in another zone', 'a1', 'a2 b3 c4', 'b3 c4'],
    ['are on another machine within one zone', 'a1', 'a1 a2', 'a2'],
    ['are on a third machine without zones', '-1 -2', '-1 -2 -3', '-3'],
    ['are in a third zone rather than on another machine', 'a1 b1', 'a2 c1', 'c1'],
    ['are known to be elsewhere', 'a1', '-- -2 b3', 'b3'],
    ['are all nodes if none is elsewhere', '-1', '-1 --', '-1 --'],
  ])
    it(title, () => {
      assert.equal(farthest(candidates.split(' '), taken.split(' ').map(site), site).join(' '), best);
    });
});

describe('the members of a mailbox', () => {
  eachWithCluster();

  it('are in three zones, also after a move within a zone or across zones', async () => {
    await begin('a1 a2 b1 b2 c1');
    assertApart(3);
    for (const to of ['a1', 'a2']) {
      for (const name of GROUPS) {
        const [from] = nodesOf(name);
        const { home } = cluster.named(from).shards[0].table.named(name)!;
        if (from !== to) relocationOn(from).transfers!.request(home!, to);
      }
      await pass(8);
      for (const name of GROUPS) assert.equal(nodesOf(name)[0], to);
      assertApart(3);
    }
  });

  it('outlive a zone, and use it again when it returns (long)', async () => {
    await begin('a1 a2 b1 b2 c1 c2');
    end('c1');
    await kill('c2');
    cluster.tellState('c1', 'dead');
    await pass(8);
    assert.doesNotMatch(GROUPS.flatMap(nodesOf).join(), /c/);
    assertApart(2);
    await addInZone('c1');
    await pass(8);
    assertApart(3);
  });

  it('spread over a new zone once the cluster is calm, and then stay', async () => {
    await begin('a1 a2 a3');
    await addInZone('b1');
    await pass(4);
    for (const name of GROUPS) assert.equal(nodesOf(name)[2], 'b1');
    await pass(4, 10_000);
    assertApart(2);
    const before = GROUPS.map(placementOf);
    await pass(4, 30_000);
    assert.deepEqual(GROUPS.map(placementOf), before);
  });

  it('spread when their nodes restart with zones (long)', async () => {
    await begin('a1 a2 b1 b2 c1', add);
    for (const { name } of [...cluster.nodes]) {
      await kill(name, 'left');
      await pass(4);
      await addInZone(name);
      await pass(12);
    }
    await pass(4, 10_000);
    assertApart(3);
  });

  it('keep a near copy while the other zone refuses copies, and ask it ever more rarely (long)', async () => {
    await begin('a1 a2 a3');
    await addInZone('b1');
    const refusing = mock.method(relocationOn('b1').copies, 'serve', () => {
      throw unavailable('The disk is full.');
    });
    const replications = ['a1', 'a2', 'a3'].map((node) => relocationOn(node).replication!);
    const tries = replications.map((one) => mock.method(one, 'replace').mock);
    await pass(200, 900);
    assert.equal(tries.flatMap(({ calls }) => calls).length, 2 * GROUPS.length);
    for (const { lacking } of replications) assert.equal(lacking, 0);
    refusing.mock.restore();
    await pass(5, 30_000);
    assertApart(2);
  });

  it('get their next copy on the witness, if no node is farther away', async () => {
    await begin('a b c d e', add);
    const before = GROUPS.map(nodesOf);
    const [lost] = before[0];
    await kill(lost);
    await pass(8);
    for (const [n, [home, copy, witness]] of before.entries())
      if (home === lost || copy === lost) assert.equal(nodesOf(GROUPS[n])[1], witness);
  });

  it("get their next copy in the other zone, if the witness is in the home's", async () => {
    await begin('a1 a2 b1');
    await addInZone('b2');
    await kill('b1');
    await pass(8);
    assertApart(2);
  });

  it('keep their witness when the copy goes to a fourth node', async () => {
    await begin('a b c d', add);
    const members = nodesOf(GROUPS[0]);
    const fourth = [...'abcd'].find((node) => !members.includes(node))!;
    const { home } = cluster.named(members[0]).shards[0].table.named(GROUPS[0])!;
    relocationOn(members[0]).replication!.replace(home!.replica!, fourth);
    await pass(4);
    assert.deepEqual(nodesOf(GROUPS[0]), members.with(1, fourth));
  });
});
