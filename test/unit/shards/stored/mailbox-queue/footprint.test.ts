import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

const PROGRAM = fileURLToPath(new URL('./footprint-program.js', import.meta.url));
/** Bytes. The mailbox measures 1,630 to 1,650, and each empty Map would add 184. */
const MOST = 1750;

describe('an idle mailbox', function () {
  this.timeout(60_000);

  it('takes little heap, because a larger heap slows each garbage collection', async () => {
    const { stdout } = await promisify(execFile)(process.execPath, ['--expose-gc', '--predictable', PROGRAM]);
    assert.ok(Number(stdout) > 0 && Number(stdout) < MOST, `${stdout} bytes`);
  });
});
