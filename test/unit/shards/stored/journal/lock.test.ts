import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import fs, { readFileSync, utimesSync, writeFileSync } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import { mock } from 'node:test';
import { isDead, thisProcess } from '../../../../../shards/base/memory/owner.js';
import { DataDirLock } from '../../../../../shards/stored/journal/lock.js';
import { tempDir } from '../../../../support/temp-dir.js';

const MODULE = new URL('../../../../../shards/stored/journal/lock.js', import.meta.url).href;
const IN_USE = { code: 'DATA_DIR_IN_USE' };

describe('DataDirLock', () => {
  let dir: string;
  const read = (name: string): string => readFileSync(join(dir, name), 'utf8');
  const write = (name: string, text: string): void => writeFileSync(join(dir, name), text);
  beforeEach(() => {
    dir = tempDir('lock');
  });

  it('is held by one broker at a time, until that broker ends', () => {
    const lock = new DataDirLock(dir);
    assert.throws(() => new DataDirLock(dir), IN_USE);
    lock.check();
    lock.release();
    new DataDirLock(dir).release();
  });

  it('is free when its broker was killed, also in another container', () => {
    const code = `const { DataDirLock } = await import(${JSON.stringify(MODULE)});
      new DataDirLock(${JSON.stringify(dir)}); process.kill(process.pid, 'SIGKILL')`;
    spawnSync(process.execPath, ['--input-type=module', '-e', code]);
    // In containers each broker has the same pid, and cannot see the others.
    write('lock', JSON.stringify({ ...JSON.parse(read('lock')), pid: 1, namespace: 1 }));
    new DataDirLock(dir).release();
  });

  it('keeps out a broker that cannot ask the kernel for its lock', () => {
    const code = `const { DataDirLock } = await import(${JSON.stringify(MODULE)});
      new DataDirLock(${JSON.stringify(dir)})`;
    const withoutAddons = () =>
      spawnSync(process.execPath, ['--no-addons', '--input-type=module', '-e', code]);
    const lock = new DataDirLock(dir);
    assert.match(String(withoutAddons().stderr), /DATA_DIR_IN_USE/);
    lock.release();
    assert.equal(withoutAddons().status, 0);
  });

  it('writes the format again when a loss of power has left zeros in its file', () => {
    write('format', '\0'.repeat(256));
    new DataDirLock(dir).release();
    assert.equal(read('format').trim(), '6');
  });

  it('respects a broker that has no kernel lock, and is named in the file `lock`', () => {
    write('lock', JSON.stringify(thisProcess()));
    assert.throws(() => new DataDirLock(dir), IN_USE);
    write('lock', JSON.stringify({ ...thisProcess(), pid: 1, namespace: 1 }));
    assert.throws(() => new DataDirLock(dir), /in another container.* remove .*lock/);
    write('lock', JSON.stringify({ ...thisProcess(), pid: 1 << 23 }));
    new DataDirLock(dir).release();
    write('lock', '');
    assert.throws(() => new DataDirLock(dir), IN_USE, 'somebody may be writing its name');
    utimesSync(join(dir, 'lock'), 0, 0);
    new DataDirLock(dir).release();
  });

  it('is visible to a broker without the kernel lock, and notices one that started at the same time', () => {
    const lock = new DataDirLock(dir);
    assert.ok(!isDead(JSON.parse(read('lock'))));
    write('lock', JSON.stringify(thisProcess()));
    assert.throws(() => lock.check(), IN_USE);
    lock.release();
    assert.deepEqual(JSON.parse(read('lock')), thisProcess(), 'the name of the other broker stays');
  });

  it('refuses a directory that it cannot mark because the disk is full', () => {
    write('format', '3\n');
    const full = mock.method(fs, 'writeSync', () => {
      throw Object.assign(new Error('no space'), { code: 'ENOSPC' });
    });
    syncBuiltinESMExports();
    try {
      assert.throws(() => new DataDirLock(dir), { code: 'DATA_DIR_UNWRITABLE', message: /is full/ });
    } finally {
      full.mock.restore();
      syncBuiltinESMExports();
    }
  });

  it('marks a directory of an earlier format, or without one, and refuses a newer one', () => {
    for (const format of ['', '1', '2', '3', '4', '5', '6']) {
      write('format', `${format}\n`);
      new DataDirLock(dir).release();
      assert.equal(read('format').trim(), '6');
    }
    write('format', '7\n');
    assert.throws(() => new DataDirLock(dir), {
      code: 'DATA_DIR_TOO_NEW',
      message: /has format 7, and .* reads the formats 1 to 6/,
    });
    assert.equal(read('format'), '7\n');
    write('format', '1\n');
    new DataDirLock(dir).release();
  });
});
