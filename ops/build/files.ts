import { existsSync, readdirSync } from 'node:fs';

const FOLDERS = ['lib', 'shards', 'discovery', 'ops', 'bench', 'test'];
const SOURCE = /\.(c?ts|tsx|json|css|avsc)$/;
/** These hold caches, Python's environments and the results of benchmarks. */
const IGNORED = /\/\.|^lib\/python$|^bench\/out$/;

/** The files below a folder, which may be missing: an image is built without test/. */
export function filesIn(folder: string): string[] {
  if (!existsSync(folder)) return [];
  return readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const path = `${folder}/${entry.name}`;
    if (IGNORED.test(path)) return [];
    return entry.isDirectory() ? filesIn(path) : [path];
  });
}

/** The files that the build reads. */
export function sources(): string[] {
  return FOLDERS.flatMap(filesIn).filter((path) => SOURCE.test(path));
}
