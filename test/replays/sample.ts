/** Runs the first seeds of main.ts from a test. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

const MAIN = fileURLToPath(new URL('main.js', import.meta.url));

export async function assertSeedsPass(seeds: number, ...flags: string[]): Promise<void> {
  const run = promisify(execFile)(process.execPath, [MAIN, '--seeds', `${seeds}`, ...flags]);
  const { stdout, stderr } = await run.catch((error) => error);
  assert.ok(stdout.startsWith(`${seeds} passed, 0 failed`), stdout + stderr);
}
