/** A user's project in a temporary folder, with flowbus installed and a broker running. */
import assert from 'node:assert/strict';
import { existsSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { endAll, type Ready, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';

export const ROOT = fileURLToPath(new URL('../../../', import.meta.url));

/** Returns the text of a file of the checkout. */
export const read = (path: string): string => readFileSync(join(ROOT, path), 'utf8');

/** Compares with the `.out` file beside the example, in which `…` matches any text. `tree` is their checkout. */
export function assertOutput(example: string, actual: string, tree = ROOT): void {
  const file = join(tree, example.replace(/\.\w+$/, '.out'));
  if (!existsSync(file)) return;
  const expected = readFileSync(file, 'utf8');
  const parts = expected.split('…').map((part) => part.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'));
  // On a mismatch, compare the texts so that the report shows their difference.
  if (!new RegExp(`^${parts.join('.*')}$`, 's').test(actual)) assert.equal(actual, expected);
}

export class UserProject {
  readonly dir = tempDir('docs');
  /** The URL of the broker, once `startBroker()` has resolved. */
  url: string | undefined;
  private readonly bin = join(this.dir, 'node_modules', '.bin');
  private readonly runs: Run[] = [];

  constructor(tree = ROOT) {
    mkdirSync(this.bin, { recursive: true });
    this.install(tree);
    const { bin } = JSON.parse(read('package.json')) as { bin: Record<string, string> };
    for (const [name, path] of Object.entries(bin))
      symlinkSync(join('../flowbus', path), join(this.bin, name));
    // The real npx would find the same programs, and take a second each time.
    writeFileSync(join(this.bin, 'npx'), '#!/bin/sh\nexec "$@"\n', { mode: 0o755 });
  }

  /** Makes the checkout in `tree` the project's flowbus. Running programs keep the one that they have loaded. */
  install(tree: string): void {
    const link = join(this.dir, 'node_modules', 'flowbus');
    rmSync(link, { force: true });
    symlinkSync(tree, link);
  }

  async startBroker(flags: string, variables: NodeJS.ProcessEnv = {}): Promise<void> {
    const broker = this.type(`npx flowbus start --port 0 --json --log-level warn ${flags}`, variables);
    await broker.until('address', () => broker.lines.length > 0);
    this.url = (JSON.parse(broker.out) as Ready).url;
  }

  /** Runs a command line in the project, with the broker's URL in FLOWBUS_URL. */
  type(line: string, variables: NodeJS.ProcessEnv = {}): Run {
    const env = {
      PATH: `${this.bin}:${process.env.PATH}`,
      // curl and Python would send even local requests through a configured proxy.
      no_proxy: '127.0.0.1,localhost',
      // Python would leave a cache folder in docs/examples/.
      PYTHONDONTWRITEBYTECODE: '1',
      // Node would colour the numbers that an example prints.
      FORCE_COLOR: undefined,
      FLOWBUS_URL: this.url,
      ...variables,
    };
    // `exec` replaces the shell, so that a signal reaches the program.
    const run = new Run(['-c', `exec ${line}`], env, this.dir, '/bin/sh');
    this.runs.push(run);
    return run;
  }

  async remove(): Promise<void> {
    await endAll(this.runs);
    rmSync(this.dir, { recursive: true });
  }
}
