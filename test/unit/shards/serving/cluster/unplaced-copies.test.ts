import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import type { NodeLoss } from '../../../../../lib/mesh.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import {
  add,
  assured,
  checkAfter,
  cluster,
  eachWithCluster,
  groupOn,
  kill,
  open,
  settingsOf,
  total,
  withoutVotes,
} from './mailbox-cluster.js';

describe('a copy without a placement, whose home is killed', () => {
  eachWithCluster();
  let name: string;
  const homeOnA = () => cluster.named('a').shards[0].table.named(name)?.notice.node;

  beforeEach(async () => {
    withoutVotes();
    for (const node of 'abc') await add(node);
    const agent = open(cluster.named('a'), 0, 'agent');
    const group = await groupOn('b', agent, { prefetch: 0 });
    name = group.name;
    await assured(agent, group.topic, 'kept');
    await checkAfter(0);
    await kill('b');
    for (const time of [6000, 61_000, 3_601_000]) await checkAfter(time);
    assert.deepEqual([homeOnA(), total()], ['b', 0]);
  });

  it('waits until that node is back', async () => {
    await add('b');
    for (const time of [600, 61_000]) await checkAfter(time);
    assert.deepEqual([homeOnA(), total()], ['b', 1]);
  });

  it('takes over when that node is declared lost', async () => {
    const loss = atOnce(cluster.named('a').gateway.mailboxes.membership!.declareLost(['b'], false));
    assert.deepEqual((loss as NodeLoss).resumed.names, [name]);
    for (let i = 0; i < 4; i++) await checkAfter(500);
    assert.notEqual(homeOnA(), 'b');
    assert.equal(total(), 1);
  });

  it('takes over when that node is back with an empty disk', async () => {
    rmSync(settingsOf('b').dataDir, { recursive: true });
    await add('b');
    for (let i = 0; i < 4; i++) await checkAfter(500);
    assert.equal(total(), 1);
  });
});
