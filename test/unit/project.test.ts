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

  it('is the ES module package flowbus, with an MIT licence and a changelog entry', () => {
    assert.deepEqual([manifest.name, manifest.type, manifest.license], ['flowbus', 'module', 'MIT']);
    assert.match(text('LICENSE'), /^MIT License\n/);
    assert.ok(text('CHANGELOG.md').includes(`\n## ${manifest.version}\n`));
  });

  it('names the version of package.json wherever a file must repeat it', () => {
    const lock = JSON.parse(text('package-lock.json'));
    assert.deepEqual([lock.version, lock.packages[''].version], [manifest.version, manifest.version]);
    assert.equal(parse(text('docs/openapi.yaml')).info.version, manifest.version, 'docs/openapi.yaml');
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

  it('compiles in strict mode', () => {
    const { compilerOptions } = JSON.parse(text('tsconfig.json')) as {
      compilerOptions: Record<string, unknown>;
    };
    const { strict, module, outDir } = compilerOptions;
    assert.deepEqual([strict, module, outDir], [true, 'NodeNext', 'dist']);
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

  it('runs the README commands, lint and type check in .ci/run', () => {
    assert.match(text('README.md'), /^npm ci && npm start\b/m);
    assert.match(text('README.md'), /^npm ci && npm test\b/m);
    const steps = ['npm ci --ignore-scripts', 'npm run lint', 'npm run typecheck', 'npm test'];
    for (const step of steps) {
      assert.match(text('.ci/run'), new RegExp(`^(step '.*'|suite) ${step}\\b`, 'm'));
      const [, script] = /^npm (?:run )?(\w+)$/.exec(step) ?? [];
      if (script !== undefined) assert.ok(script in manifest.scripts, script);
    }
  });

  it('runs npm test on macOS in its workflow', () => {
    const { macos } = parse(text('.github/workflows/ci.yml')).jobs;
    assert.deepEqual([macos['runs-on'], macos.steps.at(-1).run], ['macos-latest', 'npm ci && npm test']);
  });

  it('runs .ci/run in its workflow, and --release for a tag or a start by hand', () => {
    const { on, permissions, jobs } = parse(text('.github/workflows/ci.yml'));
    assert.deepEqual(Object.keys(on), ['push', 'pull_request', 'workflow_dispatch']);
    assert.deepEqual(permissions, { contents: 'read' });
    assert.match(jobs.check.env.IS_RELEASE, /== 'tag' \|\| .* == 'workflow_dispatch'/);
    const steps: { run?: string }[] = jobs.check.steps;
    assert.deepEqual(
      steps.filter(({ run }) => run?.startsWith('.ci/run')),
      [
        { if: "env.IS_RELEASE != 'true'", run: '.ci/run' },
        { if: "env.IS_RELEASE == 'true'", run: '.ci/run --release' },
      ],
    );
  });
});
