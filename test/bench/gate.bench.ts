import assert from 'node:assert/strict';
import { appendFileSync, cpSync, mkdirSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { verdictLines } from '../../bench/comparison.js';
import { LAST_RELEASE, runGate } from '../../bench/gate.js';
import { judgePaired } from '../../bench/limits.js';
import { commitOf, type Ended, runToEnd } from '../../bench/worktree.js';
import { tempDir } from '../support/temp-dir.js';

/** dist/test/bench/gate.bench.js → the checkout. */
const ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const TINY = ['--only', 'request', '--seconds', '0.3', '--warmup', '0.1', '--shards', '1'];
/** The time limit of one gate (ms). It includes building the commit on a slow machine. */
const LIMIT = 240_000;
/** Blocks each shard for 20 ms at a time. An answer then takes far longer than any noise could explain. */
const BRAKE = `
setInterval(() => {
  for (const end = performance.now() + 20; performance.now() < end; );
}, 2);
`;

const SETTINGS = '-c user.name=test -c user.email=test@example.com -c commit.gpgsign=false'.split(' ');

/** A bench that answers at once. Each figure is `value`, and it does not know the scenario `unknown`. */
function mockBench(value: number, unknown: string): string {
  return `
const [scenario, , of, flag, size] = process.argv.slice(2);
if (scenario === '${unknown}') process.exit(2);
if (process.argv[3] === '--base') {
  // Only the tree's bench measures in bursts. It gets the base's folder, and for tasks it may find Redis.
  if (!require('node:fs').existsSync(of + '/dist/bench/main.js') || __filename.startsWith(of)) process.exit(1);
  if (!require('node:child_process').spawnSync('true').error !== (scenario === 'tasks')) process.exit(1);
  const figures = [{ name: 'tasks', paired: { ratio: 0.5, low: 0.4, high: 0.6 } }];
  console.log(JSON.stringify({ results: [{ scenario, case: 'case: flowbus against base', figures }] }));
  process.exit();
}
// A real bench skips another broker only if its program gives ENOENT.
if (require('node:child_process').spawnSync('true').error?.code !== 'ENOENT') process.exit(1);
const conditions = flag === '--payload' ? { 'payload bytes': Number(size) } : {};
const figures = [{ name: 'delivered', median: ${value} }];
console.log(JSON.stringify({ results: [{ scenario, case: of, conditions, figures }] }));
`;
}

describe('the measurements of the gate', () => {
  it('cover 4 KiB, pair requests, tasks and the mesh, start another broker only for tasks, and skip what the base lacks', async () => {
    const root = tempDir('gate-mock');
    const main = join(root, 'dist', 'bench', 'main.js');
    for (const folder of ['dist/bench', 'node_modules']) mkdirSync(join(root, folder), { recursive: true });
    writeFileSync(join(root, 'package.json'), '{ "scripts": { "build": "true" } }');
    writeFileSync(join(root, 'package-lock.json'), '{}');
    writeFileSync(main, mockBench(100, 'latency'));
    for (const args of [['init'], ['add', '--force', '.'], ['commit', '--no-verify', '-m', 'Add a bench']]) {
      const { code, lastError } = await runToEnd({ cwd: root }, 'git', ...SETTINGS, ...args);
      assert.equal(code, 0, lastError);
    }
    writeFileSync(main, mockBench(50, ''));

    const log: string[] = [];
    const options = { tolerance: 10, pairs: 1, only: null, seconds: null, warmup: null, shards: null };
    const verdict = await runGate(root, 'HEAD', options, AbortSignal.timeout(LIMIT), (line) =>
      log.push(line),
    );
    assert.deepEqual(
      verdictLines(verdict)
        .slice(1, 4)
        .map((line) => line.replace(/ +0\.50 ×.*:/, '')),
      [
        'throughput 1:1: delivered messages WORSE',
        'throughput 1:1, 4 KiB: delivered messages WORSE',
        'throughput 1:10: delivered messages WORSE',
      ],
    );
    assert.deepEqual(
      verdict.paired!.map(({ name, verdict }) => `${name} ${verdict}`),
      ['request', 'tasks', 'mesh'].map((name) => `${name} case, against base: finished tasks WORSE`),
    );
    assert.match(log.join('\n'), /the limits against BullMQ are skipped/);
    assert.match(log.join('\n'), /latency --rate 20000 is skipped, the base does not know it/);
  });
});

describe('the gate', function () {
  this.timeout(2 * LIMIT + 20_000);
  let own: string;
  let tree: string;

  async function run(program: string, ...args: string[]): Promise<Ended> {
    return runToEnd({ cwd: tree, signal: AbortSignal.timeout(LIMIT) }, program, ...args);
  }

  /** Only several pairs can prove a loss, but one is enough to pass. */
  function gate(tolerance: number, pairs: number): Promise<Ended> {
    const main = join(tree, 'dist', 'bench', 'main.js');
    const flags = ['--tolerance', String(tolerance), '--pairs', String(pairs)];
    return run(process.execPath, main, 'gate', '--base', 'HEAD', ...flags, ...TINY);
  }

  /**
   * Clones this checkout with its build, and slows down the shards. The gate builds its base from HEAD, whose build
   * script here only copies that build.
   */
  before(async () => {
    own = tempDir('gate');
    tree = join(own, 'tree');
    const { code, lastError } = await runToEnd(
      { cwd: own },
      'git',
      'clone',
      '--quiet',
      '--shared',
      ROOT,
      tree,
    );
    assert.equal(code, 0, lastError);
    for (const [program, ...args] of [
      ['npm', 'pkg', 'set', `scripts.build=cp -R '${join(ROOT, 'dist')}' dist`],
      ['git', ...SETTINGS, 'commit', '--no-verify', '-am', 'Copy the build'],
    ]) {
      const { code, lastError } = await run(program, ...args);
      assert.equal(code, 0, lastError);
    }
    symlinkSync(join(ROOT, 'node_modules'), join(tree, 'node_modules'));
    cpSync(join(ROOT, 'dist'), join(tree, 'dist'), { recursive: true });
    appendFileSync(join(tree, 'dist', 'programs', 'shard', 'main.js'), BRAKE);
  });

  it('exits with 3 for a slower broker, and with 0 if the tolerance allows it', async () => {
    const before = readdirSync(tmpdir());
    const slower = await gate(100, 5);
    assert.equal(slower.code, 3, slower.lastError);
    assert.match(slower.out, /^request 1 outstanding, against base: .*P50.* WORSE$/m);
    const allowed = await gate(1_000_000, 1);
    assert.equal(allowed.code, 0, allowed.lastError);
    assert.match(allowed.out, /^request .*P50.* ok$/m);
    assert.doesNotMatch(allowed.out, /WORSE/);
    assert.deepEqual(readdirSync(tmpdir()), before);
    assert.equal((await run('git', 'worktree', 'list')).out.trim().split('\n').length, 1);
  });

  it('measures tasks on the broker of each side, and passes no loss that one run cannot prove', async () => {
    // The slowed broker would take long to finish 256 tasks, so this runs only the gate's case of one task alone.
    const main = join(tree, 'dist', 'bench', 'main.js');
    const alone = ['tasks', '--base', ROOT, '--outstanding', '1', '--durable', '0', '--json'];
    const brief = ['--runs', '1', '--seconds', '1.2', '--warmup', '0.3', '--shards', '1'];
    const { code, out, lastError } = await run(process.execPath, main, ...alone, ...brief);
    assert.equal(code, 0, lastError);
    const p50s = judgePaired(JSON.parse(out), 0.1).filter(({ name }) => name.endsWith('P50'));
    assert.match(p50s.at(-1)!.name, /against base/);
    for (const { name, paired, verdict } of p50s) {
      assert.ok(paired!.ratio < 0.7, `${name}: ${paired!.ratio}`);
      assert.equal(verdict, 'unsure', name);
    }
  });

  it('compares with the last release by default, and shows the P99 without a verdict', async function () {
    if ((await commitOf(ROOT, LAST_RELEASE)) === null) this.skip();
    const main = join(tree, 'dist', 'bench', 'main.js');
    const args = [main, 'gate', '--tolerance', '100', '--pairs', '5', ...TINY];
    const { code, out, lastError } = await runToEnd({ cwd: tree }, process.execPath, ...args);
    assert.equal(code, 3, lastError);
    assert.match(out, new RegExp(`^the working tree against ${LAST_RELEASE}$`, 'm'));
    assert.match(out, /^request .*P50.* WORSE$/m);
    assert.match(out, /^request .*P99.* only shown$/m);
  });
});
