/**
 * Shortens the start of the programs that tests start thousands of times. Even with a compile cache, Node
 * resolves and reads their modules each time. A precompiled program is one script with its dependencies inside,
 * and V8's bytecode of that script. `precompiled-start.cts` runs it in place of the program's file.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { isBuiltin } from 'node:module';
import { join } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { setFlagsFromString } from 'node:v8';
import { Script } from 'node:vm';
import { build, type Plugin, stop } from 'esbuild';

const DIST = fileURLToPath(new URL('../../', import.meta.url));
const { dependencies } = JSON.parse(readFileSync(join(DIST, '../package.json'), 'utf8'));
/** koffi has a native add-on, which it looks for beside its own files. */
const INSIDE = Object.keys(dependencies).filter((name) => name !== 'koffi');

/** A script has no `import` and no `import.meta`. It gets `require` and `importModule` as parameters. */
const asScript: Plugin = {
  name: 'as-script',
  setup({ onResolve, onLoad }) {
    onResolve({ filter: /^[^.#/]/ }, ({ path, kind, importer }) => {
      const isInside = INSIDE.some((name) => path === name || path.startsWith(`${name}/`));
      if (!isBuiltin(path) && (isInside || importer.includes('/node_modules/'))) return undefined;
      return kind === 'require-call' ? { path, external: true } : { path, namespace: 'required' };
    });
    onLoad({ filter: /./, namespace: 'required' }, ({ path }) => ({
      contents: `module.exports = require('${path}');`,
    }));
    onLoad({ filter: /\/dist\/(bench|discovery|lib|ops|programs|shards|test)\/.*\.js$/ }, ({ path }) => ({
      contents: readFileSync(path, 'utf8')
        // ops/build/programs.ts gives each file of a bundle its own `require`.
        .replace(/^import \{ createRequire as requireAt .*/m, '')
        .replace(/\b__require\((?=\s*")/g, 'require(')
        .replace(/\bimport\((?!\s*['"])/g, 'importModule(')
        .replace(/\bimport\s*\.\s*meta\s*\.\s*url\b/g, JSON.stringify(pathToFileURL(path))),
    }));
  },
};

/** V8 usually compiles a function at its first call. It accepts bytecode only from a process with the same flags. */
function bytecodeOf(source: string, filename: string): Buffer {
  setFlagsFromString('--no-lazy');
  const script = new Script(source, { filename });
  setFlagsFromString('--lazy');
  return script.createCachedData();
}

async function write(program: string, folder: string): Promise<void> {
  // The file of the command line only imports its bundle.
  const entry = program === 'ops/cli/main.js' ? 'programs/cli/main.js' : program;
  const { outputFiles } = await build({
    entryPoints: [join(DIST, entry)],
    platform: 'node',
    // Only this format allows `await` outside functions.
    format: 'esm',
    bundle: true,
    // Node does not know the condition `module`, which esbuild adds by default.
    conditions: [],
    minifyWhitespace: true,
    lineLimit: 200,
    legalComments: 'none',
    supported: { 'dynamic-import': false },
    write: false,
    logLevel: 'error',
    plugins: [asScript],
  });
  const source = `(async (require, importModule) => {'use strict';${outputFiles[0].text.replace(/^#!.*/, '')}\n})`;
  mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, 'source'), source);
  writeFileSync(join(folder, 'bytecode'), bytecodeOf(source, join(folder, 'source')));
}

/** Precompiles these files below dist/, if this run uses precompiled programs. */
export async function precompile(...programs: string[]): Promise<void> {
  const folder = process.env.TEST_PRECOMPILED;
  if (folder === undefined) return;
  await Promise.all(programs.map((program) => write(program, join(folder, program))));
  // The process of esbuild would count as a leftover.
  await stop();
}

/** Precompiles the programs of a node. This needs the folder of the run, so mocha must load `leftovers.ts` first. */
export async function mochaGlobalSetup(): Promise<void> {
  const start = fileURLToPath(new URL('./precompiled-start.cjs', import.meta.url));
  process.env.TEST_PRECOMPILED = join(process.env.TEST_RUN_DIR!, 'precompiled');
  await precompile('programs/shard/main.js', 'programs/first-shard/main.js', 'ops/cli/main.js');
  process.env.NODE_OPTIONS = `${process.env.NODE_OPTIONS ?? ''} --require ${JSON.stringify(start)}`;
}
