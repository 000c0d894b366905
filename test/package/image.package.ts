/** Builds the container image without an engine. A folder stands for the file system of each stage. */
import assert from 'node:assert/strict';
import { cpSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { contextOf } from './docker-context.js';
import { Project, program, ROOT } from './project.js';
import { toolchain } from './toolchains.js';

/** Secrets that the manual and the deployment files leave in a checkout, and some with other usual names. */
const PRIVATE = [
  'secret',
  'secret.old',
  'auth-secret',
  'key.pem',
  '.env',
  'flowbus.yaml',
  'data/node.key',
  '.git/config',
  'ops/docker/secrets/auth',
  'ops/docker/secrets/mesh',
  'ops/docker/.env',
  'ops/kubernetes/secrets.yaml',
  'ops/kubernetes/tls.key',
  'ops/systemd/mesh-secret',
  'docs/examples/key.pem',
];

const INSTRUCTIONS = readFileSync(join(ROOT, 'ops/docker/Dockerfile'), 'utf8')
  .replaceAll('\\\n', '')
  .split('\n')
  .filter((line) => /^[A-Z]/.test(line))
  .map((line) => line.split(/ +/));

/** Runs the instructions that write files, and returns the last stage. */
function build(context: string, env: NodeJS.ProcessEnv): Project {
  const stages = new Map<string, Project>();
  let stage!: Project;
  let workdir = '/';
  for (const [instruction, ...words] of INSTRUCTIONS) {
    if (instruction === 'FROM') {
      assert.match(words[0], /^node:26-/, 'the test has the Node.js and the npm of this base');
      stage = new Project(env);
      stages.set(`--from=${words[2]}`, stage);
      workdir = '/';
      mkdirSync(join(stage.path, 'usr/local/bin'), { recursive: true });
    } else if (instruction === 'WORKDIR') {
      workdir = words[0];
      mkdirSync(join(stage.path, workdir), { recursive: true });
    } else if (instruction === 'COPY') {
      const from = words[0].startsWith('--from=') ? stages.get(words.shift()!)!.path : context;
      const target = words.pop()!;
      const to = join(stage.path, target.startsWith('/') ? '' : workdir, target);
      for (const name of words)
        cpSync(join(from, name), target.endsWith('/') ? join(to, name) : to, {
          recursive: true,
          verbatimSymlinks: true,
        });
    } else if (instruction === 'RUN') {
      const command = words.map((word) => (word.startsWith('/') ? join(stage.path, word) : word)).join(' ');
      // Only the base image has the user `node`.
      stage.shell(`cd .${workdir} && ${command.replace(' -o node -g node', '')}`);
    }
  }
  for (const other of stages.values()) if (other !== stage) rmSync(other.path, { recursive: true });
  return stage;
}

describe('the container image', function () {
  this.timeout(900_000);
  let checkout: Project;

  before(() => {
    checkout = new Project();
    checkout.copyCheckout();
    for (const file of PRIVATE) checkout.write(file, 'private');
  });
  after(() => checkout.remove());

  it('has no secret in its context', () => {
    assert.deepEqual(
      contextOf(checkout.path).filter((file) => PRIVATE.includes(file)),
      [],
    );
  });

  it('builds from its context, has the tested version of every package, and runs the bus', async () => {
    const env = toolchain(11);
    const context = new Project();
    for (const file of contextOf(checkout.path)) cpSync(join(checkout.path, file), join(context.path, file));
    const image = build(context.path, env);
    try {
      const bin = join(image.path, 'usr/local/bin');
      const home = 'usr/local/lib/node_modules/flowbus';
      const command = INSTRUCTIONS.filter(([name]) => name === 'ENTRYPOINT' || name === 'CMD').flatMap(
        ([, ...words]): string[] => JSON.parse(words.join(' ')),
      );
      const url = await image.serve(`env PATH="${bin}${delimiter}$PATH" ${command.join(' ')}`);
      image.write(`${home}/main.mjs`, program("import * as sdk from 'flowbus';"));
      image.assertExchanges(`${home}/main.mjs`, url);

      const packagesOf = (...path: string[]): Record<string, { version: string; dev?: true }> =>
        JSON.parse(readFileSync(join(...path), 'utf8')).packages;
      const tested = packagesOf(ROOT, 'package-lock.json');
      const installed = packagesOf(image.path, home, 'node_modules/.package-lock.json');
      assert.ok('node_modules/ws' in installed);
      for (const [path, { version }] of Object.entries(installed))
        assert.deepEqual([version, tested[path].dev], [tested[path].version, undefined], path);
    } finally {
      await image.remove();
    }
  });
});
