/** `replace` through a takeover. */
import assert from 'node:assert/strict';
import { closeAgents, join } from '../integration/broker/node.js';
import { ProxiedCluster } from './proxied-cluster.js';

describe('replace on three nodes', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  before(() => cluster.start(['--replicas=2', '--shards=1', '--min-shards=1']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('knows the waiting tasks and the highest order after a takeover', async () => {
    const urls = cluster.members.map(({ url }) => url);
    const agent = (await join(urls, 'editor')).on('error', () => {});
    const edit = (key: string, order: number, delay = 0) =>
      agent.task({ capability: 'index' }, '', { id: `${key}-${order}`, key, delay, replace: { order } });
    const ran: string[] = [];
    await agent.work('index', ({ id }) => void ran.push(id));
    const done = await edit('a', 5);
    await done.result();
    const waiting = await edit('b', 1, 3_600_000);
    await cluster.untilWhole(1);
    await cluster.member((await cluster.byHomes())[0]).kill();
    assert.equal((await edit('a', 4)).replacedBy, done.address);
    const newer = await edit('b', 2);
    await newer.result();
    assert.equal((await waiting.refresh()).replacedBy, newer.address);
    assert.deepEqual(ran, ['a-5', 'b-2']);
  });
});
