/**
 * Runs after tsc, and adds the files that bundlers and CommonJS projects need. See "Environments" in
 * docs/sdk.md.
 */
import { readdirSync, readFileSync } from 'node:fs';
import { isBuiltin } from 'node:module';
import { basename, dirname, join } from 'node:path';
import { build, transform } from 'esbuild';
import { replaceFile } from './replace-file.js';

const ENTRIES = ['index', 'browser'];
const TESTING = 'ops/testing/index';
const FOR_NODE = { platform: 'node', target: 'node26' };

const read = (path) => readFileSync(path, 'utf8');
const licence = (name) => `/*! ${name}\n${read(`node_modules/${name}/LICENSE`)}*/`;

async function bundle(path, options) {
  const { outputFiles } = await build({ ...FOR_NODE, bundle: true, write: false, ...options });
  replaceFile(path, outputFiles[0].text);
}

/** Writes the module that lib/wire/avro-schemas.d.ts declares. */
function embedSchemas() {
  const folder = 'lib/wire/schemas';
  const files = readdirSync(folder).filter((file) => file.endsWith('.avsc'));
  const schemas = files.map((file) => [basename(file, '.avsc'), JSON.parse(read(join(folder, file)))]);
  replaceFile(
    'dist/lib/wire/avro-schemas.js',
    `export const SCHEMAS = ${JSON.stringify(Object.fromEntries(schemas))};\n`,
  );
}

/**
 * `ws` and `avsc` load Node's modules with `require`, which throws in a bundle that is an ES module. Bundlers get
 * these copies for `#ws` and `#avsc`, in which each such `require` has become an `import`.
 */
function bundleDependency(name, exported, entry = name) {
  const importBuiltins = ({ onResolve, onLoad }) => {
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
    banner: { js: licence(name) },
    // A bundle cannot hold the optional native add-ons of `ws`.
    define: { 'process.env.WS_NO_BUFFER_UTIL': 'true', 'process.env.WS_NO_UTF_8_VALIDATE': 'true' },
    plugins: [{ name: 'import-builtins', setup: importBuiltins }],
  });
}

/** Writes the module that lib/wire/decode.d.ts declares. The library's build for browsers is tiny, and suits Node too. */
function bundleDecode() {
  return bundle('dist/lib/wire/decode.js', {
    stdin: {
      contents: "export { legacyHookDecode } from '@exodus/bytes/encoding-browser.js';",
      resolveDir: '.',
    },
    platform: 'browser',
    format: 'esm',
    minify: true,
    // The library takes TextDecoder from `globalThis`, which would bypass HIDDEN_GLOBALS.
    define: { globalThis: 'globals' },
    banner: { js: `${licence('@exodus/bytes')}\nconst globals = { TextDecoder };` },
  });
}

/** Writes a module that a .d.ts file of lib/client/ declares. `exported` maps modules of @noble to names. */
function bundleNoble(path, exported, packages) {
  const lines = Object.entries(exported).map(
    ([from, name]) => `export { ${name} } from '@noble/${from}.js';`,
  );
  return bundle(`dist/lib/client/${path}.js`, {
    stdin: { contents: lines.join('\n'), resolveDir: '.' },
    platform: 'browser',
    format: 'esm',
    minify: true,
    banner: { js: packages.map(licence).join('\n') },
  });
}

/** jest's jsdom environment hides these globals of Node. The SDK gets them in local variables. */
const HIDDEN_GLOBALS = `'use strict';
const fromNode = (module, name) => globalThis[name] ?? globalThis.process?.getBuiltinModule?.(module)[name];
const TextEncoder = fromNode('util', 'TextEncoder');
const TextDecoder = fromNode('util', 'TextDecoder');
const setImmediate = fromNode('timers', 'setImmediate');`;

