import assert from 'node:assert/strict';
import type { ClusterNode } from '../../../../lib/mesh.js';
import { problemsOfCluster } from '../../../../lib/telemetry/cluster-problems.js';

const problems = (...rows: Partial<ClusterNode>[]) => problemsOfCluster(rows as ClusterNode[]);

describe('the problems of a cluster', () => {
  it('include the nodes without a zone, once another node has one', () => {
    const [a, b] = ['a', 'b'].map((node) => ({ node, replicas: 2 }));
    assert.deepEqual(problems(a, b), []);
    const [{ event, nodes }] = problems({ ...a, zone: 'east' }, b, { node: 'c', state: 'dead' });
    assert.deepEqual([event, nodes], ['zone-missing', ['b']]);
  });

  it('name a link once, whether one end reports it or both', () => {
    const found = problems(
      { node: 'c', unreachable: ['a', 'b'] },
      { node: 'a', unreachable: ['c'] },
      { node: 'b' },
    );
    assert.deepEqual(
      found.map(({ nodes }) => nodes.join()),
      ['a,c', 'b,c'],
    );
  });

  it('say that mailboxes wait for the former disk of a node that is alive', () => {
    const [{ message }] = problems({ node: 'a', state: 'alive', waiting: 1 });
    assert.match(message, /^1 mailbox waits for the former data directory of a\..*declare-lost a/);
  });
});
