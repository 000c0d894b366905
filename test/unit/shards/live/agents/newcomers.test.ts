import assert from 'node:assert/strict';
import { LANE_NORMAL } from '../../../../../lib/wire/frame.js';
import { Cluster } from '../../cluster.js';

describe('an agent whose message overtakes its record', () => {
  it('can be reached from the node that got the message', async () => {
    const cluster = new Cluster();
    for (const name of ['a', 'b']) await cluster.add(name);
    const [a, b] = cluster.nodes;
    cluster.link('a', 'b');
    const planner = a.agent('planner', 0, ['ready']);
    await cluster.run();
    cluster.onRecord = () => {};
    const worker = b.agent('worker', 1);
    b.publish(1, worker.session, 'ready', LANE_NORMAL, ['here']);
    await cluster.run();
    a.publish(0, planner.session, '_agent.worker', LANE_NORMAL, ['task']);
    await cluster.run();
    assert.deepEqual(worker.sink.heard, ['task']);
  });
});
