import assert from 'node:assert/strict';
import { Cluster, type Node } from '../../cluster.js';
import { OwnTime } from './own-time.js';

const KEPT = { history: ['kept.*'] };

/** Subscribes a new agent with a replay. Resolves with the messages that it got, and the number of gaps. */
async function replay(
  cluster: Cluster,
  node: Node,
  options: { last?: number; age?: number },
): Promise<{ past: string[]; gaps: number }> {
  const { session, sink } = node.agent(`reader-${++readers}`, readers % 2);
  const { last = null, age = null } = options;
  const begun = node.shards[readers % 2].replays.begin(
    session,
    { patterns: ['kept.x'], stream: 1, last, age, cursor: null },
    () => {},
  );
  await cluster.run();
  await begun;
  await cluster.run();
  return { past: sink.replayed.map((text) => text.split(' ')[2]), gaps: Math.abs(sink.missed) };
}

let readers = 0;

describe('a replay on a node that missed messages', () => {
  let cluster: Cluster;
  let a: Node;
  let publish: (...payloads: string[]) => Promise<void>;
  let time: OwnTime;
  afterEach(() => time.end());
  beforeEach(async () => {
    time = new OwnTime(1);
    cluster = new Cluster();
    a = await cluster.add('a', 2, KEPT);
    const writer = a.agent('writer', 0).session;
    publish = async (...payloads) => {
      a.publish(0, writer, 'kept.x', 2, payloads);
      await cluster.run();
    };
  });

  it('has a gap only if it reaches back to messages from before the node joined', async () => {
    await publish('1', '2');
    const b = await cluster.add('b', 2, KEPT);
    cluster.link('a', 'b');
    await cluster.run();
    await publish('3', '4');
    assert.deepEqual(await replay(cluster, b, { age: 600_000 }), { past: ['3', '4'], gaps: 1 });
    assert.deepEqual(await replay(cluster, b, { last: 3 }), { past: ['3', '4'], gaps: 1 });
    assert.deepEqual(await replay(cluster, b, { last: 2 }), { past: ['3', '4'], gaps: 0 });
    assert.deepEqual(await replay(cluster, a, { last: 9 }), { past: ['1', '2', '3', '4'], gaps: 0 });
  });

  it('has a gap only if messages were published while the node was unlinked', async () => {
    const b = await cluster.add('b', 2, KEPT);
    cluster.link('a', 'b');
    await cluster.run();
    await publish('1', '2');
    cluster.cut('a', 'b');
    cluster.link('a', 'b');
    await cluster.run();
    await publish('3');
    assert.deepEqual(await replay(cluster, b, { last: 9 }), { past: ['1', '2', '3'], gaps: 0 });
    cluster.cut('a', 'b');
    await publish('4');
    cluster.link('a', 'b');
    await cluster.run();
    assert.deepEqual(await replay(cluster, b, { last: 9 }), { past: ['1', '2', '3'], gaps: 1 });
    assert.deepEqual(await replay(cluster, a, { last: 9 }), { past: ['1', '2', '3', '4'], gaps: 0 });
  });

  it("has a gap for the node's own messages from before its restart", async () => {
    await cluster.add('b', 2, KEPT);
    cluster.link('a', 'b');
    await cluster.run();
    await publish('1');
    // A node does not report messages younger than a second, because they may still be in transit.
    time.pass(1500);
    cluster.drop('a');
    cluster.nodes.splice(cluster.nodes.indexOf(a), 1);
    a = await cluster.add('a', 2, KEPT);
    cluster.link('a', 'b');
    await cluster.run();
    assert.deepEqual(await replay(cluster, a, { age: 600_000 }), { past: [], gaps: 1 });
  });

  it('has no gap for topics that no node keeps', async () => {
    const writer = a.agent('other', 1).session;
    a.publish(1, writer, 'else.x', 2, ['1']);
    const b = await cluster.add('b', 2, KEPT);
    cluster.link('a', 'b');
    await cluster.run();
    assert.deepEqual(await replay(cluster, b, { age: 600_000 }), { past: [], gaps: 0 });
  });
});
