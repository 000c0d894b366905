/** Bundles the dashboard's pages with their libraries, and writes the module that ops/dashboard/bundle.d.ts declares. */
import { build, type PluginBuild } from 'esbuild';
import { credits } from './bundle.ts';
import { write } from './dist.ts';

const TARGET = 'dist/ops/dashboard/bundle.js';
const TANSTACK = ['preact-table', 'table-core', 'preact-store', 'store'];
const LIBRARIES = ['preact', 'uplot', ...TANSTACK.map((name) => `@tanstack/${name}`)];

/** This module has no source, because embedded.ts writes it. The page imports its neighbours, but does not use it. */
const withoutDecode = ({ onResolve }: PluginBuild): void =>
  onResolve({ filter: /^\.\/decode\.js$/ }, () => ({ external: true, sideEffects: false }));

async function bundlePage(folder: string, libraries: string[]): Promise<string> {
  const { outputFiles } = await build({
    entryPoints: [`ops/dashboard/${folder}/main.tsx`, `ops/dashboard/${folder}/style.css`],
    outdir: 'dist',
    write: false,
    bundle: true,
    minify: true,
    format: 'esm',
    target: ['chrome120', 'firefox124', 'safari17.5'],
    banner: { js: credits(...libraries) },
    plugins: [{ name: 'without-decode', setup: withoutDecode }],
  });
  const textOf = (ending: string): string => outputFiles.find(({ path }) => path.endsWith(ending))!.text;
  return JSON.stringify({ script: textOf('.js'), style: textOf('.css') });
}

export async function bundleDashboard(): Promise<void> {
  const [dashboard, link] = await Promise.all([
    bundlePage('page', LIBRARIES),
    bundlePage('link', ['preact']),
  ]);
  write(TARGET, `export const DASHBOARD = ${dashboard};\nexport const LINK = ${link};\n`);
}
