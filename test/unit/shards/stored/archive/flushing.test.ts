/** SQLite writes outside Node.js, so only its system calls show what a power cut would leave. */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { readFileSync, realpathSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { tempDir } from '../../../../support/temp-dir.js';

const PROGRAM = fileURLToPath(new URL('./flushing-program.js', import.meta.url));
const CALLS = 'trace=openat,?mkdir,mkdirat,write,pwrite64,fsync,fdatasync';

describe('the store of the archive', () => {
  it('has flushed its files and their directories when it has added or deleted a task', function () {
    if (spawnSync('strace', ['true']).status !== 0) this.skip();
    const [dataDir, trace] = [realpathSync(tempDir('flushing')), join(tempDir('trace'), 'calls')];
    execFileSync('strace', ['-y', '-z', '-e', CALLS, '-o', trace, process.execPath, PROGRAM, dataDir]);

    const created = new Set<string>();
    const unflushed = new Set<string>();
    const atReturns: string[][] = [];
    for (const line of readFileSync(trace, 'utf8').split('\n')) {
      if (line.includes('"returned')) atReturns.push([...unflushed]);
      const [, call, path] = /^(\w+)\((?:AT_FDCWD[^"]*"|"|\d+<)([^">]+)/.exec(line) ?? [];
      // SQLite builds the file -shm again.
      if (!path?.startsWith(dataDir) || path.endsWith('-shm')) continue;
      if (call.endsWith('sync')) unflushed.delete(path);
      else if (call.includes('write')) unflushed.add(path);
      else if (/^mkdir|O_CREAT/.test(line) && !created.has(path)) {
        created.add(path);
        unflushed.add(dirname(path));
      }
    }
    assert.deepEqual(atReturns, [[], [], []]);
    assert.equal([...created].filter((path) => /(-wal|erase)$/.test(path)).length, 3);
  }).timeout(20_000);
});
