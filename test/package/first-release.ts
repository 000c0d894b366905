/** The first release, built from the history of this checkout. */
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { commitOf, Worktree } from '../../bench/worktree.js';

/** dist/test/package → the checkout. */
const ROOT = fileURLToPath(new URL('../../../', import.meta.url));
const FIRST_RELEASE = '9b5d3fc';

/** All suites share one build, because it takes half a minute. */
let worktree: Worktree | undefined;
after(() => worktree?.remove());

/** Builds it before the calling suite, and fills in the paths of its program and SDK. Skips the suite in a shallow clone. */
export function firstRelease(): { program: string; sdk: string } {
  const paths = { program: '', sdk: '' };
  before(async function () {
    if ((await commitOf(ROOT, FIRST_RELEASE)) === null) {
      console.log(`      The history of this checkout lacks ${FIRST_RELEASE}: git fetch --unshallow`);
      this.skip();
    }
    worktree ??= await Worktree.build(ROOT, FIRST_RELEASE, new AbortController().signal, () => {});
    paths.program = join(worktree.path, 'dist/ops/cli/main.js');
    paths.sdk = join(worktree.path, 'dist/lib/client/index.js');
  });
  return paths;
}
