import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parse } from 'yaml';
import { tempDir } from '../support/temp-dir.js';

/** Reads a file of the checkout. This test runs from dist/test/unit/. */
const text = (path: string) => readFileSync(new URL(`../../../${path}`, import.meta.url), 'utf8');
const filesBelow = (folder: string) =>
  readdirSync(new URL(`../../../${folder}`, import.meta.url), { recursive: true, encoding: 'utf8' });

describe('the project', () => {
  const manifest = JSON.parse(text('package.json')) as Record<string, unknown> & {
    scripts: Record<string, string>;
  };

  it('names the version of package.json wherever a file must repeat it', () => {
    const lock = JSON.parse(text('package-lock.json'));
    assert.deepEqual([lock.version, lock.packages[''].version], [manifest.version, manifest.version]);
    assert.equal(parse(text('docs/openapi.yaml')).info.version, manifest.version, 'docs/openapi.yaml');
    assert.ok(text('CHANGELOG.md').includes(`\n## ${manifest.version}\n`), 'CHANGELOG.md');
    const chart = 'ops/kubernetes/chart/Chart.yaml';
    assert.equal(parse(text(chart)).version, manifest.version, chart);
    const files = ['docs', 'ops']
      .flatMap((folder) => filesBelow(folder).map((path) => `${folder}/${path}`))
      .filter((path) => /\.(md|ya?ml)$|Dockerfile$/.test(path));
    // The tag of an image, or the name of an archive.
    const copies = ['README.md', ...files].flatMap((path) =>
      [...text(path).matchAll(/\bflowbus(?::|-|-client-)(\d+\.\d+\.\d+)/g)].map(([, copy]) => ({
        path,
        copy,
      })),
    );
    assert.ok(copies.length > 0);
    assert.deepEqual(
      copies.filter(({ copy }) => copy !== manifest.version),
      [],
    );
  });

  it('pins each dependency to its version in the lock file, because an archive carries no lock', () => {
    const { packages } = JSON.parse(text('package-lock.json'));
    for (const [name, version] of Object.entries(manifest.dependencies as Record<string, string>))
      assert.equal(version, packages[`node_modules/${name}`].version, name);
  });

  // The parts of libp2p are released together. A newer one would bring a second copy of the others.
  it('pins the parts of libp2p that it uses only indirectly too', () => {
    const packages: Record<string, { dev?: true }> = JSON.parse(text('package-lock.json')).packages;
    for (const [path, { dev }] of Object.entries(packages)) {
      const name = path.split('node_modules/').at(-1)!;
      if (name.startsWith('@libp2p/') && !dev) assert.ok(name in (manifest.dependencies as object), name);
    }
  });

  it('has a lock file that names no registry', () => {
    assert.ok(!text('package-lock.json').includes('"resolved"'));
  });

  it('removes files from dist/ when their source is deleted', () => {
    assert.match(manifest.scripts.build, / && node ops\/after-build\.js /);
    const dir = tempDir('build');
    for (const folder of ['ops/cli', 'dist/ops/cli']) mkdirSync(join(dir, folder), { recursive: true });
    for (const file of ['ops/cli/main.ts', 'dist/.tsbuildinfo']) writeFileSync(join(dir, file), '');
    for (const name of ['main', 'moved'])
      for (const end of ['js', 'js.map', 'd.ts']) writeFileSync(join(dir, `dist/ops/cli/${name}.${end}`), '');
    const script = fileURLToPath(new URL('../../../ops/after-build.js', import.meta.url));
    execFileSync(process.execPath, [script], { cwd: dir });
    assert.deepEqual(readdirSync(join(dir, 'dist')).sort(), ['.tsbuildinfo', 'ops']);
    assert.deepEqual(readdirSync(join(dir, 'dist/ops/cli')).sort(), ['main.d.ts', 'main.js', 'main.js.map']);
    assert.equal(statSync(join(dir, 'dist/ops/cli/main.js')).mode & 0o777, 0o755);
  });
});