/** Both entry points share one chunk. esbuild splits only ES modules, so each file is converted afterwards. */
async function bundleCommonJs() {
  // `#ws` becomes `require('ws')`, because dist/cjs/package.json hides the `imports` of the package.
  const requirePackages = ({ onResolve }) =>
    onResolve({ filter: /^#/ }, ({ path }) => ({ path: path.slice(1), external: true }));
  const { outputFiles } = await build({
    ...FOR_NODE,
    entryPoints: ENTRIES.map((entry) => `dist/lib/client/${entry}.js`),
    outdir: 'dist/cjs/lib/client',
    // A hash in the name would leave the chunks of earlier builds behind.
    chunkNames: '[name]',
    format: 'esm',
    bundle: true,
    splitting: true,
    write: false,
    packages: 'external',
    plugins: [{ name: 'require-packages', setup: requirePackages }],
  });
  // jest has no `import()` without a flag, so it becomes a late `require`.
  const options = {
    ...FOR_NODE,
    format: 'cjs',
    banner: HIDDEN_GLOBALS,
    // `flowbus-client` must stay below 2 MiB. Node itself takes the ES modules, whose stack traces keep all names.
    minify: true,
    lineLimit: 120,
    supported: { 'dynamic-import': false },
  };
  for (const { path, text } of outputFiles) replaceFile(path, (await transform(text, options)).code);
}

const ANY_IMPORT = /(?:from |import[ (])['"](\.[^'"]+)\.js['"]/g;
const REEXPORT = /^export [^;]*from ['"](\.[^'"]+)\.js['"]/gm;
const EXPORT_ALL = /^export (?:type )?\* [^;]*from ['"](\.[^'"]+)\.js['"]/gm;
const COMMENT = /^ *\/\*\*(?:(?!\*\/).)*\*\/\n/gms;
const PRIVATE_COMMENT = new RegExp(`${COMMENT.source}(?= *private )`, 'gms');

/** The declaration files that `entries` lead to by the statements that match `pattern`. */
function declarationsFrom(entries, pattern) {
  const files = new Set(entries.map((entry) => `${entry}.d.ts`));
  for (const file of files)
    for (const [, path] of read(join('dist', file)).matchAll(pattern))
      files.add(join(dirname(file), `${path}.d.ts`));
  return files;
}

/** A top-level declaration as tsc prints it, with its comment. It ends before the next keyword at the margin. */
const DECLARATION =
  /^(?:\/\*\*(?:(?!\*\/)[\s\S])*\*\/\n)?(?:export )?(?:declare )?(?:const|function|class|interface|type) (\w+).*\n(?:(?!(?:\/\*\*(?:(?!\*\/)[\s\S])*\*\/\n)?[a-z]).*\n)*/gm;

/** Removes the declarations whose name occurs nowhere else, and which users therefore cannot reach. */
function dropUnused(texts, publicFiles) {
  const wordsOf = (text) => text.replace(COMMENT, '').match(/\w+/g) ?? [];
  const uses = new Map();
  for (const word of [...texts.values()].flatMap(wordsOf)) uses.set(word, (uses.get(word) ?? 0) + 1);
  let hasDropped = false;
  for (const [file, text] of texts) {
    if (publicFiles.has(file)) continue;
    const rest = text.replace(DECLARATION, (whole, name) => (uses.get(name) === 1 ? '' : whole));
    hasDropped ||= rest !== text;
    texts.set(file, rest);
  }
  if (hasDropped) dropUnused(texts, publicFiles);
}

/**
 * Before version 5.8, TypeScript refuses the declarations of an ES module in a CommonJS file, so dist/cjs/ gets a
 * copy. ES modules use that copy too. With two copies, the `Agent` of one would not be assignable to the other's.
 */
function copyDeclarations() {
  replaceFile('dist/cjs/package.json', '{ "type": "commonjs" }\n');
  const entries = [...ENTRIES.map((entry) => `lib/client/${entry}`), TESTING];
  // `AgentRecord` inherits its fields from a file that exports nothing to users.
  const exporting = declarationsFrom(entries, REEXPORT).add('lib/wire/directory-frames.d.ts');
  const texts = new Map();
  for (const file of declarationsFrom(entries, ANY_IMPORT)) {
    const text = read(join('dist', file))
      // TypeScript 5 refuses `#private` under its default target, ES5.
      .replace(/^ *#private;\n/gm, '')
      // `flowbus-client` must stay below 2 MiB. No user sees the comments of internals, or the indentation.
      .replace(exporting.has(file) ? PRIVATE_COMMENT : COMMENT, '')
      .replace(/^(?: {4})+/gm, (spaces) => '\t'.repeat(spaces.length / 4));
    texts.set(file, text);
  }
  dropUnused(texts, declarationsFrom(entries, EXPORT_ALL));
  for (const [file, text] of texts) replaceFile(join('dist/cjs', file), text);
  for (const entry of entries)
    replaceFile(`dist/cjs/${entry}.d.mts`, `export * from './${basename(entry)}.js';\n`);
}

/** `flowbus/testing` for `require`. It lies beside the ES module, because it starts a program of that folder. */
function bundleTesting() {
  return bundle(`dist/${TESTING}.cjs`, {
    entryPoints: [`dist/${TESTING}.js`],
    format: 'cjs',
    banner: {
      js: `${HIDDEN_GLOBALS}\nconst moduleUrl = require('node:url').pathToFileURL(__filename).href;`,
    },
    define: { 'import.meta.url': 'moduleUrl' },
  });
}

embedSchemas();
copyDeclarations();
// The CommonJS build includes the bundles of @exodus and @noble.
await Promise.all([
  bundleDecode(),
  bundleNoble('signing/noble', { 'curves/ed25519': 'ed25519' }, ['@noble/curves', '@noble/hashes']),
  bundleNoble(
    'encryption/noble-ciphers',
    { 'ciphers/aes': 'gcm', 'hashes/hmac': 'hmac', 'hashes/sha2': 'sha256' },
    ['@noble/ciphers', '@noble/hashes'],
  ),
]);
// This loads the compiled tables, which need decode.js. The CommonJS build includes the codecs that it writes.
await import('./build-codecs.js');
await Promise.all([
  bundleDependency('ws', '*'),
  // `#avsc` names this entry without a bundler too. The main one adds RPC, files and a parser that the SDK never uses.
  bundleDependency('avsc', '{ default }', 'avsc/etc/browser/avsc-types.js'),
  bundleCommonJs(),
  bundleTesting(),
]);
