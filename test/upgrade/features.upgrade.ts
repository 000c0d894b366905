/** What only this release can do is refused while a node of the last one belongs to the cluster. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import { PATIENT } from '../chaos/proxied-cluster.js';
import { TODAY } from '../integration/any-release.js';
import type { Member } from '../integration/member.js';
import { outcomeOf } from '../integration/security/secured.js';
import { until } from '../support/until.js';
import { LAST_VERSION, lastRelease } from './last-release.js';
import { OldCluster } from './old-cluster.js';

describe(`a cluster with a node of ${LAST_VERSION}`, function () {
  this.timeout(300_000);
  const old = lastRelease();
  let cluster: OldCluster;
  let serial = 0;
  after(() => cluster?.stop());

  /** How a new agent on this node fares with each feature. */
  async function outcomesOn(node: Member): Promise<string[]> {
    const agent: Agent = await cluster.join('user', [node], TODAY);
    const to = { capability: `skill-of-${++serial}` };
    await agent.work(to.capability, () => 'done');
    const task = await agent.task(to, '');
    await task.result();
    const outcomes = [
      await outcomeOf(agent.work(`${to.capability}-sticky`, () => {}, { sticky: true })),
      await outcomeOf(task.fork({ before: 1 })),
      await outcomeOf(agent.state(to, 'plan').set('step', 1)),
      await outcomeOf(agent.usage()),
    ];
    await agent.close();
    return outcomes;
  }

  it('refuses sticky workers, forks, state and usage, also while that node is away', async () => {
    const refused = Array(4).fill('BROKER_TOO_OLD');
    cluster = new OldCluster(old);
    await cluster.start('--shards=1');
    const [a, b, c] = cluster.nodes;
    for (const node of [a, b]) {
      await cluster.upgrade(node);
      await cluster.untilWhole();
    }
    assert.deepEqual(await outcomesOn(a), refused);
    assert.deepEqual(await outcomesOn(c), refused);
    await cluster.untilWhole();

    // The node `a` starts without meeting the old one.
    await cluster.shutDown(c);
    await cluster.upgrade(a);
    await until('a ready node', async () => (await a.fetch('/readyz')).ok, PATIENT);
    assert.deepEqual(await outcomesOn(a), refused);
    assert.match(await (await a.fetch('/v1/usage')).text(), /Upgrade the node c first/);

    c.program = undefined;
    await c.start();
    await cluster.untilWhole();
    assert.deepEqual(await outcomesOn(a), Array(4).fill('ok'));
  });
});
