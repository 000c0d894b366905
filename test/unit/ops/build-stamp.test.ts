import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { tempDir } from '../../support/temp-dir.js';

const ROOT = fileURLToPath(new URL('../../../../', import.meta.url));
const { scripts } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'));

describe('the script prepare, which npx runs in a checkout', () => {
  let cwd: string;

  /** Runs the script with `work` in place of the compiler and the bundlers. Returns whether it has built. */
  function builds(work = 'true'): boolean {
    const build = scripts.build.replace(/tsc .*after-build\.js/, `echo built && ${work}`);
    const line = scripts.prepare.replace('npm run build --silent', `(${build})`);
    return spawnSync('sh', ['-c', line], { cwd, encoding: 'utf8' }).stdout === 'built\n';
  }

  beforeEach(() => {
    cwd = tempDir('stamp');
    for (const folder of ['lib/wire', 'shards', 'discovery', 'node_modules/esbuild'])
      mkdirSync(join(cwd, folder), { recursive: true });
    for (const file of ['package.json', 'tsconfig.json', 'ops/build-stamp.js', 'ops/replace-file.js'])
      cpSync(join(ROOT, file), join(cwd, file));
    writeFileSync(join(cwd, 'lib/wire/a.ts'), 'first');
  });

  it('skips the build until a source changes', () => {
    assert.deepEqual([builds(), builds()], [true, false]);
    rmSync(join(cwd, 'lib/wire/a.ts'));
    assert.ok(builds());
  });

  it('builds again when something else has changed the programs', () => {
    assert.ok(builds('mkdir dist/programs && echo new > dist/programs/shard.js'));
    writeFileSync(join(cwd, 'dist/programs/shard.js'), 'old');
    assert.deepEqual([builds(), builds()], [true, false]);
  });

  it('builds again after a build that failed, or during which a source changed', () => {
    assert.deepEqual([builds('false'), builds('echo second > lib/wire/a.ts'), builds()], [true, true, true]);
  });
});
