/** Runs after tsc. Bundles page/ and link/ with their libraries, and writes the module that bundle.d.ts declares. */
import { readFileSync } from 'node:fs';
import { build } from 'esbuild';
import { replaceFile } from '../replace-file.js';

const TARGET = 'dist/ops/dashboard/bundle.js';
const TANSTACK = ['preact-table', 'table-core', 'preact-store', 'store'];
const LIBRARIES = ['preact', 'uplot', ...TANSTACK.map((name) => `@tanstack/${name}`)];

// A browser turns CRLF into LF before it compares the script with its hash.
const licence = (name) =>
  `/*! ${name}\n${readFileSync(`node_modules/${name}/LICENSE`, 'utf8').replaceAll('\r', '')}*/`;

/** This module has no source, because build-sdk.js writes it. The page imports its neighbours, but does not use it. */
const withoutDecode = ({ onResolve }) =>
  onResolve({ filter: /^\.\/decode\.js$/ }, () => ({ external: true, sideEffects: false }));

async function bundle(folder, libraries) {
  const { outputFiles } = await build({
    entryPoints: [`ops/dashboard/${folder}/main.tsx`, `ops/dashboard/${folder}/style.css`],
    outdir: 'dist',
    write: false,
    bundle: true,
    minify: true,
    format: 'esm',
    target: ['chrome120', 'firefox124', 'safari17.5'],
    banner: { js: libraries.map(licence).join('\n') },
    plugins: [{ name: 'without-decode', setup: withoutDecode }],
  });
  const textOf = (ending) => outputFiles.find(({ path }) => path.endsWith(ending)).text;
  return JSON.stringify({ script: textOf('.js'), style: textOf('.css') });
}

const [dashboard, link] = await Promise.all([bundle('page', LIBRARIES), bundle('link', ['preact'])]);
replaceFile(TARGET, `export const DASHBOARD = ${dashboard};\nexport const LINK = ${link};\n`);
