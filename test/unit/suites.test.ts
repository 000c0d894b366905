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

/** Prints the files of each suite, as mocha finds them. */
const LOOK_UP = `
  const { lookupFiles } = require('mocha/lib/cli/lookup-files.js');
  const find = (patterns) => patterns.flatMap((pattern) => lookupFiles(pattern, ['js']));
  const suites = process.argv.slice(1).map((name) => {
    process.env.SUITE = name;
    delete require.cache[require.resolve('./.mocharc.cjs')];
    const { spec, ignore } = require('./.mocharc.cjs');
    const ignored = find(ignore);
    return [name, { files: find(spec).filter((file) => !ignored.includes(file)) }];
  });
  console.log(JSON.stringify(Object.fromEntries(suites)));
`;

describe('.ci/run', () => {
  /** The suites that the script runs. `npm test` runs `quick`. */
  let suites: Record<string, { files: string[] }>;
  const sources = readdirSync(join(ROOT, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.ts'))
    .map((path) => ({ built: `dist/test/${path.replace(/ts$/, 'js')}`, text: read(`test/${path}`) }));

  before(() => {
    const names = [...read('.ci/run').matchAll(/^ *(?:mocha |suite env SUITE=)([\w-]+)/gm)].map(
      ([, name]) => name,
    );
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

  it('looks for long tests, and for those that run alone, once in every suite that leaves them out', () => {
    const filesOf = (...names: string[]) => names.flatMap((name) => suites[name].files).sort();
    const chaos = ['faults', 'chaos-1', 'chaos-2', 'chaos-3'];
    assert.deepEqual(filesOf('cluster', 'long', 'seeds'), filesOf('quick', 'integration', ...chaos));
    assert.deepEqual(filesOf('alone'), filesOf(...chaos));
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

  it('refuses an unknown part', () => {
    for (const args of [['--release'], [''], ['quick', 'more']]) {
      const { status, stderr } = spawnSync(join(ROOT, '.ci/run'), args, { encoding: 'utf8' });
      assert.equal(status, 2);
      assert.match(stderr, /^usage: /);
    }
  });

  it('has commands for each part, and the workflow runs the same parts', () => {
    const script = read('.ci/run');
    const [everyChange, releaseOnly] = [...script.matchAll(/^[A-Z_]+=\((.*)\)$/gm)].map(([, list]) =>
      list.split(' '),
    );
    const all = [...everyChange, ...releaseOnly];
    assert.deepEqual(
      [...script.matchAll(/^ {4}([\w-]+)\)$/gm)].map(([, part]) => part),
      all,
    );
    const lists = [...read('.github/workflows/ci.yml').matchAll(/'(\[.*\])'/g)];
    assert.deepEqual(
      lists.map(([, list]) => JSON.parse(list)),
      [all, everyChange],
    );
  });
});
