/** The last release, built from the history of this checkout. */
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, realpathSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { LAST_RELEASE } from '../../bench/gate.js';
import { commitOf } from '../../bench/worktree.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

/** dist/test/upgrade → the checkout. */
const ROOT = fileURLToPath(new URL('../../../', import.meta.url));

export interface Release {
  /** The root of its source. */
  tree: string;
  program: string;
  sdk: string;
}

/** The suites of all parallel workers share one build. */
const builds = (): string => process.env.TEST_RUN_DIR ?? tempDir('releases');
const BUILD_LIMIT = 600_000;

export const LAST_VERSION = '0.5.0';

/** Builds it before the calling suite, and fills in its paths. Skips the suite in a shallow clone. */
export function lastRelease(): Release {
  const paths = { tree: '', program: '', sdk: '' };
  before(async function () {
    this.timeout(BUILD_LIMIT);
    if ((await commitOf(ROOT, LAST_RELEASE)) === null) {
      console.log(`      The history of this checkout lacks ${LAST_RELEASE}: git fetch --unshallow`);
      this.skip();
    }
    const tree = await built(LAST_RELEASE);
    paths.tree = tree;
    paths.program = join(tree, 'dist/ops/cli/main.js');
    paths.sdk = join(tree, 'dist/lib/client/index.js');
  });
  return paths;
}

/** Resolves with the folder of the commit's build. The first caller makes it, and the others wait. */
async function built(commit: string): Promise<string> {
  const folder = join(builds(), commit);
  const [done, failed] = [join(folder, 'done'), join(folder, 'failed')];
  if (isFirstToMake(folder)) {
    try {
      symlinkSync(build(commit, folder), done);
    } catch (error) {
      writeFileSync(failed, String(error));
    }
  }
  await until(`the build of ${commit}`, () => existsSync(done) || existsSync(failed), { limit: BUILD_LIMIT });
  if (existsSync(failed)) throw new Error(readFileSync(failed, 'utf8'));
  return realpathSync(done);
}

/** Builds the commit without its tests below `folder`, and returns the root of its tree. */
function build(commit: string, folder: string): string {
  const [archive, tree] = [join(folder, 'tree.tar'), join(folder, 'tree')];
  const run = (cwd: string, program: string, ...args: string[]) =>
    execFileSync(program, args, { cwd, stdio: 'pipe', timeout: BUILD_LIMIT });
  mkdirSync(tree);
  run(ROOT, 'git', 'archive', '--output', archive, commit, '.', ':!test');
  run(tree, 'tar', '-xf', archive);
  run(tree, 'npm', 'ci', '--ignore-scripts', '--prefer-offline', '--no-audit');
  run(tree, 'npm', 'run', 'build', '--silent');
  return tree;
}

function isFirstToMake(folder: string): boolean {
  try {
    mkdirSync(folder);
    return true;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'EEXIST') return false;
    throw error;
  }
}
