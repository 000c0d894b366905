import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { needsLinux } from '../support/linux.js';

/** dist/test/unit/ → the checkout. */
const ROOT = fileURLToPath(new URL('../../../', import.meta.url));
const read = (path: string): string => readFileSync(join(ROOT, path), 'utf8');

/** Prints the files of each suite, as mocha finds them, and its filter of titles. */
const LOOK_UP = `
  const { lookupFiles } = require('mocha/lib/cli/lookup-files.js');
  const find = (patterns) => patterns.flatMap((pattern) => lookupFiles(pattern, ['js']));
  const suites = process.argv.slice(1).map((name) => {
    process.env.SUITE = name;
    delete require.cache[require.resolve('./.mocharc.cjs')];
    const { spec, ignore, grep, fgrep } = require('./.mocharc.cjs');
    const ignored = find(ignore);
    return [name, { files: find(spec).filter((file) => !ignored.includes(file)), filter: grep ?? fgrep }];
  });
  console.log(JSON.stringify(Object.fromEntries(suites)));
`;

describe('.ci/run', () => {
  /** The suites that the script runs. `npm test` runs `quick`. */
  let suites: Record<string, { files: string[]; filter?: string }>;
  const forEveryChange = read('.ci/run').replace(/^if \$release; then\n.*?^(else|fi)$/gms, '');
  const sources = readdirSync(join(ROOT, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.ts'))
    .map((path) => ({ built: `dist/test/${path.replace(/ts$/, 'js')}`, text: read(`test/${path}`) }));

  before(() => {
    const names = [...read('.ci/run').matchAll(/^ *suite env SUITE=(\w+)/gm)].map(([, name]) => name);
    const args = ['--eval', LOOK_UP, 'quick', ...new Set(names)];
    suites = JSON.parse(execFileSync(process.execPath, args, { cwd: ROOT, encoding: 'utf8' }));
  });

  it('runs every test file for a release', () => {
    const run = Object.values(suites).flatMap(({ files }) => files);
    const isImported = (file: string): boolean =>
      sources.some(({ text }) => text.includes(`/${basename(file)}'`));
    const tests = sources.filter(
      ({ built, text }) => built.endsWith('.test.js') || (/^describe\(/m.test(text) && !isImported(built)),
    );
    assert.ok(tests.length > 0);
    assert.deepEqual(
      tests.map(({ built }) => built).filter((file) => !run.includes(file)),
      [],
    );
  });

  it('looks for long tests once in every suite that leaves them out', () => {
    const { quick, chaos, cluster, long } = suites;
    assert.deepEqual([...cluster.files, ...long.files].sort(), [...quick.files, ...chaos.files].sort());
  });

  it('runs the long tests of clusters for every change', () => {
    assert.match(forEveryChange, /^suite env SUITE=cluster npx mocha$/m);
    assert.equal(suites.cluster.filter, '(long)');
    for (const file of [
      'unit/shards/cluster/mailbox-copies',
      'unit/shards/cluster/voting',
      'unit/shards/cluster/majority',
      'unit/shards/cluster/retiring',
      'simulation/simulation',
      'integration/tasks/cost',
    ])
      assert.ok(suites.cluster.files.includes(`dist/test/${file}.test.js`), file);
  });

  it('runs all tests of the wire on Node.js 24 and 26 for every change', () => {
    for (const version of [24, 26])
      assert.ok(forEveryChange.includes(`\nsuite env SUITE=wire "$NODE_${version}" `), `Node.js ${version}`);
    const files = suites.quick.files.filter((file) => file.includes('/unit/discovery/network/'));
    assert.deepEqual([suites.wire.files.sort(), suites.wire.filter], [files.sort(), undefined]);
  });

  it('runs a sample on Node.js 26 and an imitated Mac for every change, and all of npm test for a release', () => {
    assert.match(forEveryChange, /^ *on_node 26 SUITE=systems$/m);
    assert.match(forEveryChange, /^ *suite env SUITE=systems LIKE=darwin /m);
    assert.ok(suites.systems.files.includes('dist/test/integration/broker/history.test.js'));
    for (const version of [22, 24, 26])
      assert.ok(read('.ci/run').includes(`  on_node ${version} SUITE=quick\n`), `Node.js ${version}`);
    assert.match(read('.ci/run'), /^ *suite env SUITE=quick LIKE=darwin /m);
  });

  it('gets the imitation through LIKE, also in the processes that tests start', function () {
    needsLinux(this, 'the imitation');
    const code = `require('./.mocharc.cjs'); child_process.execFileSync(process.execPath, ['-p', 'process.platform']) + process.platform`;
    const env = { ...process.env, LIKE: 'darwin', LIKE_TMP: tmpdir() };
    assert.equal(
      execFileSync(process.execPath, ['-p', code], { cwd: ROOT, env, encoding: 'utf8' }),
      'darwin\ndarwin\n',
    );
  });

  it('runs ten to fifteen files of faults for every change, and a release runs these too', () => {
    const { faults, chaos } = suites;
    assert.ok(faults.files.length >= 10 && faults.files.length <= 15, String(faults.files.length));
    assert.deepEqual(
      faults.files.filter((file) => !chaos.files.includes(file)),
      [],
    );
  });

  it('builds only once, in npm test', () => {
    const { scripts } = JSON.parse(read('package.json'));
    const run = [...read('.ci/run').matchAll(/^ *(?:step|suite) .*npm (?:run )?([\w:]+)/gm)].map(
      ([, name]) => name,
    );
    assert.deepEqual(
      run.filter((name) => name === 'build' || scripts[name]?.includes('npm run build')),
      ['test'],
    );
  });

  it('refuses an unknown argument', () => {
    for (const args of [['--quick'], [''], ['--release', 'more']]) {
      const { status, stderr } = spawnSync(join(ROOT, '.ci/run'), args, { encoding: 'utf8' });
      assert.deepEqual([status, stderr], [2, 'usage: .ci/run [--release]\n']);
    }
  });
});
