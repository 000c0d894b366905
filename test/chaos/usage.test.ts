/** The sums of usage on three nodes with `replicas: 2`. */
import assert from 'node:assert/strict';
import type { UsagePage } from '../../lib/wire/usage-sums.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { until } from '../support/until.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

describe('The usage on three nodes', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  before(() => cluster.start(['--shards=1']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('counts no copy, survives a failover, and is refused while a part is missing', async () => {
    const { url } = cluster.member('a');
    const agent = (await join(url, { agentId: 'desk' })).on('error', () => {});
    const capabilities = cluster.capabilities();
    for (const capability of capabilities) {
      await agent.work(capability, async (task) => {
        await task.addUsage({ model: 'm', input: 5, ms: 7 });
        if (task.tenant === 'open') await task.ask('Go on?');
      });
      await (await agent.task({ capability }, '', { tenant: 'done' })).result();
      await agent.task({ capability }, '', { tenant: 'open' });
    }
    const count = capabilities.length;
    await until('the questions', async () => (await agent.tasks()).counts.asking === count, PATIENT);
    await cluster.untilWhole(count);
    const http = url.replace('ws', 'http');
    const hasRows = async () =>
      /^flowbus_archive_tasks\S* [1-9]/m.test(await (await fetch(`${http}/metrics`)).text());
    await until('archived tasks', hasRows, PATIENT);
    const whole = await agent.usage({ by: [], tenant: 'done' });
    assert.deepEqual([whole[0].calls, whole[0].ms], [count, 7 * count]);
    await closeAgents();

    /** The sums are whole, or there are none. */
    const status = async (): Promise<number> => {
      const response = await fetch(`${http}/v1/usage?by=tenant`);
      const { usage } = (await response.json()) as UsagePage;
      if (response.ok) assert.deepEqual([usage[0].calls, usage[1].calls], [count, count]);
      return response.status;
    };
    assert.equal(await status(), 200);
    await cluster.member('b').kill();
    await until('the failover', async () => (await status()) === 200, PATIENT);
    await cluster.member('c').kill();
    assert.equal(await status(), 503);
  });
});
