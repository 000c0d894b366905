/** Writes the files of dist/. A broker may start from there during a build, so the folder is never emptied. */
import { existsSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, resolve } from 'node:path';
import { filesIn } from './files.ts';

const written = new Set<string>();

/** Changes the file in one step. */
export function write(path: string, text: string): void {
  written.add(resolve(path));
  if (existsSync(path) && readFileSync(path, 'utf8') === text) return;
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(`${path}.${process.pid}`, text);
  renameSync(`${path}.${process.pid}`, path);
}

/** Removes what earlier builds have left, so that it is not tested or packed. Another build may be writing a `.<pid>`. */
export function removeUnwritten(): void {
  for (const path of filesIn('dist'))
    if (!written.has(resolve(path)) && !/\.\d+$/.test(path)) rmSync(path, { force: true });
}
