/** Skips a build that would change nothing. `npm ci`, `npm start`, `npm pack` and `npx` each ask for one. */
import { createHash } from 'node:crypto';
import { existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { filesIn, sources } from './files.ts';

const STAMP = 'dist/stamp';
/** The last one lists the installed packages. Those may lag behind the lock file, and the bundles hold some. */
const MANIFESTS = ['package.json', 'package-lock.json', 'tsconfig.json', 'node_modules/.package-lock.json'];

function fingerprint(paths: string[]): string {
  const hash = createHash('sha256');
  for (const path of paths) {
    const stats = statSync(path, { throwIfNoEntry: false });
    hash.update(`${path}\0${stats?.size}\0${stats?.mtimeMs}\0`);
  }
  return hash.digest('hex');
}

/** The build of another commit, or one that has failed, changes dist/ and leaves the stamp. */
const outputs = (): string => fingerprint(filesIn('dist').filter((path) => path !== STAMP));

export async function unlessCurrent(build: () => Promise<void>): Promise<void> {
  // Taken first, so that a source that changes during this build causes the next.
  const inputs = fingerprint([...MANIFESTS, ...sources()]);
  if (existsSync(STAMP) && readFileSync(STAMP, 'utf8') === inputs + outputs()) return;
  await build();
  writeFileSync(STAMP, inputs + outputs());
}
