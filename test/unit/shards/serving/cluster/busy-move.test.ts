import assert from 'node:assert/strict';
import { nodeOf } from '../../../../../shards/live/control/placement.js';
import {
  add,
  assured,
  checkAfter,
  cluster,
  consume,
  eachWithCluster,
  kill,
  open,
  total,
} from './mailbox-cluster.js';

const GROUP = 'group:g:job';

/** Begins a move. Each `round` has a periodic check, just after a publish that the copy has not confirmed. */
async function beginMove() {
  for (const name of 'abc') await add(name);
  const consumer = open(cluster.named('a'), 0, 'consumer');
  const { node, session } = consumer;
  node.shards[0].consuming.leave(session, await consume(consumer, 'g', 'job'));
  const placement = node.shards[0].table.named(GROUP)!.notice.placement!;
  const [from, to] = [placement.home, placement.copy].map(nodeOf);
  const publisher = open(cluster.named(from), 0, 'publisher');
  const [shard] = publisher.node.shards;
  const home = shard.table.named(GROUP)!.home!;
  shard.mailboxes.relocation.transfers!.request(home, to);
  const round = async (n: number): Promise<void> => {
    cluster.way(to, from).stuck = true;
    await assured(publisher, 'job', `m${n}`);
    await checkAfter(250);
    cluster.way(to, from).stuck = false;
    await cluster.run();
  };
  return { shard, home, to, publisher, round };
}

describe('a mailbox that always waits for its copy to confirm a message', () => {
  eachWithCluster();

  it('moves within two seconds, with every acked message', async () => {
    const { shard, to, publisher, round } = await beginMove();
    for (let n = 0; n < 8; n++) await round(n);
    assert.equal(shard.table.named(GROUP)!.node, to);
    assert.equal(total(), publisher.sink.stored.filter((answer) => answer.endsWith('=1')).length);
  });

  it('takes messages again if its next node dies before the handover', async () => {
    const { home, to, publisher, round } = await beginMove();
    for (let n = 0; n < 8 && home.role.takesWrites; n++) await round(n);
    assert.equal(home.role.name, 'awaitingCopy');
    await kill(to);
    for (let n = 0; n < 4; n++) await checkAfter(500);
    await assured(publisher, 'job', 'last');
    assert.equal(publisher.sink.stored.at(-1), 'last=1');
  });
});
