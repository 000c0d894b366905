#!/usr/bin/env node
/**
 * The `bin` of the package. npx links the program of a checkout only once, even if the file is missing at
 * that time. So this file must exist before the first build.
 */
import { existsSync } from 'node:fs';

const main = new URL('../dist/ops/cli/main.js', import.meta.url);

if (Number.parseInt(process.versions.node, 10) < 26) {
  console.error(`flowbus needs Node.js 26 or later, and this is ${process.version}. Install a newer one.`);
  process.exitCode = 1;
} else if (existsSync(main)) await import(main.href);
else {
  console.error(
    'flowbus is not built yet. Run "npm ci && npm run build" in its checkout, or wait for that build.',
  );
  process.exitCode = 1;
}
