import assert from 'node:assert/strict';
import { mock } from 'node:test';
import {
  answered,
  assured,
  cluster,
  copiesOf,
  eachWithCluster,
  replicated,
  total,
} from './mailbox-cluster.js';

const ALL = { state: null, after: 0, limit: 10 };

describe('the jobs of a mailbox with a copy', () => {
  eachWithCluster();
  afterEach(() => mock.restoreAll());

  async function withJobs() {
    const { nodes, consumer, publisher, name, topic } = await replicated();
    await assured(publisher, topic, '1', '2', '3');
    const offsets = consumer.sink.got.map(({ offset }) => offset);
    return { nodes, name, offsets, admin: nodes[0].shards[0].mailboxAdmin };
  }

  it('are removed from the copy too', async () => {
    const { nodes, name, offsets, admin } = await withJobs();
    await answered(admin.removeJob(name, offsets[1]));
    await cluster.run();
    const [copy] = nodes.flatMap((node) => copiesOf(node, name));
    const { jobs } = await answered(admin.jobs(name, ALL));
    for (const left of [[...copy.byOffset.keys()], jobs.map(({ offset }) => offset)])
      assert.deepEqual(left, [offsets[0], offsets[2]]);
  });

  it('are unavailable while their node is out of reach', async () => {
    const { name, offsets, admin } = await withJobs();
    cluster.cut('a', 'b');
    const silent = { code: 'MAILBOX_UNAVAILABLE', message: /does not answer/ };
    await assert.rejects(answered(admin.jobs(name, ALL)), silent);
    await assert.rejects(answered(admin.removeJob(name, offsets[0])), silent);
    assert.equal(total(), 3);
  });
});
