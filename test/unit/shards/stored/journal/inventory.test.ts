import assert from 'node:assert/strict';
import { existsSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { journalDir, segmentPath, segmentsIn } from '../../../../../shards/stored/journal/directory.js';
import {
  doubtfulSlots,
  Inventory,
  missingFiles,
  removeInventory,
  writeInventory,
} from '../../../../../shards/stored/journal/inventory.js';
import { DataDirLock, markUnlocked } from '../../../../../shards/stored/journal/lock.js';
import { Segments } from '../../../../../shards/stored/journal/segments.js';
import { Restorer } from '../../../../../shards/stored/mailboxes/restorer.js';
import { reshard } from '../../../../../shards/stored/resharding/resharding.js';
import { rewriteJournals } from '../../../../../shards/stored/resharding/rewrite.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { until } from '../../../../support/until.js';

describe('the inventory of journal files', () => {
  let dataDir: string;
  let dir: string;

  beforeEach(async () => {
    dataDir = tempDir('inventory');
    dir = journalDir(dataDir, 1);
    await writeInventory(dataDir, 2);
    for (const number of [3, 4, 5]) writeFileSync(segmentPath(dir, number), '');
    await writeInventory(dataDir, 2);
    markUnlocked(dataDir);
  });

  function missingAtStart(): string[] {
    new DataDirLock(dataDir).release();
    return missingFiles(dataDir);
  }

  for (const [which, number] of Object.entries({ oldest: 3, middle: 4, newest: 5 }))
    it(`names a missing ${which} file until it is written anew`, async () => {
      rmSync(segmentPath(dir, number));
      assert.deepEqual(missingAtStart(), [segmentPath('slot-1', number)]);
      await writeInventory(dataDir, 2);
      assert.deepEqual(missingAtStart(), []);
    });

  it('names the files of a missing slot, and misses no slot that had none', () => {
    for (const slot of [0, 1]) rmSync(journalDir(dataDir, slot), { recursive: true });
    assert.deepEqual(missingAtStart(), ['slot-1/0000000003.journal to 0000000005.journal']);
  });

  for (const fsync of ['always', 'never'] as const)
    it(`lists no absent file at any time of a compaction with fsync ${fsync}`, async () => {
      const segments = new Segments({ dir, fsync, inventory: new Inventory(dataDir, assert.ifError) });
      segments.read(new Restorer(), () => {});
      segments.begin(6);
      for (let i = 0; i < 3; i++) segments.drop();
      await until('the deletions', () => {
        assert.deepEqual(missingFiles(dataDir), []);
        segments.check();
        return segmentsIn(dir).length === 1;
      }).finally(() => segments.close());
      rmSync(segmentPath(dir, 6));
      assert.deepEqual(missingAtStart(), [segmentPath('slot-1', 6)]);
    });

  it('is removed when it cannot be updated', async () => {
    const errors: Error[] = [];
    const inventory = new Inventory(dataDir, (error) => errors.push(error));
    rmSync(dir, { recursive: true });
    inventory.add(dir, 6);
    await inventory.remove(dir, 3);
    assert.equal(errors.length, 1);
    assert.ok(!existsSync(join(dataDir, 'inventory')));
  });

  it('does not outlast a resharding', async () => {
    await reshard(dataDir, 1, { info: () => {}, warn: () => {} }, rewriteJournals);
    assert.deepEqual(missingAtStart(), []);
  });

  it('is void after an earlier release has had the lock', () => {
    writeFileSync(join(dataDir, 'lock'), `${'nobody'.padEnd(255)}\n`);
    rmSync(segmentPath(dir, 3));
    assert.deepEqual([missingAtStart(), missingAtStart()], [[], []]);
  });

  it('needs no lock file in a format that earlier releases refuse', () => {
    writeFileSync(join(dataDir, 'format'), '3');
    rmSync(join(dataDir, 'lock'));
    rmSync(segmentPath(dir, 3));
    assert.equal(missingAtStart().length, 1);
  });

  it('is not needed to find a gap between files or slots', () => {
    removeInventory(dataDir);
    rmSync(segmentPath(dir, 4));
    rmSync(journalDir(dataDir, 0), { recursive: true });
    assert.deepEqual(missingAtStart(), [segmentPath('slot-1', 4)]);
    assert.deepEqual(doubtfulSlots(dataDir), [journalDir(dataDir, 0)]);
  });
});
