/**
 * Bundles each program of a node into a folder of dist/programs/, and the SDK into dist/sdk/. Node
 * spends about a millisecond on each module that it loads, and a shard has 270. Bundled, it starts in 60 % of the time.
 *
 * The package's dependencies stay outside the bundles, so that users can update them. The libraries of the doors
 * go inside, because they would add 25 MB to every install.
 */
import { readFileSync } from 'node:fs';
import { basename, join, relative, resolve } from 'node:path';
import { type BuildOptions, build, type Plugin } from 'esbuild';
import { FOR_NODE, licenceIn } from './bundle.ts';
import { write } from './dist.ts';
import { sources } from './files.ts';

/** These entry points share their chunks, so that a process has each class of the SDK once. */
const SDK = {
  index: 'dist/lib/client/index.js',
  browser: 'dist/lib/client/browser.js',
  testing: 'dist/ops/testing/index.js',
};

const { dependencies } = JSON.parse(readFileSync('package.json', 'utf8'));

/** A call of a plugin costs more than bundling the file, so `keepModuleUrls` gets only the files with these names. */
const WITH_MODULE_URL = sources()
  .filter((path) => !path.startsWith('test/') && readFileSync(path, 'utf8').includes('import.meta.url'))
  .map((path) => basename(path, '.ts'));

/** Modules find other files through import.meta.url. In a bundle, each module keeps the URL of its own file. */
const keepModuleUrls = (folder: string): Plugin => ({
  name: 'keep-module-urls',
  setup: ({ onLoad }) =>
    onLoad({ filter: new RegExp(`/(${WITH_MODULE_URL.join('|')})\\.js$`) }, ({ path }) => {
      const url = `new URL(${JSON.stringify(relative(folder, path))}, import.meta.url).href`;
      return { contents: readFileSync(path, 'utf8').replaceAll('import.meta.url', url) };
    }),
});

/** Node's own modules, and the CommonJS packages that a shard loads at its start. */
const COMMON_JS = /^(node:.*|#avsc|hashring|pino|ws)$/;
/** The other name avoids a clash with the bundled code. */
const REQUIRE =
  "import { createRequire as requireAt } from 'node:module'; const require = requireAt(import.meta.url);";

/**
 * Turns imports of COMMON_JS into calls of `require`. For an import, Node first lists the exports: it parses
 * a package twice, and loads all the lazy parts of its own modules. That takes a tenth of a shard's start.
 */
const requireCommonJs: Plugin = {
  name: 'require-common-js',
  setup: ({ onResolve, onLoad }) => {
    onResolve({ filter: COMMON_JS }, ({ path, kind }) =>
      kind === 'import-statement' ? { path, namespace: 'required' } : { path, external: true },
    );
    onLoad({ filter: /./, namespace: 'required' }, ({ path }) => ({
      contents: `module.exports = require('${path}');`,
    }));
  },
};

/** The same for the SDK's imports of Node's own modules. Users bundle the SDK again, so it cannot use `createRequire`. */
const getBuiltins: Plugin = {
  name: 'get-builtins',
  setup: ({ onResolve, onLoad }) => {
    onResolve({ filter: /^node:/ }, ({ path }) => ({ path, namespace: 'builtin' }));
    onLoad({ filter: /./, namespace: 'builtin' }, ({ path }) => ({
      contents: `module.exports = process.getBuiltinModule('${path}');`,
    }));
  },
};

/** The licence of each package that has a file among `inputs`. */
function licences(inputs: string[]): string[] {
  const packages = new Set(
    inputs.flatMap((file) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(file)?.[0] ?? []),
  );
  return [...packages].map((folder) => `${folder.split('node_modules/').at(-1)}\n\n${licenceIn(folder)}`);
}

/** esbuild calls a class `_Name` if it refers to itself, and `console.log` would show that. A class of a CommonJS module is out of reach. */
function withClassNames(text: string): string {
  const renames = text
    .matchAll(/\b(\w+)=\s*class _\1\b/g)
    .map(
      ([, name]) =>
        `if(typeof ${name}=="function")Object.defineProperty(${name},"name",{value:"${name}"});\n`,
    );
  return text.replace(/^(?=\/\/# sourceMappingURL=)/m, [...renames].join(''));
}

async function bundleFolder(
  path: string,
  entryPoints: Record<string, string>,
  plugin: Plugin,
  options: BuildOptions = {},
): Promise<void> {
  const folder = resolve(path);
  const { outputFiles, metafile } = await build({
    ...FOR_NODE,
    ...options,
    entryPoints,
    outdir: folder,
    format: 'esm',
    bundle: true,
    // A module that is loaded on demand stays in a file of its own.
    splitting: true,
    external: ['#*', ...Object.keys(dependencies)],
    // minifySyntax folds constants into the code. Identifiers stay, for stack traces.
    minifySyntax: true,
    minifyWhitespace: true,
    lineLimit: 200,
    sourcemap: true,
    write: false,
    metafile: true,
    plugins: [plugin, keepModuleUrls(folder)],
  });
  // The entries come last, so that a process that starts meanwhile finds its chunks.
  const isEntry = (file: { path: string }): number => Number(basename(file.path, '.js') in entryPoints);
  for (const file of outputFiles.sort((a, b) => isEntry(a) - isEntry(b)))
    write(file.path, file.path.endsWith('.js') ? withClassNames(file.text) : file.text);
  const texts = licences(Object.keys(metafile.inputs));
  if (texts.length > 0) write(join(folder, 'LICENSES.txt'), texts.join('\n\n'));
}

/**
 * esbuild makes a chunk for each set of entries that share a module, and a command would load 65 of them at its start.
 * Every module imports those in `inject`, so all that these import lands in one chunk.
 */
function bundleProgram(name: string, main: string, inject: string[] = []): Promise<void> {
  return bundleFolder(`dist/programs/${name}`, { main }, requireCommonJs, {
    banner: { js: REQUIRE },
    inject,
  });
}

export async function bundlePrograms(): Promise<void> {
  await Promise.all([
    bundleProgram('shard', 'dist/ops/shard.js'),
    bundleProgram('first-shard', 'dist/ops/first-shard.js'),
    bundleProgram('cli', 'dist/ops/cli/bundle-entry.js', ['dist/ops/cli/program.js']),
    bundleFolder('dist/sdk', SDK, getBuiltins),
  ]);
}
