import assert from 'node:assert/strict';
import { gainsFromOwnCore, MeshCore } from '../../../../../shards/primary/processes/mesh-core.js';

describe('the core of shard 0', () => {
  it('goes to the mesh engine if that relieves the busiest process', () => {
    for (const [mesh, agents, shards, gains] of [
      [0.4, 0.6, 2, true],
      [0.3, 0.7, 2, false],
      [0.3, 3, 4, true],
      [0.2, 3.6, 4, false],
      [0.1, 0.1, 2, false],
      [0.9, 0.1, 1, false],
    ] as const)
      assert.equal(gainsFromOwnCore(mesh, agents, shards), gains, `${[mesh, agents, shards]}`);
  });

  it('returns to the agents only after the load of the mesh has stayed far lower', () => {
    const core = new MeshCore();
    const checks = (count: number, mesh: number) =>
      Array.from({ length: count }, () => core.isNeedless(mesh, 0.6, 2)).includes(true);
    core.decide(0.4, 0.6, 2);
    assert.deepEqual(
      [core.isOwn, checks(20, 0.2), checks(9, 0), checks(1, 0.4), checks(9, 0)],
      [true, false, false, false, false],
    );
    assert.ok(checks(1, 0));
    core.decide(0, 0.6, 2);
    assert.deepEqual([core.isOwn, checks(20, 0)], [false, false]);
  });
});
