/**
 * Packs `flowbus-client`: the SDK of a built checkout, without the broker and its dependencies. The archive goes to the
 * current folder. Its SDK has the same entry points as `flowbus`, so programs change only the name that they import.
 */
import { execFileSync } from 'node:child_process';
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build } from 'esbuild';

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
  // The bundle leaves out the parts of lib/ that only the broker needs. Both entry points share one chunk.
  await build({
    absWorkingDir: ROOT,
    entryPoints: ['dist/lib/client/index.js', 'dist/lib/client/browser.js'],
    outdir: join(folder, 'dist/lib/client'),
    external: ['#ws', '#avsc'],
    platform: 'node',
    format: 'esm',
    bundle: true,
    splitting: true,
    // The SDK's own names stay, so that stack traces can be read.
    minifyWhitespace: true,
    minifySyntax: true,
    lineLimit: 120,
  });
  execFileSync('npm', ['pack', '--silent', folder], { stdio: 'inherit' });
} finally {
  rmSync(folder, { recursive: true });
}
