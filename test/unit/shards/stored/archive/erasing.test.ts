import assert from 'node:assert/strict';
import { Database } from '../../../../../shards/stored/archive/database.js';
import { isErasing } from '../../../../../shards/stored/archive/erasure-requests.js';
import { currentArchive } from '../../../../../shards/stored/archive/files.js';
import { tombstoneOf } from '../../../../../shards/stored/archive/rows.js';
import { Store } from '../../../../../shards/stored/archive/store.js';
import { StrayCopies } from '../../../../../shards/stored/archive/stray-copies.js';
import { WriteAheadLog } from '../../../../../shards/stored/archive/write-ahead-log.js';
import { NO_BODY, TaskFrames } from '../../../../../shards/tasks/life/messages.js';
import { filesWith } from '../../../../support/files-with.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { until } from '../../../../support/until.js';
import { Disk, recordOf, rowOf } from './disk.js';

async function diskWithStrays(): Promise<{ disk: Disk; dataDir: string }> {
  const dataDir = tempDir('erasing');
  // A small archive gets small pages, which leave more strays and need several pointer maps.
  new Store({ dataDir, flushes: false, size: 1 }).vacuum();
  const [disk, frames] = [new Disk(undefined, dataDir), new TaskFrames(65_536)];
  let seed = 1;
  const random = (below: number): number => {
    seed = (seed * 48_271) % 2_147_483_647;
    return seed % below;
  };
  const tasks = Array.from({ length: 10_000 }, (_, n) => ({
    task: recordOf(`task-${n}`),
    user: random(10),
  }));
  await disk.add(
    ...tasks.map(({ task, user }) => {
      const data = Buffer.alloc(30 + random(500), user < 8 ? 'DELETED;' : 'remains;');
      return {
        ...rowOf(task),
        messages: [Buffer.from(frames.event({ task, kind: 'done' }, { ...NO_BODY, data }))],
      };
    }),
  );
  for (let user = 0; user < 8; user++)
    await disk.add(
      ...tasks.filter((one) => one.user === user).map(({ task }) => tombstoneOf(task, Date.now())),
    );
  while (await disk.archive.run('vacuum'));
  assert.notDeepEqual(filesWith('DELETED', dataDir), [], 'these deletions leave stray copies');
  return { disk, dataDir };
}

describe('the erasure of deleted tasks', function () {
  this.timeout(60_000);

  it('leaves no stray copy of a payload, and all other tasks whole', async () => {
    const { disk, dataDir } = await diskWithStrays();
    const rows = () => disk.archive.read((db) => db.all('SELECT id, record, messages FROM tasks'));
    const before = rows();
    disk.retention.check();
    await until('the end of the erasure', () => !isErasing(dataDir));
    assert.deepEqual(filesWith('DELETED', dataDir), []);
    assert.deepEqual(rows(), before);
    assert.deepEqual(
      disk.archive.read((db) => db.all('PRAGMA integrity_check')),
      [['ok']],
    );
  });

  it('lets no other shard write stray copies back from its cache', async () => {
    const { dataDir } = await diskWithStrays();
    const [db, other] = Array.from({ length: 2 }, () => new Database(currentArchive(dataDir)!));
    const strays = new StrayCopies(db, new WriteAheadLog(db));
    other.exec('PRAGMA cache_size = -65536; SELECT sum(length(messages)) FROM tasks');
    assert.equal(strays.erase(Number.POSITIVE_INFINITY, db.number('PRAGMA page_count') - 1), 1);
    other.exec('UPDATE tasks SET steps = 3');
    assert.equal(strays.erase(1, 1), 0);
    strays.close();
    assert.deepEqual(filesWith('DELETED', dataDir), []);
  });

  it('waits for a backup that reads older pages', async () => {
    const { disk, dataDir } = await diskWithStrays();
    const backup = new Database(currentArchive(dataDir)!);
    backup.exec('BEGIN; SELECT count(*) FROM tasks');
    // This moves pages with stray copies into the log.
    disk.archive.read((db) => db.exec('UPDATE tasks SET steps = 3'));
    disk.retention.check();
    await until('a second try', () => disk.calls.filter((call) => call === 'eraseStrays').length > 1);
    assert.ok(isErasing(dataDir));
    backup.exec('COMMIT');
    await until('the end of the erasure', () => !isErasing(dataDir));
    assert.deepEqual(filesWith('DELETED', dataDir), []);
  });
});
