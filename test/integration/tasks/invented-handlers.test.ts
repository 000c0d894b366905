/** A sample of the property test in test/replays. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

const MAIN = fileURLToPath(new URL('../../replays/main.js', import.meta.url));

async function passes(seeds: number): Promise<void> {
  const run = promisify(execFile)(process.execPath, [MAIN, '--seeds', `${seeds}`]);
  const { stdout, stderr } = await run.catch((error) => error);
  assert.ok(stdout.startsWith(`${seeds} passed, 0 failed`), stdout + stderr);
}

describe('Invented handlers, faults and deploys', function () {
  this.timeout(600_000);
  it('keep the properties of replays', () => passes(150));
  it('keep them for 1,000 seeds (long)', () => passes(1000));
});
