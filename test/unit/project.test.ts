import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { parse } from 'yaml';

/** Reads a file of the checkout. This test runs from dist/test/unit/. */
const text = (path: string) => readFileSync(new URL(`../../../${path}`, import.meta.url), 'utf8');
const filesBelow = (folder: string) =>
  readdirSync(new URL(`../../../${folder}`, import.meta.url), { recursive: true, encoding: 'utf8' });

describe('the project', () => {
  const manifest = JSON.parse(text('package.json')) as Record<string, unknown>;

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
});
