/** The command that starts flowbus from a host's settings. It must outlast an update of Node.js. */
import { existsSync, realpathSync } from 'node:fs';
import { delimiter, dirname, extname, isAbsolute, join, sep } from 'node:path';

/** Installers name a folder after a version, a revision or the process of one shell. */
const SHORT_LIVED = /\d\.\d|\d{4}/;

function realPathOf(path: string): string | undefined {
  return existsSync(path) ? realpathSync(path) : undefined;
}

/** `node` is the real path of the running Node.js, and `searchPath` the variable PATH. */
export function launchOf(program: string, node: string, searchPath = '', realOf = realPathOf): string[] {
  // A version manager keeps the global packages of each Node.js in that version's folder.
  const home = dirname(dirname(node));
  if (SHORT_LIVED.test(home) && program.startsWith(join(home, 'lib', 'node_modules', sep)))
    return ['flowbus'];
  const name = extname(node) === '.exe' ? 'node.exe' : 'node';
  const paths = [...searchPath.split(delimiter).map((folder) => join(folder, name)), node];
  // A host's PATH may have another Node.js, or none. So the bare name is the last choice.
  const lasting = paths.find((path) => isAbsolute(path) && !SHORT_LIVED.test(path) && realOf(path) === node);
  return [lasting ?? 'node', program];
}
