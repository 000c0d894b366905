import assert from 'node:assert/strict';
import { until } from '../../../../support/until.js';
import { Reader } from '../../cluster.js';
import { assured, cluster, eachWithCluster, groupOn, open, settingsOf } from './mailbox-cluster.js';

describe('a draining node in a cluster', () => {
  eachWithCluster();
  beforeEach(async () => {
    for (const name of ['a', 'b']) await cluster.add(name, 4, settingsOf(name));
    cluster.link('a', 'b');
    await cluster.run();
  });

  it('does not wait for the other node to stop publishing', async () => {
    const [a, b] = [cluster.named('a'), cluster.named('b')];
    const { session } = a.agentWith(new Reader(), 'reader', 0, ['feed']);
    const publisher = open(b, 0, 'publisher');
    await cluster.run();
    for (const shard of a.shards) shard.drain();
    b.publish(0, publisher.session, 'feed', 2, ['x']);
    await cluster.run();
    assert.deepEqual([session.window.delivered, a.shards[0].quiet(1000)], [1, true]);
  });

  it('lets no lease end, because it reads no acks', async () => {
    const workers = ['a', 'b'].map((name) => open(cluster.named(name), 0, `worker-${name}`));
    const groups = [
      await groupOn('a', workers[0], { lease: 100 }),
      await groupOn('b', workers[1], { lease: 100 }),
    ];
    for (const shard of cluster.named('a').shards) shard.drain();
    for (const { topic } of groups) await assured(workers[1], topic, topic);
    await until('the retry on the running node', () =>
      cluster.run().then(() => workers[1].sink.got.length > 2),
    );
    assert.equal(workers[0].sink.got.length, 1);
  });
});
