import assert from 'node:assert/strict';
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import { mock } from 'node:test';
import { memoryLimit } from '../../../../lib/config/cgroup.js';
import { pagingDiskOf } from '../../../../lib/config/disk.js';
import { makeConfig } from '../../../../lib/config/index.js';
import { memoryNeeded, memoryPlanFor } from '../../../../lib/config/memory-plan.js';
import { needsLinux } from '../../../support/linux.js';
import { tempDir } from '../../../support/temp-dir.js';

const MIB = 1024 * 1024;
const GIB = 1024 * MIB;

describe('the budgets of memory', () => {
  it('leave a small node room beside the open tasks of one capability', () => {
    const indexOf = (memory: number) => Math.round((1600 * memoryPlanFor(memory * MIB).taskMessages) / MIB);
    assert.deepEqual([128, 256, 1024].map(indexOf), [32, 96, 480]);
  });

  it('come from the least of the setting, the container and the machine', () => {
    const limitOf = (groups: string, files: Record<string, string | number>, setting?: number) => {
      const read = (path: string) =>
        path === '/proc/self/cgroup' ? groups : String(files[path.replace('/sys/fs/cgroup/', '')] ?? '');
      return Object.values(memoryLimit(setting, read, 16 * GIB));
    };
    const pod = { 'pod/app/memory.max': 'max\n', 'pod/memory.max': GIB };
    assert.deepEqual(limitOf('0::/pod/app\n', pod), [GIB, 'container']);
    assert.deepEqual(limitOf('0::/pod/app\n', pod, 2 * GIB), [GIB, 'container']);
    assert.deepEqual(limitOf('0::/pod/app\n', pod, 256 * MIB), [256 * MIB, 'setting']);
    const old = 'memory/memory.limit_in_bytes';
    assert.deepEqual(limitOf('7:memory:/docker/ab12\n', { [old]: GIB }), [GIB, 'container']);
    assert.deepEqual(limitOf('7:memory:/\n', { [old]: '9223372036854771712' }), [16 * GIB, 'machine']);
    assert.deepEqual(limitOf('', {}), [16 * GIB, 'machine']);
  });

  it('do not shrink from 8 GiB on', () => {
    const large = memoryPlanFor(Number.POSITIVE_INFINITY);
    assert.deepEqual(memoryPlanFor(8 * GIB), { ...large, settings: { ...large.settings, shards: 32 } });
    assert.deepEqual([large.settings.journalSize, large.agentBacklogs], [512 * MIB, 2 * GIB]);
  });

  it('fit into the memory together, with a history and in a cluster', () => {
    for (let memory = 256 * MIB; memory <= 16 * GIB; memory *= 2) {
      const { settings } = memoryPlanFor(memory);
      assert.ok(memoryNeeded({ ...settings, history: ['**'] }, settings.shards + 2) <= memory);
    }
  });

  it('shrink the defaults, and leave the values that the user has set', () => {
    const small = makeConfig({ memory: 192 * MIB });
    assert.deepEqual([small.shards, small.journalSize, small.payloadPool], [1, 40 * MIB, 24 * MIB]);
    const set = makeConfig({ memory: 192 * MIB, shards: 3, journalSize: GIB, maxMessage: 32 * MIB });
    assert.deepEqual([set.shards, set.journalSize, set.payloadPool], [3, GIB, 32 * MIB]);
  });

  it('give mailboxes a quarter of the disk, and keep the limits that the user has set', function () {
    needsLinux(this, 'paging');
    const dataDir = join(tempDir('budgets'), 'not', 'yet');
    const disk = pagingDiskOf(dataDir);
    if (disk === null || disk < 4 * GIB) this.skip();
    const { journalSize, mailboxSize } = makeConfig({ memory: 192 * MIB, dataDir });
    assert.ok(Math.abs(journalSize - Math.min(disk / 4, 64 * GIB)) < MIB);
    assert.equal(mailboxSize, journalSize / 2);
    const set = makeConfig({ dataDir, journalSize: 512 * MIB });
    assert.deepEqual([set.journalSize, set.mailboxSize], [512 * MIB, 256 * MIB]);
    assert.equal(makeConfig({ dataDir, mailboxSize: MIB }).mailboxSize, MIB);
  });

  it('give the archive a quarter of the disk, and at least 10 GiB', function () {
    needsLinux(this, 'paging');
    const dataDir = tempDir('budgets');
    if (pagingDiskOf(dataDir) === null) this.skip();
    const sizeOn = (disk: number, given = {}): number => {
      mock.method(fs, 'statfsSync', () => ({ blocks: disk / 4096, frsize: 4096 }));
      syncBuiltinESMExports();
      try {
        return makeConfig({ dataDir, ...given }).archiveSize / GIB;
      } finally {
        mock.reset();
        syncBuiltinESMExports();
      }
    };
    assert.deepEqual(
      [sizeOn(8 * GIB), sizeOn(400 * GIB), sizeOn(400 * GIB, { archiveSize: GIB })],
      [10, 100, 1],
    );
  });

  it('follow the memory if the data directory lies in memory', function () {
    needsLinux(this, 'tmpfs');
    const { journalSize, mailboxSize } = makeConfig({ memory: 192 * MIB, dataDir: '/dev/shm/flowbus' });
    assert.deepEqual([journalSize, mailboxSize], [40 * MIB, 256 * MIB]);
  });

  it('leave room in the journal for the largest task beside the largest result', () => {
    assert.equal(makeConfig({ memory: 512 * MIB, maxMessage: 64 * MIB }).journalSize, 160 * MIB);
  });
});
