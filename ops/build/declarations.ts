/** Writes the types that users of the SDK get. */
import { execFile } from 'node:child_process';
import { globSync, mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { write } from './dist.ts';

/** The tsconfig.json of this folder names them too. */
const ENTRIES = ['lib/client/index', 'lib/client/browser', 'ops/testing/index'];

const ANY_IMPORT = /(?:from |import[ (])['"](\.[^'"]+)\.js['"]/g;
const REEXPORT = /^export [^;]*from ['"](\.[^'"]+)\.js['"]/gm;
const EXPORT_ALL = /^export (?:type )?\* [^;]*from ['"](\.[^'"]+)\.js['"]/gm;
const COMMENT = /^ *\/\*\*(?:(?!\*\/).)*\*\/\n/gms;
const PRIVATE_COMMENT = new RegExp(`${COMMENT.source}(?= *private )`, 'gms');

/** The declaration files that ENTRIES lead to by the statements that match `pattern`. */
function declarationsFrom(folder: string, pattern: RegExp): Set<string> {
  const files = new Set(ENTRIES.map((entry) => `${entry}.d.ts`));
  for (const file of files)
    for (const [, path] of readFileSync(join(folder, file), 'utf8').matchAll(pattern))
      files.add(join(dirname(file), `${path}.d.ts`));
  return files;
}

/** A top-level declaration as tsc prints it, with its comment. It ends before the next keyword at the margin. */
const DECLARATION =
  /^(?:\/\*\*(?:(?!\*\/)[\s\S])*\*\/\n)?(?:export )?(?:declare )?(?:const|function|class|interface|type) (\w+).*\n(?:(?!(?:\/\*\*(?:(?!\*\/)[\s\S])*\*\/\n)?[a-z]).*\n)*/gm;

/** Removes the declarations whose name occurs nowhere else, and which users therefore cannot reach. */
function dropUnused(texts: Map<string, string>, publicFiles: Set<string>): void {
  const wordsOf = (text: string): string[] => text.replace(COMMENT, '').match(/\w+/g) ?? [];
  const uses = new Map<string, number>();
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
 * Before version 5.8, TypeScript refuses the declarations of an ES module in a CommonJS file, so they lie in
 * dist/cjs/. ES modules use them too. With two copies, the `Agent` of one would not be assignable to the other's.
 */
function copyDeclarations(folder: string): void {
  write('dist/cjs/package.json', '{ "type": "commonjs" }\n');
  // `AgentRecord` inherits its fields from a file that exports nothing to users.
  const exporting = declarationsFrom(folder, REEXPORT).add('lib/wire/directory-frames.d.ts');
  const texts = new Map<string, string>();
  for (const file of declarationsFrom(folder, ANY_IMPORT)) {
    const text = readFileSync(join(folder, file), 'utf8')
      // TypeScript 5 refuses `#private` under its default target, ES5.
      .replace(/^ *#private;\n/gm, '')
      // `flowbus-client` must stay below 2 MiB. No user sees the comments of internals, or the indentation.
      .replace(exporting.has(file) ? PRIVATE_COMMENT : COMMENT, '')
      .replace(/^(?: {4})+/gm, (spaces) => '\t'.repeat(spaces.length / 4));
    texts.set(file, text);
  }
  dropUnused(texts, declarationsFrom(folder, EXPORT_ALL));
  for (const [file, text] of texts) write(join('dist/cjs', file), text);
  for (const entry of ENTRIES) write(`dist/cjs/${entry}.d.mts`, `export * from './${basename(entry)}.js';\n`);
}

export async function writeDeclarations(): Promise<void> {
  using folder = mkdtempDisposableSync(join(tmpdir(), 'flowbus-types-'));
  await promisify(execFile)('node_modules/.bin/tsc', ['--project', 'ops/build', '--outDir', folder.path]);
  copyDeclarations(folder.path);
  // Tools that list the SDK's names read the unabridged declarations beside its modules.
  for (const file of globSync('**/*.d.ts', { cwd: folder.path }))
    write(join('dist', file), readFileSync(join(folder.path, file), 'utf8'));
}
