import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import {
  createSocketsDir,
  removeSocketsDir,
  removeStaleSocketsDirs,
} from '../../../../../shards/primary/processes/sockets-dir.js';
import { tempDir } from '../../../../support/temp-dir.js';

describe('the sockets directory', () => {
  let base: string;

  beforeEach(() => {
    base = tempDir('test');
  });

  /** Writes an owner file without holding it, as on a file system without locks. */
  function rewriteOwner(directory: string, change: object): void {
    const file = join(directory, 'owner.json');
    const owner = { ...JSON.parse(readFileSync(file, 'utf8')), isHeld: false, ...change };
    writeFileSync(file, JSON.stringify(owner));
  }

  it('is private, short, and stays while its owner lives', () => {
    const directory = createSocketsDir(base);
    assert.equal(statSync(directory).mode & 0o777, 0o700);
    assert.ok(directory.length - base.length <= 24);
    assert.deepEqual(removeStaleSocketsDirs(base), []);
    removeSocketsDir(directory);
    assert.ok(!existsSync(directory));
    removeSocketsDir(directory);
  });

  it('is stale when its owner is dead, or another process has that pid now', () => {
    const dead = spawnSync(process.execPath, ['-e', '']).pid;
    const ofDead = createSocketsDir(base);
    rewriteOwner(ofDead, { pid: dead });
    writeFileSync(join(ofDead, '0.sock'), '');
    const ofReused = createSocketsDir(base);
    rewriteOwner(ofReused, { start: 1 });
    assert.deepEqual(removeStaleSocketsDirs(base).sort(), [ofDead, ofReused].sort());
    assert.ok(!existsSync(ofDead) && !existsSync(ofReused));
  });

  it('is left alone when its owner is in another pid namespace', () => {
    const directory = createSocketsDir(base);
    rewriteOwner(directory, { pid: 4_000_000, namespace: 1 });
    assert.deepEqual(removeStaleSocketsDirs(base), []);
  });

  it('is stale when its owner was killed in another container', () => {
    const module = new URL('../../../../../shards/primary/processes/sockets-dir.js', import.meta.url).href;
    const code = `const { createSocketsDir } = await import(${JSON.stringify(module)});
      createSocketsDir(${JSON.stringify(base)}); process.kill(process.pid, 'SIGKILL')`;
    spawnSync(process.execPath, ['--input-type=module', '-e', code]);
    const [name] = readdirSync(base);
    const directory = join(base, name);
    rewriteOwner(directory, { namespace: 1, isHeld: true });
    assert.deepEqual(removeStaleSocketsDirs(base), [directory]);
  });

  it('may lack an owner file only while it is new', () => {
    const directory = join(base, 'flowbus-run-abcdef');
    mkdirSync(directory);
    writeFileSync(join(directory, 'owner.json'), 'null');
    assert.deepEqual(removeStaleSocketsDirs(base), []);
    const old = new Date(Date.now() - 120_000);
    utimesSync(directory, old, old);
    assert.deepEqual(removeStaleSocketsDirs(base), [directory]);
  });

  it('is not confused with other files and directories', () => {
    mkdirSync(join(base, 'flowbus-run-abcdef0'));
    mkdirSync(join(base, 'other'));
    writeFileSync(join(base, 'flowbus-run-ghijkl'), '');
    assert.deepEqual(removeStaleSocketsDirs(base), []);
  });
});
