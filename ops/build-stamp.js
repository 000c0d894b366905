/**
 * Remembers the sources from which dist/ was built. npx runs the script `prepare` of a checkout and hides its
 * output, so a needless build looks like a hang.
 *
 * `begin` and `end` enclose a build. `check` exits with 0 if a build has ended, and no source has changed since it began.
 */
import { createHash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { replaceFile } from './replace-file.js';

/** Not a hidden file, so that `rm -r dist/*` removes it too. */
const STAMP = 'dist/stamp';
const UNFINISHED = 'unfinished ';
const MANIFESTS = ['package.json', 'package-lock.json', 'tsconfig.json'];
/** The scripts that run tests and benchmarks always build first, so their folders do not count. */
const FOLDERS = ['lib', 'shards', 'discovery', 'ops'];
const SOURCE = /\.(c?ts|tsx|js|json|css|avsc)$/;

/** Hidden folders hold caches and Python's environments. */
function sourcesIn(folder) {
  return readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const path = `${folder}/${entry.name}`;
    if (entry.name.startsWith('.')) return [];
    if (entry.isDirectory()) return sourcesIn(path);
    return SOURCE.test(path) ? [path] : [];
  });
}

function fingerprint(paths) {
  const hash = createHash('sha256');
  for (const path of paths) hash.update(`\0${path}\0`).update(readFileSync(path));
  return hash.digest('hex');
}

const sources = () => fingerprint([...MANIFESTS.filter(existsSync), ...FOLDERS.flatMap(sourcesIn)]);
/** The build of an older commit replaces the programs, and leaves the stamp. */
const programs = () => fingerprint(['dist/programs'].filter(existsSync).flatMap(sourcesIn));

const stamp = existsSync(STAMP) ? readFileSync(STAMP, 'utf8') : '';
const [step] = process.argv.slice(2);
if (step === 'begin') replaceFile(STAMP, UNFINISHED + sources());
else if (step === 'end') replaceFile(STAMP, stamp.replace(UNFINISHED, '') + programs());
else process.exitCode = stamp === sources() + programs() ? 0 : 1;
