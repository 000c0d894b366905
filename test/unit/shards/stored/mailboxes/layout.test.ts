import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { tempDir } from '../../../../support/temp-dir.js';

const PROGRAM = fileURLToPath(new URL('./layout-program.js', import.meta.url));

describe('the first lease and the first dead letter of a shard', () => {
  it('make V8 convert no stored message and no mailbox (long)', async () => {
    const args = ['--allow-natives-syntax', PROGRAM, join(tempDir('layout'), 'journal')];
    const { stdout } = await promisify(execFile)(process.execPath, args);
    assert.deepEqual(JSON.parse(stdout), { letters: 1, isKept: { entry: true, mailbox: true } });
  });
});
