import assert from 'node:assert/strict';
import type { ClusterNode } from '../../../../lib/mesh.js';
import { checkCopies, Lack } from '../../../../ops/deploy/safe-stop.js';

describe('The rule for a safe stop', () => {
  it('waits for missing copies, unless all other nodes have replicas 1', () => {
    const checkBeside = (...others: (number | undefined)[]): void => {
      const view = [2, ...others].map(
        (replicas) => ({ state: 'alive', replicas, uncopied: 3 }) as ClusterNode,
      );
      checkCopies('a', view[0], view);
    };
    checkBeside(1, 1);
    for (const others of [[1, 2], [undefined], []]) assert.throws(() => checkBeside(...others), Lack);
  });
});
