import assert from 'node:assert/strict';
import { Chores } from '../../../../../shards/base/queues/chores.js';
import type { ConsumeSpec } from '../../../../../shards/live/control/consume-spec.js';
import { Sleepers } from '../../../../../shards/live/routing/sleepers.js';
import { NewHomes } from '../../../../../shards/serving/cluster/new-homes.js';

const specs = (kind: string, prefix: string): ConsumeSpec[] =>
  Array.from(
    { length: 40 },
    (_, i) =>
      ({ kind, name: 'g', pattern: `${prefix}${i}`, ...(kind === 'copy' && { of: {} }) }) as ConsumeSpec,
  );

describe("the gateway's choice of a shard", () => {
  let sleepers: Sleepers;
  let unheard: number[];
  let homes: NewHomes;
  const used = (some: ConsumeSpec[]) => [...new Set(some.map((spec) => homes.slotFor(spec)))].sort();

  beforeEach(() => {
    sleepers = new Sleepers([1, 2], [], new Chores());
    unheard = [];
    homes = new NewHomes(3, sleepers, { countIn: () => 0, hasHeard: (slot) => !unheard.includes(slot) });
  });

  for (const kind of ['group', 'copy']) {
    it(`stays the same for one ${kind}, although shards start and the mesh worker gets its core`, () => {
      assert.deepEqual(used(specs(kind, 'early')), [0]);
      for (const slot of [1, 2]) sleepers.greeted(slot);
      assert.deepEqual(used(specs(kind, 'later')), [0, 1, 2]);
      homes.sparesFirst = true;
      assert.deepEqual(used(specs(kind, 'last')), [1, 2]);
      assert.deepEqual([used(specs(kind, 'early')), used(specs(kind, 'later'))], [[0], [0, 1, 2]]);
    });
  }

  it('stays with the shard that had listed the name, which may be creating it again', () => {
    const [spec] = specs('copy', 'a');
    sleepers.greeted(2);
    assert.equal(homes.slotFor(spec, 0), 0);
    homes.sparesFirst = true;
    assert.equal(homes.slotFor(spec), 0);
  });

  it('is shard 0 while no other has started', () => {
    homes.sparesFirst = true;
    assert.deepEqual(used(specs('group', 'a')), [0]);
  });

  it('waits for a copy until every shard has listed its own', () => {
    unheard = [2];
    assert.deepEqual(used(specs('copy', 'a')), [-1]);
  });
});
