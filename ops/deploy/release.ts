/** Packs the running flowbus with its dependencies, for the system and processor of a host. So hosts need no npm and no registry. */
import { execFile } from 'node:child_process';
import { createHash } from 'node:crypto';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { CommandError, Exit } from '../cli/exit.js';
import { escapeControl } from '../cli/text.js';
import type { Facts } from './on-host.js';

/** dist/ops/deploy → the package, or the checkout. */
const ROOT = fileURLToPath(new URL('../../../', import.meta.url));
const MAX_ARCHIVE = 256 * 1024 * 1024;

function* filesBelow(path: string): Generator<string> {
  const stat = statSync(join(ROOT, path), { throwIfNoEntry: false });
  if (stat?.isDirectory())
    for (const name of readdirSync(join(ROOT, path))) yield* filesBelow(`${path}/${name}`);
  else if (stat !== undefined) yield path;
}

export class Release {
  /** The version, and a digest of the files. So two builds of one version get two folders. */
  readonly name: string;
  readonly #manifest: string;
  readonly #files: string[];
  /** By platform. */
  readonly #archives = new Map<string, Promise<string>>();

  constructor() {
    const { devDependencies: _tools, scripts: _scripts, ...manifest } = JSON.parse(this.read('package.json'));
    const listed: string[] = [...manifest.files, manifest.bin.flowbus];
    // An entry of `files` that begins with "!" leaves out its folder.
    const isLeftOut = (file: string): boolean => listed.some((one) => `!${file}/`.startsWith(`${one}/`));
    this.#files = listed.flatMap((one) => [...filesBelow(one)]).filter((file) => !isLeftOut(file));
    this.#manifest = JSON.stringify(manifest, null, 2);
    const hash = createHash('sha256').update(this.#manifest);
    for (const file of this.#files.sort()) hash.update(file).update(readFileSync(join(ROOT, file)));
    this.name = `${manifest.version}-${hash.digest('hex').slice(0, 8)}`;
  }

  read(file: string): string {
    return readFileSync(join(ROOT, file), 'utf8');
  }

  /** Resolves with a tar.gz in base64. */
  archiveFor(platform: Facts['platform']): Promise<string> {
    const key = JSON.stringify(platform);
    if (!this.#archives.has(key)) this.#archives.set(key, this.#pack(platform));
    return this.#archives.get(key)!;
  }

  async #pack({ os, cpu }: Facts['platform']): Promise<string> {
    const cwd = mkdtempSync(join(tmpdir(), 'flowbus-release-'));
    // Without the variable, a Mac's tar adds a ._ file beside each file.
    const env = { ...process.env, COPYFILE_DISABLE: '1' };
    const run = (program: string, ...words: string[]) =>
      promisify(execFile)(program, words, { cwd, env, encoding: 'buffer', maxBuffer: MAX_ARCHIVE });
    try {
      for (const file of this.#files) cpSync(join(ROOT, file), join(cwd, file));
      writeFileSync(join(cwd, 'package.json'), this.#manifest);
      const quietly = ['--ignore-scripts', '--prefer-offline', '--no-audit', '--no-fund', '--loglevel=error'];
      await run('npm', 'install', ...quietly, '--include=optional', `--os=${os}`, `--cpu=${cpu}`);
      return (await run('tar', '-czf', '-', '.')).stdout.toString('base64');
    } catch (error) {
      const reason = escapeControl((error as Error).message.split('\n').slice(0, 4).join(' '));
      throw new CommandError(
        Exit.failed,
        'PACKING_FAILED',
        `flowbus cannot be packed for ${os} on ${cpu}: ${reason}`,
        'This machine needs tar, npm 11 or later, and a registry.',
      );
    } finally {
      rmSync(cwd, { recursive: true, force: true });
    }
  }
}
