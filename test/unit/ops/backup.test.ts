/** The races of a backup, each at a chosen moment, and its failures. */
import assert from 'node:assert/strict';
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { mock } from 'node:test';
import { backUp } from '../../../ops/backup/backup.js';
import { restore } from '../../../ops/backup/restore.js';
import { Output } from '../../../ops/cli/output.js';
import { runCli } from '../../../ops/cli/program.js';
import { diskOf, segmentPath } from '../../../shards/stored/journal/directory.js';
import { Erasure } from '../../../shards/stored/journal/erasure.js';
import { DataDirLock } from '../../../shards/stored/journal/lock.js';
import { tempDir } from '../../support/temp-dir.js';

const [FIRST, SECOND] = [1, 2].map((number) => segmentPath('slot-0', number));
const LETTERS = segmentPath('slot-0/dead-letters', 1);
const OTHER = segmentPath('slot-1', 1);
const ARCHIVE = 'archive/tasks-1.db';

describe('a backup', () => {
  let dataDir: string;
  let target: string;
  const append = (name: string, text: string) => fs.appendFileSync(join(dataDir, name), text);
  const copied = (name: string) => fs.readFileSync(join(target, name), 'utf8');
  const run = () => backUp(dataDir, target, { done: 0, total: 0 });
  const restored = (...backups: string[]) =>
    restore(
      backups,
      backups.map(() => tempDir('restored')),
      { done: 0, total: 0 },
    );

  /** Runs `action` before each call of a function of `fs`. */
  function beforeCall(name: 'fstatSync' | 'readSync', action: (call: number) => void): void {
    const real = fs[name] as (...values: unknown[]) => unknown;
    let calls = 0;
    mock.method(fs, name, (...values: unknown[]) => {
      action(++calls);
      return real(...values);
    });
    syncBuiltinESMExports();
  }

  beforeEach(() => {
    dataDir = tempDir("it's ?#%");
    target = tempDir("it's ?#%");
    for (const dir of ['slot-0/dead-letters', 'archive'])
      fs.mkdirSync(join(dataDir, dir), { recursive: true });
    diskOf(dataDir);
    append(FIRST, 'job');
    append(LETTERS, '');
  });
  afterEach(() => {
    mock.reset();
    syncBuiltinESMExports();
  });

  it('has a file that compaction deletes after the cut', async () => {
    const running = run();
    fs.rmSync(join(dataDir, FIRST));
    await running;
    assert.equal(copied(FIRST), 'job');
  });

  it('has a file that begins during the cut', async () => {
    beforeCall('fstatSync', (call) => call === 1 && append(SECOND, 'next'));
    await run();
    assert.equal(copied(SECOND), 'next');
  });

  it('has the journals of two shards at one moment', async () => {
    fs.mkdirSync(join(dataDir, 'slot-1'));
    append(OTHER, 'job');
    beforeCall('fstatSync', (call) => {
      if (call < 20) for (const name of [FIRST, OTHER]) append(name, 'M');
    });
    await run();
    assert.equal(copied(FIRST), copied(OTHER));
  });

  it('lacks what overwrites the padding of a journal after the cut', async () => {
    append(FIRST, '.....');
    const running = run();
    fs.writeFileSync(join(dataDir, FIRST), 'joblater', { flag: 'r+' });
    await running;
    assert.equal(copied(FIRST), 'job.....');
  });

  it('has an archive and a format from after the cut', async () => {
    const database = new DatabaseSync(join(dataDir, ARCHIVE));
    database.exec('PRAGMA auto_vacuum = 2; PRAGMA journal_mode = WAL; CREATE TABLE tasks (id)');
    const running = run();
    database.exec('INSERT INTO tasks VALUES (7)');
    append('format', '3');
    await running;
    database.close();
    const copy = new DatabaseSync(join(target, ARCHIVE));
    assert.deepEqual(copy.prepare('SELECT * FROM tasks, pragma_auto_vacuum', { returnArrays: true }).all(), [
      [7, 2],
    ]);
    copy.close();
    assert.equal(copied('format'), '3');
  });

  it('leaves no file beside a closed archive', async () => {
    const database = new DatabaseSync(join(dataDir, ARCHIVE));
    database.exec('PRAGMA journal_mode = WAL; CREATE TABLE tasks (id)');
    database.close();
    assert.ok((await run()).files[ARCHIVE] > 0);
    assert.deepEqual(fs.readdirSync(join(dataDir, 'archive')), ['tasks-1.db']);
  });

  it('leaves out an archive with a damaged page', async () => {
    const path = join(dataDir, ARCHIVE);
    const database = new DatabaseSync(path);
    database.exec('CREATE TABLE tasks AS SELECT 7 AS id');
    database.close();
    fs.writeFileSync(path, fs.readFileSync(path).fill(0xff, 4096));
    assert.match((await run()).archiveDamage!, /malformed/);
    assert.deepEqual(fs.readdirSync(join(target, 'archive')), []);
  });

  it('shows a bar, reports a damaged archive as a failure, and still restores', async () => {
    append(ARCHIVE, 'damage'.repeat(1000));
    let shown = '';
    const terminal = { isTTY: true, write: (text: string) => (shown += text) };
    assert.equal(
      await runCli(['backup', target, '--data-dir', dataDir], new Output(terminal, terminal, {})),
      1,
    );
    assert.match(shown, /\[\.+\] copied.*backed up.*BACKUP_LACKS_ARCHIVE/s);
    await restored(target);
  });

  it('says that it waits while the node erases deleted tasks', async () => {
    const lock = new DataDirLock(dataDir);
    const erasure = new Erasure(join(dataDir, 'archive'));
    erasure.request();
    let shown = '';
    const write = (text: string) => {
      shown += text;
      if (erasure.begin()) erasure.end();
    };
    const terminal = { isTTY: true, write };
    const exit = await runCli(['backup', target, '--data-dir', dataDir], new Output(terminal, terminal, {}));
    lock.release();
    assert.equal(exit, 0);
    assert.match(shown, /waiting .* to erase deleted tasks.*backed up/s);
    assert.doesNotMatch(shown, /may hold the payloads/);
  });

  it('is refused by a node and by a restore until it has finished', async () => {
    const running = run();
    assert.throws(() => new DataDirLock(target), { code: 'BACKUP_INCOMPLETE' });
    await assert.rejects(restored(target), { code: 'BACKUP_INCOMPLETE' });
    await running;
  });

  it('leaves nothing after an error', async () => {
    beforeCall('readSync', () => assert.fail('a broken disk'));
    await assert.rejects(run(), /a broken disk/);
    assert.deepEqual(fs.readdirSync(target), []);
  });

  it('overwrites nothing', async () => {
    await run();
    await assert.rejects(run(), /is not empty/);
    await assert.rejects(restore([target], [dataDir], { done: 0, total: 0 }), /is not empty/);
    assert.equal(copied(FIRST), fs.readFileSync(join(dataDir, FIRST), 'utf8'));
  });

  it('is not restored as two nodes, nor with a file cut short', async () => {
    await run();
    await assert.rejects(restored(target, target), /of the same node/);
    fs.truncateSync(join(target, FIRST), 1);
    await assert.rejects(restored(target), { code: 'BACKUP_INCOMPLETE', message: new RegExp(FIRST) });
  });
});
