/** Installs that begin with the sources: from a git URL, and in a fresh checkout. */
import assert from 'node:assert/strict';
import { cpSync, existsSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { Project, program, ROOT } from './project.js';

describe('a fresh checkout', function () {
  this.timeout(240_000);
  let checkout: Project;

  beforeEach(() => {
    checkout = new Project();
    const files = checkout.run(
      'git',
      '-C',
      ROOT,
      'ls-files',
      '-z',
      '--cached',
      '--others',
      '--exclude-standard',
    );
    for (const file of files.split('\0'))
      if (file !== '' && file !== 'node_modules' && existsSync(join(ROOT, file)))
        cpSync(join(ROOT, file), join(checkout.path, file));
  });
  afterEach(() => checkout.remove());

  it('installs from a git URL with its program and its SDK', async () => {
    const settings = ['user.name=test', 'user.email=test@example.com', 'commit.gpgsign=false'];
    checkout.run('git', 'init');
    checkout.run('git', 'add', '.');
    checkout.run(
      'git',
      ...settings.flatMap((setting) => ['-c', setting]),
      'commit',
      '--no-verify',
      '-m',
      'Test',
    );
    const project = new Project();
    try {
      project.install(`git+file://${checkout.path}`);
      project.write('main.mjs', program("import * as sdk from 'flowbus';"));
      project.assertExchanges('main.mjs', (await project.startBroker()).url);
    } finally {
      await project.remove();
    }
  });

  it('tells `npx flowbus` to build first, and runs it after the build', () => {
    const npx = () => checkout.run('npx', '--cache', join(checkout.path, 'cache'), 'flowbus', '--version');
    assert.throws(npx, /not built yet\. Run "npm ci && npm run build"/);
    symlinkSync(join(ROOT, 'dist'), join(checkout.path, 'dist'));
    assert.match(npx(), /^\d+\.\d+\.\d+/);
  });

  it('installs without development tools, and builds nothing', () => {
    checkout.run('npm', 'ci', '--omit=dev', '--prefer-offline');
    assert.ok(!existsSync(join(checkout.path, 'dist')));
  });

  it('fails to prepare when the build fails, and skips the build before the sources are there', () => {
    symlinkSync(join(ROOT, 'node_modules'), join(checkout.path, 'node_modules'));
    checkout.run('npm', 'pkg', 'set', 'scripts.build=exit 1');
    assert.throws(() => checkout.run('npm', 'run', 'prepare'));
    checkout.run('rm', '-r', 'tsconfig.json', 'ops', 'lib');
    checkout.run('npm', 'run', 'prepare');
  });
});
