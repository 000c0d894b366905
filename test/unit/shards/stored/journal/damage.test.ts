import assert from 'node:assert/strict';
import { readFileSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { mock } from 'node:test';
import type { LostBytes } from '../../../../../shards/live/control/damage.js';
import { DamageLog } from '../../../../../shards/stored/journal/damage-log.js';
import { hasRecords, journalDir, segmentPath } from '../../../../../shards/stored/journal/directory.js';
import { noteMissingFiles, writeInventory } from '../../../../../shards/stored/journal/inventory.js';
import { Journal } from '../../../../../shards/stored/journal/journal.js';
import { Restorer } from '../../../../../shards/stored/mailboxes/restorer.js';
import { tempDir } from '../../../../support/temp-dir.js';

/** A block with one mailbox record of 100 bytes. */
const BLOCK = 8 + 16 + 100;
const QUIET = { error() {} };

describe('the damage of a journal', () => {
  let dataDir: string;
  let dir: string;
  let path: string;

  function open(losses: LostBytes[] = []): Journal {
    const journal = new Journal({
      dir,
      fsync: 'always',
      maxBytes: 1e6,
      onDamage: (_, lost) => losses.push(lost),
    });
    journal.open(new Restorer(), () => {});
    return journal;
  }

  function lossesAtStart(): LostBytes[] {
    const losses: LostBytes[] = [];
    open(losses).close();
    return losses;
  }

  beforeEach(async () => {
    dataDir = tempDir('damage');
    dir = journalDir(dataDir, 0);
    path = segmentPath(dir, 1);
    const journal = open();
    for (let i = 0; i < 10; i++) {
      journal.mailbox(1, 'x'.repeat(100));
      journal.flush();
    }
    await new Promise((resolve) => journal.settled(resolve));
    journal.close();
    assert.equal(statSync(path).size, 10 * BLOCK);
  });

  it('is none after a torn write, also at the start after next', () => {
    writeFileSync(path, 'half a block', { flag: 'a' });
    assert.deepEqual([lossesAtStart(), lossesAtStart()], [[], []]);
  });

  for (const [where, size] of Object.entries({
    'between two blocks': 4 * BLOCK,
    'within a block': 4 * BLOCK + 9,
  }))
    it(`counts all flushed bytes behind a cut ${where}`, () => {
      truncateSync(path, size);
      assert.deepEqual(lossesAtStart(), [{ kind: 'missing', bytes: 6 * BLOCK }]);
    });

  it('is found in the last block, which looks like a torn write', () => {
    writeFileSync(path, readFileSync(path).fill(0, 10 * BLOCK - 1));
    assert.deepEqual(lossesAtStart(), [{ kind: 'missing', bytes: BLOCK }]);
  });

  it('starts the shard of an emptied file', () => {
    truncateSync(path);
    assert.equal(hasRecords(dataDir, 0), true);
  });

  it('has the size of a missing file, and is not found again in a new file of that name', async () => {
    await writeInventory(dataDir, 1);
    rmSync(path);
    noteMissingFiles(dataDir, new DamageLog(dataDir, QUIET), 1);
    assert.equal(new DamageLog(dataDir, QUIET).report?.bytes, 10 * BLOCK);
    assert.deepEqual([lossesAtStart(), lossesAtStart()], [[], []]);
  });

  it('concerns only the shard of a missing file, unless the number of shards changes', async () => {
    await writeInventory(dataDir, 2);
    rmSync(path);
    const concerned = (shards: number): number[] => {
      const damage = new DamageLog(tempDir('findings'), QUIET);
      noteMissingFiles(dataDir, damage, shards);
      return [0, 1].filter((slot) => damage.hasFoundSince(slot, 0));
    };
    assert.deepEqual([concerned(2), concerned(3)], [[0], [0, 1]]);
  });

  it('counts once, however often the node starts', () => {
    const finding = { kind: 'unreadable', file: join('slot-0', '1.journal'), bytes: BLOCK, slot: 0 } as const;
    const first = new DamageLog(dataDir, QUIET);
    first.found(finding);
    first.lost(0, ['capability:review']);
    const second = new DamageLog(dataDir, QUIET);
    second.found(finding);
    const lost = { count: 1, names: ['capability:review'] };
    assert.deepEqual(second.report, { at: first.foundAt, bytes: BLOCK, behind: 0, lost });
    assert.equal(second.hasFoundSince(0, second.reportedAt(0)), false);
    assert.deepEqual([second.hasFoundSince(0, 0), second.hasFoundSince(1, 0)], [true, false]);
  });
});

describe('a flush that does not end', () => {
  afterEach(() => mock.restoreAll());

  it('hangs by the time that the process runs, which leaves out a pause of the machine', () => {
    let now = 0;
    mock.method(performance, 'now', () => now);
    const journal = new Journal({ dir: tempDir('hung'), fsync: 'always', maxBytes: 1e6, sync() {} });
    journal.open(new Restorer(), () => {});
    journal.check();
    journal.mailbox(1, 'x');
    journal.flush();
    journal.settled(() => {});
    const faultAfter = (ms: number) => {
      now += ms;
      journal.check();
      return journal.fault(1000);
    };
    assert.deepEqual([60_000, 250, 250].map(faultAfter), [null, null, 'hung']);
    journal.close();
  });
});
