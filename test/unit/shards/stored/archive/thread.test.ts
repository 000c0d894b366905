import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { tempDir } from '../../../../support/temp-dir.js';

/** So large that `free` returns it to the system, and too small to make V8 collect. */
const BATCH = 40 * 1024 * 1024;

describe("the archive's thread", () => {
  it('frees a batch before its next call', () => {
    // The thread never ends, so it needs a process of its own.
    const program = `
      import { inThread } from '${new URL('../../../../../shards/stored/archive/store-thread.js', import.meta.url)}';
      const run = inThread({ dataDir: process.argv[1], flushes: false });
      await run(['markRead', [[]]]);
      const before = process.memoryUsage.rss();
      await run(['add', [Buffer.alloc(${BATCH}, 1).subarray(0, 0)]]);
      await run(['markRead', [[]]]);
      process.stdout.write(String(process.memoryUsage.rss() - before), () => process.exit());`;
    const growth = execFileSync(process.execPath, ['--input-type=module', '-e', program, tempDir('thread')]);
    assert.ok(Number.parseInt(`${growth}`, 10) < BATCH / 2, `the process grew by ${growth} bytes`);
  });
});
