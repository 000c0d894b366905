import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { syncBuiltinESMExports } from 'node:module';
import os from 'node:os';
import { mock } from 'node:test';
import { makeConfig } from '../../../../../lib/config/index.js';
import { SharedFiles } from '../../../../../shards/primary/processes/shared-files.js';
import { needsLinux } from '../../../../support/linux.js';

const MIB = 1024 * 1024;
const LIST = ['-l', '/proc/self/fd'];

describe('the shared files of a node', () => {
  let files: SharedFiles | undefined;
  let free: number;

  beforeEach(function () {
    needsLinux(this, '/proc and os.freemem');
    free = 1024 * MIB;
    mock.method(os, 'freemem', () => free);
    syncBuiltinESMExports();
  });
  afterEach(() => {
    files?.close();
    mock.restoreAll();
    syncBuiltinESMExports();
  });

  it('reach no other child of the primary, and no child of an engine', () => {
    const countOf = (listing: Buffer): number => String(listing).split('\n').length;
    const usual = countOf(execFileSync('ls', LIST));
    files = new SharedFiles(makeConfig(), 20);
    assert.equal(countOf(execFileSync('ls', LIST)), usual);
    const worker = `process.stdout.write(child_process.execFileSync('ls', ${JSON.stringify(LIST)}))`;
    const stdio = ['pipe', 'pipe', 'pipe', 'pipe', 'pipe', ...files.descriptors] as const;
    assert.equal(countOf(execFileSync(process.execPath, ['-e', worker], { stdio: [...stdio] })), usual);
  });

  it('need free memory only for the shards that start', async () => {
    free = 32 * MIB;
    files = new SharedFiles(makeConfig({ retainedSize: 4 * MIB }), 64);
    await files.reserve(0);
    assert.ok(files.bytes > 4 * MIB && files.bytes < 10 * MIB, String(files.bytes));
  });

  it('take no memory unless twice as much is free, and say how much that is', async () => {
    free = 60 * MIB;
    files = new SharedFiles(makeConfig({ retainedSize: 40 * MIB }), 2);
    const message = /needs 8\d MiB of free memory, and 60 MiB are free\. .*retainedSize/;
    await assert.rejects(files.reserve(0), { code: 'SHARED_MEMORY_FULL', message });
    assert.ok(files.bytes < MIB);
    free = 90 * MIB;
    await files.reserve(0);
    assert.ok(files.bytes > 40 * MIB);
  });
});
