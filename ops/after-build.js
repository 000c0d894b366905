/**
 * Runs after tsc, which never deletes its output. Removes compiled files whose source is gone, so that they
 * are not tested or packed. Also makes the command line executable.
 */
import { chmodSync, existsSync, readdirSync, rmSync } from 'node:fs';

const SOURCES = ['.ts', '.tsx', '.d.ts'];
const OUTPUTS = ['.js', '.js.map', '.d.ts'];
/** build-sdk.js and build-programs.js write these folders. */
const BUNDLES = /^(cjs|bundled|programs|sdk)\b/;

for (const file of readdirSync('dist', { recursive: true, encoding: 'utf8' })) {
  if (!file.endsWith('.js') || BUNDLES.test(file)) continue;
  const name = file.slice(0, -'.js'.length);
  if (SOURCES.some((ending) => existsSync(name + ending))) continue;
  for (const output of OUTPUTS) rmSync(`dist/${name}${output}`, { force: true });
}
chmodSync('dist/ops/cli/main.js', 0o755);
