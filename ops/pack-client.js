/**
 * Packs `flowbus-client`: the SDK of a built checkout, without the broker and its dependencies. The archive goes to the
 * current folder. Its SDK has the same entry points as `flowbus`, so programs change only the name that they import.
 */
import { execFileSync } from 'node:child_process';
import { cpSync, globSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build, transform } from 'esbuild';

const ROOT = fileURLToPath(new URL('..', import.meta.url));

const README = `# flowbus-client

The SDK of flowbus, a real-time message bus for coordinating agents. It runs in Node and in browsers.

\`\`\`js
import { connect } from 'flowbus-client';

const agent = await connect('ws://127.0.0.1:8081', { agentId: 'worker-7' });
await agent.subscribe('jobs.*', (msg) => console.log(msg.from, msg.text()));
\`\`\`

The package \`flowbus\` has the broker, the command line and the manual. \`docs/sdk.md\` there describes this SDK.
`;

function clientManifest() {
  const full = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'));
  const shared = 'version keywords license type engines main types typesVersions exports imports'.split(' ');
  // That entry point starts a broker.
  delete full.exports['./testing'];
  delete full.typesVersions['*'].testing;
  const { avsc, ws } = full.dependencies;
  return {
    name: 'flowbus-client',
    description: 'The SDK of flowbus, a real-time message bus for coordinating agents.',
    ...Object.fromEntries(shared.map((key) => [key, full[key]])),
    dependencies: { avsc, ws },
  };
}

/** Functions and classes keep their names, for stack traces: esbuild renames nothing that a direct `eval` can see. */
async function withShortLocals(module) {
  const { code } = await transform(`${module}\neval()`, { minify: true, lineLimit: 120 });
  return code.replace(/\beval\(\s*\)/, '0');
}

const folder = mkdtempSync(join(tmpdir(), 'flowbus-client-'));
try {
  writeFileSync(join(folder, 'package.json'), `${JSON.stringify(clientManifest(), null, 2)}\n`);
  writeFileSync(join(folder, 'README.md'), README);
  for (const path of ['LICENSE', 'dist/cjs/package.json', 'dist/cjs/lib'])
    cpSync(join(ROOT, path), join(folder, path), { recursive: true });
  // The package must stay below 2 MiB. Only bundlers read these copies of `ws` and `avsc`, so they lose their local names.
  await build({
    absWorkingDir: ROOT,
    entryPoints: ['dist/bundled/*.js'],
    outdir: join(folder, 'dist/bundled'),
    format: 'esm',
    minify: true,
  });
  mkdirSync(join(folder, 'dist/sdk'));
  for (const file of globSync('dist/sdk/*.js', { cwd: ROOT, exclude: ['**/testing.js'] }))
    writeFileSync(join(folder, file), await withShortLocals(readFileSync(join(ROOT, file), 'utf8')));
  execFileSync('npm', ['pack', '--silent', folder], { stdio: 'inherit' });
} finally {
  rmSync(folder, { recursive: true });
}
