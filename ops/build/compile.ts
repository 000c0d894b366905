/** Compiles each source file to its place in dist/, and checks no types. Oxc needs a fifth of esbuild's time for that. */
import { readFileSync } from 'node:fs';
import { basename, dirname, relative } from 'node:path';
import { type TransformOptions, transform } from 'oxc-transform';
import { write } from './dist.ts';
import { sources } from './files.ts';

const COMPILED = /^(?!ops\/build\/).*(?<!\.d)\.c?ts$/;
/** Tests import these. */
const COPIED = /^test\/.*\.json$/;

/** These equal `verbatimModuleSyntax` and `useDefineForClassFields: false` in tsconfig.json. */
const OPTIONS: TransformOptions = {
  typescript: { onlyRemoveTypeImports: true, removeClassFieldsWithoutInitializer: true },
  assumptions: { setPublicClassFields: true },
  sourcemap: true,
};

async function compileFile(source: string): Promise<void> {
  const { code, map, errors } = await transform(source, readFileSync(source, 'utf8'), OPTIONS);
  if (errors.length > 0) throw new SyntaxError(errors.map((error) => error.codeframe).join('\n'));
  const path = `dist/${source.replace(/ts$/, 'js')}`;
  write(`${path}.map`, JSON.stringify({ ...map, sources: [relative(dirname(path), source)] }));
  write(path, `${code}//# sourceMappingURL=${basename(path)}.map\n`);
}

export async function compile(): Promise<void> {
  const paths = sources();
  for (const path of paths) if (COPIED.test(path)) write(`dist/${path}`, readFileSync(path, 'utf8'));
  await Promise.all(paths.filter((path) => COMPILED.test(path)).map(compileFile));
}
