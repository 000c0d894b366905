import assert from 'node:assert/strict';
import type { ClusterNode } from '../../../../../lib/mesh.js';
import { findingsBelowTable } from '../../../../../lib/telemetry/verdict.js';
import type { Node } from '../../cluster.js';
import {
  assured,
  checkAfter,
  cluster,
  consume,
  copiedSettingsOf,
  eachWithCluster,
  groupOn,
  open,
  settingsOf,
  total,
} from './mailbox-cluster.js';

describe('nodes whose replicas differ', () => {
  eachWithCluster();

  /** Links the nodes a, b and so on. 0 stands for a node without a data directory, and 3 for one that is told 1. */
  async function begin(...replicas: number[]): Promise<Node[]> {
    for (const [i, count] of replicas.entries()) {
      const name = 'abcd'[i];
      await cluster.add(
        name,
        1,
        [{}, settingsOf(name), copiedSettingsOf(name), { ...settingsOf(name), replicas: 1 }][count],
      );
      for (const other of 'abcd'.slice(0, i)) cluster.link(name, other);
    }
    await cluster.run();
    return cluster.nodes;
  }

  for (const [replicas, atStart, later] of [
    [[1], false, false],
    [[1, 1], false, false],
    [[1, 2, 0], true, true],
    [[1, 2, 3], true, false],
    [[1, 1, 0], false, false],
    [[1, 1, 1], true, true],
    [[1, 2, 1], true, true],
    [[1, 1, 1, 3], false, false],
    [[3, 2, 2], false, false],
    [[0, 2], false, false],
    [[2, 2], false, false],
  ] as const)
    it(`the first of ${replicas} adopts 2 at its start: ${atStart}, and later: ${later}`, async () => {
      const [{ gateway }] = await begin(...replicas);
      assert.deepEqual(
        [gateway.shouldAdoptReplicas(true), gateway.shouldAdoptReplicas(false)],
        [atStart, later],
      );
    });

  it("a node without a data directory tells its clients the cluster's replicas", async () => {
    const [a] = await begin(0, 2);
    assert.equal(a.shards[0].cluster.replicas, 2);
  });

  it('a node with mailboxes and one peer adopts only at its start', async () => {
    const [a] = await begin(1, 2);
    await groupOn('a', open(a, 0, 'consumer'));
    await checkAfter(250);
    assert.deepEqual(
      [a.gateway.shouldAdoptReplicas(true), a.gateway.shouldAdoptReplicas(false)],
      [true, false],
    );
  });

  it('a node with 1 gets no new mailbox while two others have 2', async () => {
    const [a, b] = await begin(1, 2, 2);
    const agents = [open(a, 0, 'near'), open(b, 0, 'far')];
    for (let n = 0; n < 16; n++) await consume(agents[n % 2], 'g', `work.${n}`);
    const homes = new Set([...a.gateway.mailboxes.table.all()].map(({ node }) => node));
    assert.deepEqual([...homes].sort(), ['b', 'c']);
  });

  it('the only node with 2 keeps its copies on the others', async () => {
    const [a] = await begin(2, 1, 1);
    const agent = open(a, 0, 'consumer');
    await assured(agent, (await groupOn('a', agent)).topic, 'job');
    await checkAfter(250);
    await checkAfter(250);
    assert.deepEqual([total(), a.gateway.mailboxes.statusOf('a')!.uncopied], [1, 0]);
  });

  it('are logged once on each node, listed as a problem, and not rebalanced', async () => {
    const [a, b] = await begin(1, 2, 0);
    for (let i = 0; i < 20; i++) await checkAfter(250);
    for (const { warnings } of [a, b])
      assert.equal(warnings.filter((line) => /replicas is 1 on a, and/.test(`${line}`)).length, 1);
    const rows: ClusterNode[] = a
      .nodes()
      .map((row) => ({ ...row, ...a.gateway.mailboxes.statusOf(row.node) }));
    assert.deepEqual(
      findingsBelowTable(rows).map(({ event, nodes }) => [event, nodes]),
      [['replicas-differ', ['a']]],
    );
    await assert.rejects(a.shards[0].mailboxAdmin.rebalance(rows, true), {
      code: 'CANNOT_REBALANCE',
      message: /replicas/,
    });
  });
});
