import { chmodSync } from 'node:fs';
import { writeCodecs } from './codecs.ts';
import { compile } from './compile.ts';
import { bundleDashboard } from './dashboard.ts';
import { writeDeclarations } from './declarations.ts';
import { removeUnwritten } from './dist.ts';
import { writeEmbedded } from './embedded.ts';
import { bundlePrograms } from './programs.ts';
import { bundleSdk } from './sdk.ts';

// esbuild is a Go program, which by default spends a fifth of the build on collecting garbage.
Object.assign(process.env, { GOGC: 'off', GOMEMLIMIT: '1GiB' });

/** Each line reads what the lines before it have written. */
async function writeCode(): Promise<void> {
  await Promise.all([compile(), writeEmbedded(), bundleDashboard()]);
  await writeCodecs();
  await Promise.all([bundlePrograms(), bundleSdk()]);
}

export async function build(): Promise<void> {
  await Promise.all([writeDeclarations(), writeCode()]);
  removeUnwritten();
  chmodSync('dist/ops/cli/main.js', 0o755);
}
