import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, realpathSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { commitOf, runToEnd, Worktree } from '../../../bench/worktree.js';
import { tempDir } from '../../support/temp-dir.js';

/** One build records the commit's content, and the other never ends. */
const BUILD = `node -e "require('node:fs').writeFileSync('built', require('node:fs').readFileSync('content'))"`;
const ENDLESS = 'node -e "setInterval(() => {}, 1000)"';

const NEVER = new AbortController().signal;

describe('a worktree (long)', function () {
  this.timeout(60_000);
  let own: string;
  let root: string;
  let before: string | undefined;

  function git(...args: string[]): string {
    const as = ['-c', 'user.name=someone', '-c', 'user.email=someone@example.com'];
    return execFileSync('git', [...as, ...args], { cwd: root, encoding: 'utf8' }).trim();
  }

  function commit(content: string, build: string, locked = '{}'): string {
    writeFileSync(join(root, 'package.json'), JSON.stringify({ scripts: { build } }));
    writeFileSync(join(root, 'package-lock.json'), locked);
    writeFileSync(join(root, 'content'), content);
    git('add', '--force', 'package.json', 'package-lock.json', 'content');
    git('commit', '--quiet', '--message', content);
    return git('rev-parse', 'HEAD');
  }

  beforeEach(() => {
    own = realpathSync(tempDir('worktree'));
    before = process.env.TMPDIR;
    process.env.TMPDIR = join(own, 'temporary');
    root = join(own, 'checkout');
    for (const folder of [process.env.TMPDIR, root]) mkdirSync(folder);
    git('init', '--quiet');
    mkdirSync(join(root, 'node_modules'));
    writeFileSync(join(root, 'node_modules', 'installed'), '');
  });
  afterEach(() => {
    if (before === undefined) delete process.env.TMPDIR;
    else process.env.TMPDIR = before;
  });

  function assertNothingLeft(): void {
    // On Node 22, npm keeps a cache of its own there.
    const left = readdirSync(join(own, 'temporary')).filter((name) => name !== 'node-compile-cache');
    assert.deepEqual(left, []);
    assert.equal(git('worktree', 'list').split('\n').length, 1);
  }

  it('builds the commit with the modules of the checkout, and leaves nothing behind', async () => {
    const first = commit('first', BUILD);
    commit('second', BUILD);
    writeFileSync(join(root, 'content'), 'changed');
    const worktree = await Worktree.build(root, first, NEVER, () => {});
    const built = (await runToEnd({ cwd: worktree.path }, 'cat', 'built')).out;
    assert.equal(built, 'first');
    assert.ok(existsSync(join(worktree.path, 'node_modules', 'installed')));
    await worktree.remove();
    assertNothingLeft();
    // Removing the worktree must not follow the link to node_modules.
    assert.ok(existsSync(join(root, 'node_modules', 'installed')));
  });

  it('installs the packages of a commit that has another lock file', async () => {
    const old = commit('old', BUILD, '{"lockfileVersion":3,"packages":{}}');
    commit('new', BUILD);
    const worktree = await Worktree.build(root, old, NEVER, () => {});
    const has = ['built', 'node_modules/installed'].map((file) => existsSync(join(worktree.path, file)));
    await worktree.remove();
    assert.deepEqual(has, [true, false]);
  });

  it('leaves nothing when the build fails, or is interrupted', async () => {
    const broken = commit('broken', 'exit 7');
    await assert.rejects(
      Worktree.build(root, broken, NEVER, () => {}),
      /"npm run build --silent" ended with/,
    );
    assertNothingLeft();
    const endless = commit('endless', ENDLESS);
    const interruption = new AbortController();
    const building = Worktree.build(root, endless, interruption.signal, () => {});
    setTimeout(() => interruption.abort(), 500);
    await assert.rejects(building, { name: 'AbortError' });
    assertNothingLeft();
  });

  it('resolves commit names, and returns null for unknown ones', async () => {
    const only = commit('only', BUILD);
    assert.equal(await commitOf(root, 'HEAD'), only);
    assert.equal(await commitOf(root, only.slice(0, 8)), only);
    for (const name of ['no-such', '--help', 'HEAD~9', '']) assert.equal(await commitOf(root, name), null);
    assert.equal(await commitOf(own, 'HEAD'), null);
  });
});
