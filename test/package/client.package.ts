/** The package `flowbus-client` in a user's project. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import type { Member } from '../integration/member.js';
import { assertLoadsLittle } from '../support/loading.js';
import { Project, program, ROOT } from './project.js';

const TYPED = `
import { type Agent, connect } from 'flowbus-client';
import { connect as connectInBrowser } from 'flowbus-client/browser';
export const ways: ((url: string) => Promise<Agent>)[] = [connect, connectInBrowser];
`;

/** Prints whether a signed reply is verified, once for each entry point. */
const SIGNED = `
(async () => {
  const { privateKey, publicKey } = await crypto.subtle.generateKey('Ed25519', true, ['sign', 'verify']);
  for (const { connect } of entries) {
    const agent = await connect(process.argv[2], { signingKey: privateKey, trustedKeys: [publicKey] });
    agent.on('message', () => 'pong');
    console.log((await agent.request(agent.agentId, 'ping')).verified);
    await agent.close();
  }
})();
`;

describe('the package flowbus-client', function () {
  this.timeout(240_000);
  let project: Project;
  let broker: Member;

  before(async () => {
    project = new Project();
    const archive = project.run(process.execPath, join(ROOT, 'ops/pack-client.js')).trim();
    project.install('--ignore-scripts', `./${archive}`);
    broker = await project.startBroker(join(ROOT, 'ops/flowbus.js'));
    project.write('main.mjs', program("import * as sdk from 'flowbus-client';"));
    project.write('main.cjs', program("const sdk = require('flowbus-client');"));
  });
  after(() => project.remove());

  it('installs at most five packages and 2 MiB', () => {
    const lock = JSON.parse(readFileSync(join(project.path, 'package-lock.json'), 'utf8'));
    const installed = Object.keys(lock.packages).filter((path) => path !== '');
    assert.ok(installed.length <= 5, installed.join());
    const folder = join(project.path, 'node_modules');
    const bytes = readdirSync(folder, { recursive: true, encoding: 'utf8' })
      .map((file) => statSync(join(folder, file)))
      .reduce((sum, stats) => sum + (stats.isFile() ? stats.size : 0), 0);
    assert.ok(bytes <= 2 * 1024 * 1024, `${bytes} bytes`);
  });

  it('loads the SDK from a few files', () => assertLoadsLittle(project.path, 'flowbus-client'));

  it('talks to a broker by `import`, by `require` and from a bundle', () => {
    project.assertExchanges('main.mjs', broker.url);
    project.assertExchanges('--no-experimental-require-module', 'main.cjs', broker.url);
    const flags = ['--bundle', '--platform=node', '--format=esm', '--outfile=bundle.mjs'];
    project.run(join(ROOT, 'node_modules/.bin/esbuild'), 'main.mjs', ...flags);
    project.assertExchanges('bundle.mjs', broker.url);
  });

  it('signs and verifies through both entry points, by `import`, by `require` and from a bundle', () => {
    const entries = (load: string) =>
      `const entries = [${load}('flowbus-client'), ${load}('flowbus-client/browser')];`;
    project.write('signed.mjs', entries('await import') + SIGNED);
    project.write('signed.cjs', entries('require') + SIGNED);
    const flags = ['--bundle', '--platform=node', '--format=esm', '--outfile=signed-bundle.mjs'];
    project.run(join(ROOT, 'node_modules/.bin/esbuild'), 'signed.mjs', ...flags);
    const node = ['--no-experimental-require-module'];
    for (const file of ['signed.mjs', 'signed.cjs', 'signed-bundle.mjs'])
      assert.equal(project.run(process.execPath, ...node, file, broker.url), 'true\ntrue\n', file);
  });

  it('has the declarations of both entry points', () => {
    project.write('typed.mts', TYPED);
    const compilerOptions = { strict: true, noEmit: true, types: [], module: 'node16', target: 'es2022' };
    project.write('tsconfig.json', JSON.stringify({ compilerOptions, files: ['typed.mts'] }));
    project.run(process.execPath, join(ROOT, 'node_modules/@typescript/native/bin/tsc'));
  });
});
