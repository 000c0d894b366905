import assert from 'node:assert/strict';
import { join } from 'node:path';
import { missingFiles } from '../../shards/journal/inventory.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { firstRelease, firstReleaseWithTasks, releaseBeforeTasks } from './first-release.js';

for (const release of [firstRelease, releaseBeforeTasks, firstReleaseWithTasks])
  describe(`a data directory that went back to ${release.name}`, function () {
    this.timeout(120_000);
    const old = release();
    const runs: Run[] = [];
    after(() => endAll(runs));

    it('opens again, although that release has removed files of the inventory', async () => {
      const dir = tempDir('inventory');
      const start = async (program: string | undefined, ...flags: string[]): Promise<void> => {
        await endAll(runs);
        const node = new Member(dir, runs, 'node', '--port=0', '--data-dir=data', ...flags);
        node.program = program;
        await node.start();
      };
      await start(undefined, '--shards=4', '--min-shards=4');
      await start(old.program, '--shards=2');
      await until('the removal', () => missingFiles(join(dir, 'data')).length > 0);
      await start(undefined, '--shards=4');
      assert.deepEqual(missingFiles(join(dir, 'data')), []);
    });
  });
