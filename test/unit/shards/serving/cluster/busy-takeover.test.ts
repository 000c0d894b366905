/** While a mailbox is away, its publishers repeat their messages. That load must not prolong the takeover. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { TimeSlice } from '../../../../../lib/queues/time-slice.js';
import { atOnce, type Strides } from '../../../../../shards/base/queues/chores.js';
import { membersOf, nodeOf } from '../../../../../shards/live/control/placement.js';
import { Role } from '../../../../../shards/stored/mailboxes/role.js';
import { skipTime } from '../../../../support/skip-time.js';
import { add, assured, checkAfter, cluster, consume, eachWithCluster, end, open } from './mailbox-cluster.js';

const GROUP = 'group:g:job';

const idsOf = (count: number): string[] => Array.from({ length: count }, (_, n) => `m${n}`);

/** Creates a group with waiting messages, and returns the nodes of its home, copy and witness. */
async function begin(messages: number): Promise<string[]> {
  for (const name of 'abc') await add(name);
  const agent = open(cluster.named('a'), 0, 'founder');
  const [shard] = agent.node.shards;
  shard.consuming.leave(agent.session, await consume(agent, 'g', 'job'));
  await checkAfter(1000);
  await assured(agent, 'job', ...idsOf(messages));
  assert.equal(agent.sink.stored.length, messages);
  return membersOf(shard.table.named(GROUP)!.notice.placement!).map(nodeOf);
}

function stop(node: string): void {
  end(node);
  cluster.tellState(node, 'left');
}

/** Returns the number of turns that the cluster has needed. */
async function stepUntil(holds: () => boolean): Promise<number> {
  let cycles = 0;
  for (; !holds(); cycles++) await cluster.step();
  return cycles;
}

describe('a mailbox that replaces a stopped node', () => {
  eachWithCluster();

  it('fills its new copy in few turns, even if each cycle leaves time for only one step', async () => {
    const [home, copy, witness] = await begin(500);
    const { replica } = cluster.named(home).shards[0].table.named(GROUP)!.home!;
    mock.getter(TimeSlice.prototype, 'isSpent', () => true);
    stop(copy);
    const cycles = await stepUntil(() => replica!.isWhole && replica!.place!.notice.node === witness);
    assert.ok(cycles < 200, `${cycles} turns`);
  });

  it('walks its waiting messages once to refuse them, however many checks pass meanwhile', async () => {
    const [home, copy, witness] = await begin(1);
    const publisher = open(cluster.named(home), 0, 'publisher');
    const [shard] = publisher.node.shards;
    cluster.way(witness, home).stuck = true;
    stop(copy);
    await assured(publisher, 'job', ...idsOf(300));
    mock.getter(TimeSlice.prototype, 'isSpent', () => true);
    mock.method(shard.exchange.chores, 'background', (_name: string, steps: Strides) => atOnce(steps));
    skipTime(4000);
    for (let check = 0; check < 20; check++) shard.check(0);
    const cycles = await stepUntil(() => shard.exchange.chores.isIdle);
    assert.equal(publisher.sink.refused.length, 300);
    assert.ok(cycles < 600, `${cycles} turns`);
  });

  it('refuses no message once it has won the vote, however long that has taken', async () => {
    const [home, copy] = await begin(1);
    const publisher = open(cluster.named(copy), 0, 'publisher');
    const [{ table, mailboxes }] = publisher.node.shards;
    stop(home);
    await stepUntil(() => mailboxes.relocation.succession.candidates.get(GROUP)[0]?.replica != null);
    skipTime(4000);
    await stepUntil(() => table.named(GROUP)?.home?.role === Role.serving);
    await assured(publisher, 'job', 'next');
    assert.deepEqual([publisher.sink.refused, publisher.sink.stored], [[], ['next=1']]);
  });
});
