import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { tempDir } from '../../support/temp-dir.js';

const BUILD = new URL('../../../../ops/build/', import.meta.url);

describe('the build', () => {
  let cwd: string;
  const write = (path: string, text: string) => writeFileSync(join(cwd, path), text);

  /** Compiles the small project in `cwd`, and then runs `more` in place of the bundlers. */
  function build(more = '') {
    const program = `
      import { unlessCurrent } from '${BUILD}stamp.ts';
      import { compile } from '${BUILD}compile.ts';
      import { removeUnwritten } from '${BUILD}dist.ts';
      await unlessCurrent(async () => { console.log('builds'); await compile(); ${more}; removeUnwritten(); });`;
    return spawnSync(process.execPath, ['--input-type=module', '--eval', program], { cwd, encoding: 'utf8' });
  }
  const builds = (more = '') => build(more).stdout === 'builds\n';

  beforeEach(() => {
    cwd = tempDir('build');
    mkdirSync(join(cwd, 'lib'));
    write('lib/a.ts', 'export const a: number = 1;');
    write('lib/b.ts', 'export const b: number = 2;');
  });

  it('is skipped until a source changes, and then removes the files of a deleted source', () => {
    assert.deepEqual([builds(), builds()], [true, false]);
    rmSync(join(cwd, 'lib/a.ts'));
    assert.ok(builds());
    assert.deepEqual(readdirSync(join(cwd, 'dist/lib')), ['b.js', 'b.js.map']);
  });

  it('runs again when something else has changed dist/', () => {
    assert.ok(builds());
    write('dist/lib/a.js', 'of another commit');
    assert.deepEqual([builds(), builds()], [true, false]);
  });

  it('runs again after npm has installed other packages, because the bundles hold some', () => {
    mkdirSync(join(cwd, 'node_modules'));
    write('node_modules/.package-lock.json', 'old packages');
    assert.ok(builds());
    write('node_modules/.package-lock.json', 'newer packages');
    assert.deepEqual([builds(), builds()], [true, false]);
  });

  it('runs again after a build that failed, or during which a source changed', () => {
    const edit = `process.getBuiltinModule('fs').writeFileSync('lib/a.ts', '')`;
    assert.deepEqual([builds('throw 1'), builds(edit), builds()], [true, true, true]);
  });

  it('fails at a syntax error, and names its file and line', () => {
    write('lib/a.ts', '\nexport const = 1;');
    const { status, stderr } = build();
    assert.equal(status, 1);
    assert.match(stderr, /lib\/a\.ts:2/);
  });
});
