import assert from 'node:assert/strict';
import type { Copy } from '../../../../shards/mailboxes/copy.js';
import { PartialCopies } from '../../../../shards/replication/partial-copies.js';
import type { Relocation } from '../../../../shards/replication/relocation.js';

describe('a copy that lacks archived tasks', () => {
  const copy = {
    record: { name: 'capability:a', copyOf: 'a', disk: '11111111', archived: { source: 's', last: 1 } },
  } as Copy;
  const beside = (present: string[], sick: string[] = []) =>
    new PartialCopies({
      archive: { hasReached: () => false, warn: () => {} },
      placements: { reach: { present, sick, lost: [] } },
    } as unknown as Relocation);

  it('waits five minutes for its home, and anew after each return', () => {
    const copies = beside([]);
    const waitsAt = (seconds: number) => copies.mustWait(copy, 1000 * seconds);
    assert.deepEqual([0, 299, 300].map(waitsAt), [true, true, false]);
    copies.watch(copy);
    assert.equal(waitsAt(400), true);
  });

  it('waits for a sick home, which may still send the tasks', () => {
    assert.equal(beside(['a/11111111'], ['a/11111111']).mustWait(copy, 0), true);
  });

  it('does not wait for a home whose node is back with another disk', () => {
    assert.equal(beside(['a/22222222']).mustWait(copy, 0), false);
  });
});
