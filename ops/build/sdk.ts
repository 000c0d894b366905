/** Adds the files that bundlers and CommonJS projects need. See "Environments" in docs/sdk.md. */
import { isBuiltin } from 'node:module';
import { build, type PluginBuild, type TransformOptions, transform } from 'esbuild';
import { bundle, credits, FOR_NODE } from './bundle.ts';
import { write } from './dist.ts';

const ENTRIES = ['index', 'browser'];
const TESTING = 'ops/testing/index';

/**
 * `ws` and `avsc` load Node's modules with `require`, which throws in a bundle that is an ES module. Bundlers get
 * these copies for `#ws` and `#avsc`, in which each such `require` has become an `import`.
 */
function bundleDependency(name: string, exported: string, entry = name): Promise<void> {
  const importBuiltins = ({ onResolve, onLoad }: PluginBuild): void => {
    onResolve({ filter: /^[^.]/ }, ({ path, kind }) =>
      kind === 'require-call' && isBuiltin(path) ? { path, namespace: 'builtin' } : undefined,
    );
    onLoad({ filter: /./, namespace: 'builtin' }, ({ path }) => ({
      contents: `import builtin from '${path}'; module.exports = builtin;`,
    }));
  };
  return bundle(`dist/bundled/${name}.js`, {
    stdin: { contents: `export ${exported} from '${entry}';`, resolveDir: '.' },
    format: 'esm',
    minifyWhitespace: true,
    minifySyntax: true,
    banner: { js: credits(name) },
    // A bundle cannot hold the optional native add-ons of `ws`.
    define: { 'process.env.WS_NO_BUFFER_UTIL': 'true', 'process.env.WS_NO_UTF_8_VALIDATE': 'true' },
    plugins: [{ name: 'import-builtins', setup: importBuiltins }],
  });
}

/** jest's jsdom environment hides these globals of Node. The SDK gets them in local variables. */
const HIDDEN_GLOBALS = `'use strict';
const fromNode = (module, name) => globalThis[name] ?? globalThis.process?.getBuiltinModule?.(module)[name];
const TextEncoder = fromNode('util', 'TextEncoder');
const TextDecoder = fromNode('util', 'TextDecoder');
const setImmediate = fromNode('timers', 'setImmediate');`;

/** Both entry points share one chunk. esbuild splits only ES modules, so each file is converted afterwards. */
async function bundleCommonJs(): Promise<void> {
  // `#ws` becomes `require('ws')`, because dist/cjs/package.json hides the `imports` of the package.
  const requirePackages = ({ onResolve }: PluginBuild): void =>
    onResolve({ filter: /^#/ }, ({ path }) => ({ path: path.slice(1), external: true }));
  const { outputFiles } = await build({
    ...FOR_NODE,
    entryPoints: ENTRIES.map((entry) => `dist/lib/client/${entry}.js`),
    outdir: 'dist/cjs/lib/client',
    chunkNames: '[name]',
    format: 'esm',
    bundle: true,
    splitting: true,
    write: false,
    packages: 'external',
    plugins: [{ name: 'require-packages', setup: requirePackages }],
  });
  // jest has no `import()` without a flag, so it becomes a late `require`.
  const options: TransformOptions = {
    ...FOR_NODE,
    format: 'cjs',
    banner: HIDDEN_GLOBALS,
    // `flowbus-client` must stay below 2 MiB. Node itself takes the ES modules, whose stack traces keep all names.
    minify: true,
    lineLimit: 120,
    supported: { 'dynamic-import': false },
  };
  for (const { path, text } of outputFiles) write(path, (await transform(text, options)).code);
}

/** `flowbus/testing` for `require`. It lies beside the ES module, because it starts a program of that folder. */
function bundleTesting(): Promise<void> {
  return bundle(`dist/${TESTING}.cjs`, {
    entryPoints: [`dist/${TESTING}.js`],
    format: 'cjs',
    banner: {
      js: `${HIDDEN_GLOBALS}\nconst moduleUrl = require('node:url').pathToFileURL(__filename).href;`,
    },
    define: { 'import.meta.url': 'moduleUrl' },
  });
}

export async function bundleSdk(): Promise<void> {
  await Promise.all([
    bundleDependency('ws', '*'),
    // `#avsc` names this entry without a bundler too. The main one adds RPC, files and a parser that the SDK never uses.
    bundleDependency('avsc', '{ default }', 'avsc/etc/browser/avsc-types.js'),
    bundleCommonJs(),
    bundleTesting(),
  ]);
}
