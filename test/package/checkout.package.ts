/** A fresh checkout that is not built yet, or that cannot be built. */
import assert from 'node:assert/strict';
import { existsSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { Project, ROOT } from './project.js';

describe('a fresh checkout', function () {
  this.timeout(240_000);
  let checkout: Project;

  beforeEach(() => {
    checkout = new Project();
    checkout.copyCheckout();
  });
  afterEach(() => checkout.remove());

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
