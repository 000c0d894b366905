import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, existsSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { archiveDir, currentArchive } from '../../../../../shards/stored/archive/files.js';
import { intactRow } from '../../../../../shards/stored/archive/intact.js';
import { gapFrom, lossesSince } from '../../../../../shards/stored/archive/ledger.js';
import {
  contradicts,
  rowOf as find,
  holdingsOf,
  mailboxNamed,
} from '../../../../../shards/stored/archive/lookups.js';
import { tombstoneOf } from '../../../../../shards/stored/archive/rows.js';
import type { ScrubPlace } from '../../../../../shards/stored/archive/scrub.js';
import { Shipping } from '../../../../../shards/stored/archive/shipping.js';
import { archiveOf } from '../../../../data-dirs/releases.js';
import { ARCHIVE_DAMAGES, damageArchive, detached } from '../../../../simulation/archive-damage.js';
import { Random } from '../../../../simulation/random.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { Disk, recordOf, rowOf } from './disk.js';

const MAILBOX = 'capability:a';
const ROUNDS = Number(process.env.DAMAGE_ROUNDS ?? 3);
const records = Array.from({ length: 60 }, (_, i) =>
  recordOf(`t${i}`, { endedAt: 1_700_000_000_000 + i, labels: { user: `u${i}` } }),
);
const rows = records.map((record) => rowOf(record, { bytes: 300 }));

/** Does what the first shard does after a start. Each damage that it meets fails one call. */
async function repair({ archive }: Disk): Promise<void> {
  const work = async (): Promise<void> => {
    while (await archive.run('salvage'));
    for (let place: ScrubPlace | null = [0, 0]; place !== null;) place = await archive.run('scrub', place);
  };
  await work().catch(work);
  archive.findGaps();
}

function intactIn({ archive }: Disk): number {
  return records.filter((record, i) => {
    const row = archive.read((db) => intactRow(db, find(db, MAILBOX, record)?.seq ?? 0));
    return row !== null && Buffer.compare(row.messages.subarray(40), rows[i].messages[0].subarray(40)) === 0;
  }).length;
}

const gapOf = ({ archive }: Disk): number => archive.read(gapFrom, MAILBOX)?.tasks ?? 0;

function catchUp(from: Disk, to: Disk, before: () => void = () => {}): Promise<void> {
  const receiver = new Shipping(to.archive, to.retention, () => assert.fail());
  const sender = new Shipping(from.archive, from.retention, (_, query) => {
    if (query.op === 'archive-offer' && query.upTo !== undefined) before();
    return receiver.answer(query);
  });
  return sender.catchUp('other', from.archive.read(mailboxNamed, MAILBOX)!, () => true);
}

describe('the archive of an earlier release', () => {
  for (const release of ['0.2.0', '0.3.0', '0.4.0', '0.5.0'] as const)
    it(`is not taken for damaged: ${release}`, async () => {
      const dir = tempDir('release');
      execFileSync('tar', ['-xzf', archiveOf(release, 1), '-C', dir]);
      const disk = new Disk(2 ** 30, join(dir, 'a'));
      await repair(disk);
      assert.deepEqual([disk.warnings, disk.ids.length > 0], [[], true]);
    });
});

describe('the scrub of an archive', () => {
  it('ends although new rows come faster than it reads', async () => {
    const disk = new Disk();
    let place: ScrubPlace | null = [0, 0];
    for (let step = 0; place !== null; step++) {
      assert.ok(step < 3, 'it follows the new rows');
      await disk.add(...Array.from({ length: 300 }, (_, i) => rowOf(recordOf(`t${step}-${i}`))));
      place = await disk.archive.run('scrub', place);
    }
  });
});

