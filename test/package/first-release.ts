/** Earlier releases, built from the history of this checkout. */
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { commitOf, Worktree } from '../../bench/worktree.js';

/** dist/test/package → the checkout. */
const ROOT = fileURLToPath(new URL('../../../', import.meta.url));

interface Release {
  program: string;
  sdk: string;
}

/** By commit. All suites share one build of each, because it takes half a minute. */
const worktrees = new Map<string, Worktree>();
after(async () => {
  for (const worktree of worktrees.values()) await worktree.remove();
});

export function firstRelease(): Release {
  return release('9b5d3fc');
}

export function releaseBeforeTasks(): Release {
  return release('4d430ded');
}

/** Builds it before the calling suite, and fills in the paths of its program and SDK. Skips the suite in a shallow clone. */
function release(commit: string): Release {
  const paths = { program: '', sdk: '' };
  before(async function () {
    if ((await commitOf(ROOT, commit)) === null) {
      console.log(`      The history of this checkout lacks ${commit}: git fetch --unshallow`);
      this.skip();
    }
    const worktree =
      worktrees.get(commit) ?? (await Worktree.build(ROOT, commit, new AbortController().signal, () => {}));
    worktrees.set(commit, worktree);
    paths.program = join(worktree.path, 'dist/ops/cli/main.js');
    paths.sdk = join(worktree.path, 'dist/lib/client/index.js');
  });
  return paths;
}
