/** What the bundles have in common. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type BuildOptions, build } from 'esbuild';
import { write } from './dist.ts';

export const FOR_NODE = { platform: 'node', target: 'node26' } as const;

/** Writes a bundle that is one file. */
export async function bundle(path: string, options: BuildOptions): Promise<void> {
  const { outputFiles } = await build({ ...FOR_NODE, bundle: true, ...options, write: false });
  write(path, outputFiles[0].text);
}

/** The licence of the package in `folder`. A browser turns CRLF into LF before it compares a script with its hash. */
export function licenceIn(folder: string): string {
  const file = readdirSync(folder).find((name) => /^licen[cs]e/i.test(name))!;
  return readFileSync(join(folder, file), 'utf8').replaceAll('\r', '');
}

/** The licences of these packages, as comments. */
export function credits(...packages: string[]): string {
  return packages.map((name) => `/*! ${name}\n${licenceIn(`node_modules/${name}`)}*/`).join('\n');
}
