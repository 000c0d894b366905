import assert from 'node:assert/strict';
import { isErasing } from '../../../../shards/archive/erasure-requests.js';
import { tombstoneOf } from '../../../../shards/archive/rows.js';
import { Store } from '../../../../shards/archive/store.js';
import { NO_BODY, TaskFrames } from '../../../../shards/tasks/messages.js';
import { filesWith } from '../../../support/files-with.js';
import { tempDir } from '../../../support/temp-dir.js';
import { until } from '../../../support/until.js';
import { Disk, recordOf, rowOf } from './disk.js';

describe('the erasure of deleted tasks', () => {
  it('leaves no stray copy of a payload, and all other tasks whole', async () => {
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
          messages: [Buffer.from(frames.step({ task, kind: 'done' }, { ...NO_BODY, data }))],
        };
      }),
    );
    for (let user = 0; user < 8; user++)
      await disk.add(
        ...tasks.filter((one) => one.user === user).map(({ task }) => tombstoneOf(task, Date.now())),
      );
    while (await disk.archive.run('vacuum'));
    const rows = () => disk.archive.read((db) => db.all('SELECT id, record, messages FROM tasks'));
    const before = rows();
    assert.notDeepEqual(filesWith('DELETED', dataDir), [], 'these deletions leave stray copies');

    disk.retention.check();
    await until('the end of the erasure', () => !isErasing(dataDir));
    assert.deepEqual(filesWith('DELETED', dataDir), []);
    assert.deepEqual(rows(), before);
    assert.deepEqual(
      disk.archive.read((db) => db.all('PRAGMA integrity_check')),
      [['ok']],
    );
  }).timeout(60_000);
});
