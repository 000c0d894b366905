import assert from 'node:assert/strict';
import { setImmediate as nextCycle } from 'node:timers/promises';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { KeyFilter } from '../../../../../shards/stored/archive/key-filter.js';
import { encodeRows } from '../../../../../shards/stored/archive/rows.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { Disk, recordOf, rowOf } from './disk.js';

const recordsOf = (prefix: string, length: number) =>
  Array.from({ length }, (_, i) => recordOf(`${prefix}${i}`));
const NEW = recordsOf('new', 1000);

/** How many of 1,000 new addresses need a look-up. */
async function lookUpsOf(filter: KeyFilter): Promise<number> {
  await nextCycle();
  return NEW.filter(({ address }) => filter.mayHave(address)).length;
}

describe('the filter of archived keys', () => {
  let dataDir: string;
  let disk: Disk;
  let filter: KeyFilter;
  const old = recordsOf('old', 500);

  beforeEach(async () => {
    dataDir = tempDir('archive');
    disk = new Disk(2 ** 30, dataDir);
    await disk.add(...old.map((record) => rowOf(record)));
    filter = new KeyFilter(disk.archive, 'capability:a', true);
    assert.equal(await lookUpsOf(filter), NEW.length);
  });

  it('spares a busy mailbox nearly all look-ups, and misses no archived task', async () => {
    assert.ok((await lookUpsOf(filter)) < 20);
    assert.ok(old.every(({ address }) => filter.mayHave(address)));
  });

  it('misses no row that another shard has added, also while it reads more of them than one turn takes', async () => {
    await lookUpsOf(filter);
    const added = recordsOf('added', 2500);
    await new Disk(2 ** 30, dataDir).add(...added.map((record) => rowOf(record)));
    for (let cycle = 0; cycle < 4; cycle++) {
      await nextCycle();
      assert.ok(added.every(({ address }) => filter.mayHave(address)));
    }
    assert.ok((await lookUpsOf(filter)) < 20);
  });

  it("misses no task that has left a single node's mailbox, also while the filter was made", async () => {
    const single = new KeyFilter(disk.archive, 'capability:a', false);
    const [early, late] = [recordsOf('early', 50), recordsOf('late', 50)];
    for (const records of [early, late]) {
      // The first calls make the filter. Its rows are read before these are added.
      for (const { address } of NEW) single.mayHave(address);
      const adding = disk.archive.run('add', atOnce(encodeRows(records.map((record) => rowOf(record)))));
      for (const { address } of records) single.left(address);
      await adding;
      assert.ok((await lookUpsOf(single)) < 20);
    }
    assert.ok([...old, ...early, ...late].every(({ address }) => single.mayHave(address)));
  });

  it('grows with the archive', async () => {
    await lookUpsOf(filter);
    const added = recordsOf('added', 20_000);
    await disk.add(...added.map((record) => rowOf(record)));
    for (let cycle = 0; cycle < 12; cycle++) await lookUpsOf(filter);
    assert.ok((await lookUpsOf(filter)) < 20);
    assert.ok(added.every(({ address }) => filter.mayHave(address)));
  });
});