describe('a damaged archive', () => {
  let whole: Disk;

  beforeEach(async () => {
    whole = new Disk();
    await whole.add(...rows);
    await whole.archive.run('writeLedger');
  });

  function copyOfWhole(): string {
    const dataDir = tempDir('archive');
    cpSync(whole.archive.dataDir!, dataDir, { recursive: true });
    return dataDir;
  }

  for (const kind of ARCHIVE_DAMAGES)
    it(`counts exactly what it lacks, and gets that back: ${kind}`, async function () {
      this.timeout(10_000 * ROUNDS);
      for (let seed = 1; seed <= ROUNDS; seed++) {
        const dataDir = copyOfWhole();
        const what = `seed ${seed}: ${damageArchive(dataDir, new Random(seed), kind)}`;
        const disk = new Disk(2 ** 30, dataDir);
        await repair(disk).catch(() => assert.fail(`${what} ${disk.warnings}`));
        assert.equal(intactIn(disk) + gapOf(disk), records.length, `${what} ${disk.warnings}`);
        await catchUp(whole, disk);
        assert.deepEqual([intactIn(disk), gapOf(disk)], [records.length, 0], what);
      }
    });

  it('loses one task to a bit in its payload, sends it to nobody, and keeps the old file until it is back', async () => {
    const dataDir = copyOfWhole();
    const path = currentArchive(dataDir)!;
    const bytes = detached(path);
    bytes[bytes.indexOf(rows[7].messages[0]) + rows[7].messages[0].length - 1] ^= 1;
    writeFileSync(path, bytes);
    const [disk, other] = [new Disk(2 ** 30, dataDir), new Disk()];
    await assert.rejects(catchUp(disk, other));
    await repair(disk);
    await catchUp(disk, other);
    assert.deepEqual([gapOf(disk), intactIn(other), other.ids.length], [1, 59, 59]);

    const [loss] = await disk.archive.run('closeGaps', [MAILBOX], []);
    assert.deepEqual(disk.archive.read(lossesSince, 0, 20), [{ mailbox: MAILBOX, tasks: 1, at: loss.at }]);
    await disk.archive.run('writeLedger');
    assert.ok(existsSync(path));
    await catchUp(whole, disk);
    await disk.archive.run('writeLedger');
    assert.deepEqual([disk.archive.read(lossesSince, 0, 20), existsSync(path)], [[], false]);
  });

  it('loses nothing to a damaged index, which SQLite does not notice', async () => {
    whole.archive.read((db) => db.run("UPDATE tasks SET key = key + 1 WHERE id = 't7'"));
    assert.equal(intactIn(whole), 59);
    await repair(whole);
    assert.deepEqual([intactIn(whole), gapOf(whole)], [60, 0]);
  });

  it('does not end the process with a name in its schema that is no valid text', async () => {
    const dataDir = copyOfWhole();
    const path = currentArchive(dataDir)!;
    const bytes = detached(path);
    bytes[bytes.indexOf('removed INT') + 9] ^= 128;
    writeFileSync(path, bytes);
    const disk = new Disk(2 ** 30, dataDir);
    await repair(disk);
    assert.equal(intactIn(disk) + gapOf(disk), 60);
  });

  it('replaces a file that it cannot set up, because a column has another name', async () => {
    const dataDir = copyOfWhole();
    const path = currentArchive(dataDir)!;
    const bytes = detached(path);
    bytes[bytes.indexOf('last INT)')] ^= 128;
    writeFileSync(path, bytes);
    const disk = new Disk(2 ** 30, dataDir);
    await repair(disk);
    assert.equal(intactIn(disk), 60);
  });

  it('refuses a look-up that meets a number too large for JavaScript, and mends the row', async () => {
    const { archive } = whole;
    archive.read((db) => db.run("UPDATE tasks SET steps = 1 << 60 WHERE id = 't7'"));
    assert.throws(() => archive.readOrRefuse(find, MAILBOX, records[7]), { code: 'MAILBOX_UNAVAILABLE' });
    await repair(whole);
    assert.equal(intactIn(whole), 60);
  });

  it('keeps the rows behind a lost page', async () => {
    const dataDir = copyOfWhole();
    const path = currentArchive(dataDir)!;
    const bytes = detached(path);
    const page = Math.floor(bytes.indexOf(rows[0].messages[0]) / 16_384) * 16_384;
    const onPage = rows.filter(({ messages }) =>
      bytes.subarray(page, page + 16_384).includes(Buffer.from(messages[0])),
    );
    writeFileSync(path, bytes.fill(0, page, page + 16_384));
    const disk = new Disk(2 ** 30, dataDir);
    await repair(disk);
    assert.ok(onPage.length < 40);
    assert.equal(intactIn(disk), 60 - onPage.length);
  });

  it('counts what an older snapshot lacks, although that has tasks which have expired since', async () => {
    const old = copyOfWhole();
    const first = whole.archive.read(find, MAILBOX, records[0])!;
    await whole.archive.run('remove', [{ seq: first.seq, parent: null, size: 0, worth: 0 }]);
    await whole.add(rowOf(recordOf('new')), rowOf(recordOf('newer')));
    await whole.archive.run('writeLedger');
    cpSync(join(whole.archive.dataDir!, 'has-archive'), join(old, 'has-archive'));
    const disk = new Disk(2 ** 30, old);
    await repair(disk);
    assert.equal(gapOf(disk), 2);
  });

  it('is offered all rows again if it lost its file in the middle of an offer', async () => {
    const disk = new Disk();
    await assert.rejects(
      catchUp(whole, disk, () => rmSync(archiveDir(disk.archive.dataDir!), { recursive: true })),
      /was replaced/,
    );
    await catchUp(whole, disk);
    assert.equal(intactIn(disk), 60);
  });

  it('knows when another archive has a missing task, a later result or a deletion', async () => {
    const other = new Disk(2 ** 30, copyOfWhole());
    const [same, retried, deleted, deletedHere] = records;
    const added = recordOf('added');
    await other.add(rowOf({ ...retried, steps: 5 }), tombstoneOf(deleted, Date.now()), rowOf(added));
    await whole.add(tombstoneOf(deletedHere, Date.now()));
    const addresses = [same, deletedHere, recordOf('new'), retried, deleted, added].map(
      ({ address }) => address,
    );
    const holdings = other.archive.read(holdingsOf, addresses)!;
    assert.deepEqual(
      addresses.map((address) => whole.archive.read(contradicts, address, holdings)),
      [false, false, false, true, true, true],
    );
  });
});
