/** The manual's way to erase the stray copies of deleted payloads. */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { cpSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { archiveDir } from '../../../../shards/archive/files.js';
import { tombstoneOf } from '../../../../shards/archive/rows.js';
import { NO_BODY, TaskFrames } from '../../../../shards/tasks/messages.js';
import { tempDir } from '../../../support/temp-dir.js';
import { Disk, recordOf, rowOf } from './disk.js';

const GUIDE = new URL('../../../../../docs/guides/archive.md', import.meta.url);

describe('rewriting the archive as the manual says', () => {
  it('leaves no deleted payload, and all other tasks', async function () {
    const [command] = /^.*sqlite3.*$/m.exec(readFileSync(GUIDE, 'utf8'))!;
    if (spawnSync('sqlite3', ['--version']).error) this.skip();
    const [disk, frames] = [new Disk(), new TaskFrames(65_536)];
    let seed = 1;
    const random = (below: number): number => {
      seed = (seed * 48_271) % 2_147_483_647;
      return seed % below;
    };
    const tasks = Array.from({ length: 2000 }, (_, n) => ({ task: recordOf(`task-${n}`), user: random(10) }));
    await disk.add(
      ...tasks.map(({ task, user }) => {
        const data = Buffer.alloc(30 + random(500), `PRIVATE${user};`);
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

    // Nobody has the copy open, like the archive of a stopped node.
    const stopped = tempDir('stopped');
    const cwd = archiveDir(stopped);
    cpSync(archiveDir(disk.archive.dataDir!), cwd, { recursive: true });
    const hasDeleted = (): boolean =>
      readdirSync(cwd).some((name) => /PRIVATE[0-7]/.test(readFileSync(join(cwd, name), 'latin1')));
    assert.ok(hasDeleted(), 'these deletions leave stray copies');
    execFileSync('sh', ['-c', command], { cwd });
    assert.equal(hasDeleted(), false);
    const restarted = new Disk(undefined, stopped);
    await restarted.add(rowOf(recordOf('new')));
    assert.deepEqual(restarted.ids, ['new', ...disk.ids]);
  }).timeout(20_000);
});
