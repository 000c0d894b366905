/** Writes the modules through which the SDK gets schemas and libraries, without a file to read or a package to install. */
import { readdirSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { bundle, credits } from './bundle.ts';
import { write } from './dist.ts';

/** Writes the module that lib/wire/avro-schemas.d.ts declares. */
function embedSchemas(): void {
  const folder = 'lib/wire/schemas';
  const files = readdirSync(folder).filter((file) => file.endsWith('.avsc'));
  const schemas = files.map((file) => [
    basename(file, '.avsc'),
    JSON.parse(readFileSync(join(folder, file), 'utf8')),
  ]);
  write(
    'dist/lib/wire/avro-schemas.js',
    `export const SCHEMAS = ${JSON.stringify(Object.fromEntries(schemas))};\n`,
  );
}

/** Writes the module that lib/wire/decode.d.ts declares. The library's build for browsers is tiny, and suits Node too. */
function bundleDecode(): Promise<void> {
  return bundle('dist/lib/wire/decode.js', {
    stdin: {
      contents: "export { legacyHookDecode } from '@exodus/bytes/encoding-browser.js';",
      resolveDir: '.',
    },
    platform: 'browser',
    format: 'esm',
    minify: true,
    // The library takes TextDecoder from `globalThis`, which would bypass HIDDEN_GLOBALS in sdk.ts.
    define: { globalThis: 'globals' },
    banner: { js: `${credits('@exodus/bytes')}\nconst globals = { TextDecoder };` },
  });
}

/** Writes a module that a .d.ts file of lib/client/ declares. `exported` maps modules of @noble to names. */
function bundleNoble(path: string, exported: Record<string, string>, packages: string[]): Promise<void> {
  const lines = Object.entries(exported).map(
    ([from, name]) => `export { ${name} } from '@noble/${from}.js';`,
  );
  return bundle(`dist/lib/client/${path}.js`, {
    stdin: { contents: lines.join('\n'), resolveDir: '.' },
    platform: 'browser',
    format: 'esm',
    minify: true,
    banner: { js: credits(...packages) },
  });
}

export async function writeEmbedded(): Promise<void> {
  embedSchemas();
  await Promise.all([
    bundleDecode(),
    bundleNoble('signing/noble', { 'curves/ed25519': 'ed25519' }, ['@noble/curves', '@noble/hashes']),
    bundleNoble(
      'encryption/noble-ciphers',
      { 'ciphers/aes': 'gcm', 'hashes/hmac': 'hmac', 'hashes/sha2': 'sha256' },
      ['@noble/ciphers', '@noble/hashes'],
    ),
  ]);
}
