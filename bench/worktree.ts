/** Checks out and builds a commit of this repository in a temporary folder. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

export interface Ended {
  /** Null if a signal killed the program. */
  code: number | null;
  out: string;
  /** The last line that it wrote to standard error. */
  lastError: string;
}

export interface RunOptions {
  cwd: string;
  env?: NodeJS.ProcessEnv;
  signal?: AbortSignal;
  /** Also signals the program's children, because npm does not pass signals on. */
  isGroup?: boolean;
}

/** Runs a program until it exits. On abort it sends SIGTERM, waits for the exit, and rejects. */
export async function runToEnd(
  { cwd, env, signal, isGroup = false }: RunOptions,
  program: string,
  ...args: string[]
): Promise<Ended> {
  signal?.throwIfAborted();
  const child = spawn(program, args, { cwd, env, stdio: ['ignore', 'pipe', 'pipe'], detached: isGroup });
  const end = (): void => {
    try {
      process.kill(isGroup ? -child.pid! : child.pid!, 'SIGTERM');
    } catch {
      // The program has just exited, or never started.
    }
  };
  signal?.addEventListener('abort', end);
  const text = { out: '', err: '' };
  child.stdout.setEncoding('utf8').on('data', (part: string) => {
    text.out += part;
  });
  child.stderr.setEncoding('utf8').on('data', (part: string) => {
    text.err += part;
  });
  try {
    const [code] = (await once(child, 'close')) as [number | null];
    signal?.throwIfAborted();
    return { code, out: text.out, lastError: text.err.trim().split('\n').at(-1) ?? '' };
  } finally {
    signal?.removeEventListener('abort', end);
  }
}

const LOCK = 'package-lock.json';

/** The full hash of a commit, or null if there is no such commit. */
export async function commitOf(root: string, name: string): Promise<string | null> {
  const args = ['rev-parse', '--verify', '--quiet', '--end-of-options', `${name}^{commit}`];
  const { code, out } = await runToEnd({ cwd: root }, 'git', ...args);
  return code === 0 ? out.trim() : null;
}

function sameLock(one: string, other: string): boolean {
  const [a, b] = [join(one, LOCK), join(other, LOCK)];
  return existsSync(a) && existsSync(b) && readFileSync(a).equals(readFileSync(b));
}

export class Worktree {
  readonly path: string;
  readonly #root: string;
  readonly #folder: string;

  private constructor(root: string, folder: string) {
    this.#root = root;
    this.#folder = folder;
    this.path = join(folder, 'base');
  }

  /** Checks out `commit`, installs and builds. On failure or abort it cleans up and rejects. */
  static async build(
    root: string,
    commit: string,
    signal: AbortSignal,
    log: (line: string) => void,
  ): Promise<Worktree> {
    const worktree = new Worktree(root, mkdtempSync(join(tmpdir(), 'flowbus-gate-')));
    try {
      log(`gate: building ${commit.slice(0, 12)} in ${worktree.path}`);
      await worktree.#make(commit, signal);
      return worktree;
    } catch (error) {
      await worktree.remove();
      throw error;
    }
  }

  async #make(commit: string, signal: AbortSignal): Promise<void> {
    const run = async (cwd: string, program: string, ...args: string[]): Promise<void> => {
      const { code, lastError } = await runToEnd({ cwd, signal, isGroup: true }, program, ...args);
      if (code !== 0)
        throw new Error(`gate: "${program} ${args.join(' ')}" ended with ${code}: ${lastError}`);
    };
    // Git hooks must not run for this temporary checkout.
    const git = ['-c', 'core.hooksPath=/dev/null', 'worktree', 'add', '--detach', this.path, commit];
    await run(this.#root, 'git', ...git);
    const modules = join(this.#root, 'node_modules');
    if (existsSync(modules) && sameLock(this.#root, this.path))
      symlinkSync(modules, join(this.path, 'node_modules'));
    else await run(this.path, 'npm', 'ci', '--ignore-scripts');
    await run(this.path, 'npm', 'run', 'build', '--silent');
  }

  /** Removes the files, and git's record of the worktree. */
  async remove(): Promise<void> {
    // A separate process group lets git finish, even after a second Ctrl-C.
    const within = { cwd: this.#root, isGroup: true };
    const { code } = await runToEnd(within, 'git', 'worktree', 'remove', '--force', this.path);
    rmSync(this.#folder, { recursive: true, force: true });
    // The worktree was incomplete. Git can prune it now that its files are gone.
    if (code !== 0) await runToEnd(within, 'git', 'worktree', 'prune');
  }
}
