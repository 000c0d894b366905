import assert from 'node:assert/strict';
import fs, { mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { mock } from 'node:test';
import { generatedId } from '../../../../../lib/wire/task-ids.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { Database } from '../../../../../shards/stored/archive/database.js';
import { usedBytes } from '../../../../../shards/stored/archive/lookups.js';
import { digestOf, removedTurnsIn } from '../../../../../shards/stored/archive/removed-turns.js';
import { tombstoneOf } from '../../../../../shards/stored/archive/rows.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { until } from '../../../../support/until.js';
import { DAY, Disk, recordOf, rowOf } from './disk.js';

const LIMIT = 1024 * 1024;
const bytes = 50_000;
const OPEN = recordOf('open', { state: 'asking', endedAt: null });

describe('the retention of archived tasks', () => {
  /** These tasks are older than `taskAge`, unless `given` says otherwise. */
  const fill = async (disk: Disk, name: string, isRead = true, given = {}): Promise<void> => {
    for (let i = 0; i < 30; i++) {
      const record = recordOf(`${name}-${i}`, { endedAt: Date.now() - 2 * DAY, ...given });
      await disk.add(rowOf(record, { bytes, isRead }));
    }
  };
  const young = () => ({ endedAt: Date.now() });

  it('evicts read results from the largest mailbox, old unread ones last, and logs what is lost', async () => {
    const disk = new Disk(LIMIT);
    const endedAt = Date.now() - 3 * DAY;
    await disk.add(rowOf(recordOf('quiet', { to: 'capability:quiet', endedAt }), { bytes }));
    const [, readLater] = await disk.add(
      ...['unread', 'read-later'].map((id) => rowOf(recordOf(id, { endedAt }), { bytes, isRead: false })),
    );
    await disk.archive.run('markRead', [readLater]);
    await fill(disk, 'busy');
    const kept = (): string[] => disk.ids.filter((id) => !/\d/.test(id) || /-(0|29)$/.test(id));
    assert.deepEqual(kept(), ['busy-29', 'quiet', 'unread']);
    assert.equal(disk.counters[C.evictedUnread], 0);
    await fill(disk, 'flood', false);
    assert.deepEqual(kept(), ['flood-29']);
    assert.ok(disk.archive.read(usedBytes)! <= 1.01 * LIMIT);
    disk.retention.check();
    assert.match(disk.warnings[0], /is full.*"capability:a":\{"read":31,"unread":1\d\}/);
    await until('the end of the sweep', () => disk.calls.includes('vacuum'));
  });

  it('keeps unread results and chosen ids for taskAge, and then refuses', async () => {
    const disk = new Disk(LIMIT);
    const [spent, spentLater, unread] = [generatedId(), generatedId(), generatedId()];
    const seqs = await disk.add(
      ...[spentLater, 'chosen-read-later', unread].map((id) => rowOf(recordOf(id), { isRead: false })),
      ...[spent, 'auto-renew-17', 'of-format-4'].map((id) => rowOf(recordOf(id))),
    );
    await disk.archive.run('markRead', seqs.slice(0, 2));
    disk.archive.read((db) => db.run("UPDATE tasks SET worth = 0 WHERE id = 'of-format-4'"));
    await assert.rejects(fill(disk, 'order', true, young()), {
      code: 'JOURNAL_FULL',
      message: /archive of node a is full.*Raise archiveSize/,
    });
    assert.deepEqual(
      disk.ids.filter((id) => !/^order-[1-9]/.test(id)),
      [unread, 'auto-renew-17', 'chosen-read-later', 'of-format-4', 'order-0'].sort(),
    );
  });

  it('evicts the read children of a parent that is done, but not of one that may be retried', async () => {
    const disk = new Disk(LIMIT);
    const [failed, done] = [recordOf('failed', { state: 'failed' }), recordOf('done')];
    for (const parent of [failed, done]) disk.parents.set(parent.address, parent);
    await disk.add(rowOf(recordOf('needed', { parent: failed.address }), { bytes }));
    await fill(disk, 'child', true, { ...young(), parent: done.address });
    assert.ok(disk.ids.includes('needed') && !disk.ids.includes('child-0'));
  });

  afterEach(() => {
    mock.reset();
    syncBuiltinESMExports();
  });

  it('keeps its tasks and its size while another program fills the disk', async () => {
    const disk = new Disk();
    await fill(disk, 'old', false);
    const size = disk.archive.read(usedBytes)!;
    mock.method(fs, 'statfsSync', () => ({ bavail: 200, frsize: 1024 }));
    syncBuiltinESMExports();
    disk.retention.check();
    await until('the end of the sweep', () => disk.calls.includes('vacuum'));
    assert.equal(disk.ids.length, 30);
    for (const name of 'abcd') await fill(disk, name, false);
    assert.ok(
      disk.ids.length >= 28 && disk.archive.read(usedBytes)! <= size + bytes,
      `${disk.ids.length} tasks`,
    );
  });

  it('holds the write lock during each checkpoint', async () => {
    const disk = new Disk();
    await fill(disk, 'a');
    const refusals: unknown[] = [];
    for (const method of ['exec', 'all'] as const) {
      const original = Database.prototype[method];
      mock.method(Database.prototype, method, function (this: Database, sql: string) {
        const write = () => new DatabaseSync(this.path).exec('BEGIN IMMEDIATE; ROLLBACK');
        if (sql.includes('wal_checkpoint')) refusals.push(assert.throws(write, /database is locked/));
        return Reflect.apply(original, this, [sql]);
      });
    }
    await disk.archive.run('vacuum');
    assert.equal(refusals.length, 1);
  });

  it('warns if the file of the archive is empty', async () => {
    const dataDir = tempDir('archive');
    await new Disk(LIMIT, dataDir).add(rowOf(recordOf('a')));
    writeFileSync(join(dataDir, 'archive', 'tasks-2.db'), '');
    assert.match(new Disk(LIMIT, dataDir).warnings.join(), /its file is empty/);
  });

  it('evicts the tasks of a mailbox that has left before all others', async () => {
    const disk = new Disk(LIMIT);
    await disk.add(rowOf(recordOf('spare', { to: 'capability:left' }), { bytes }));
    await disk.archive.run('setSpare', 'capability:left', true);
    await fill(disk, 'busy');
    assert.ok(!disk.ids.includes('spare'));
  });

  it('refuses new tasks rather than evict the children of an open parent', async () => {
    const disk = new Disk(LIMIT);
    disk.parents.set(OPEN.address, OPEN);
    await assert.rejects(fill(disk, 'child', true, { parent: OPEN.address }), { code: 'JOURNAL_FULL' });
    assert.ok(disk.ids.includes('child-0'));
  });

  it('expires old tasks, unless a parent is open or can be retried', async () => {
    const disk = new Disk();
    const endedAt = Date.now() - 31 * DAY;
    for (const parent of [OPEN, recordOf('failed', { state: 'failed' }), recordOf('done')]) {
      disk.parents.set(parent.address, parent);
      await disk.add(rowOf(recordOf(`of-${parent.id}`, { parent: parent.address, endedAt })));
    }
    await disk.add(
      rowOf(recordOf('old', { endedAt })),
      rowOf(recordOf('young', { endedAt: endedAt + 2 * DAY })),
    );
    disk.retention.check();
    await until('the sweep', () => !disk.ids.includes('old'));
    assert.deepEqual(disk.ids, ['of-failed', 'of-open', 'young']);
  });

  it('keeps an expired turn for an open task that came before its expiry, and while a node is silent', async () => {
    const endedAt = Date.now() - 32 * DAY;
    const openAfter = (days: number, conversation: string, tenant?: string) =>
      recordOf('open', { state: 'asking', conversation, tenant, createdAt: endedAt + days * DAY });
    const cycles = ['earlier', 'foreign', 'late', 'needed'];
    for (const silent of [[], ['b']]) {
      const disk = new Disk();
      disk.silent = silent;
      disk.open = [
        openAfter(-1, 'earlier'),
        openAfter(1, 'foreign', 'acme'),
        openAfter(31, 'late'),
        openAfter(29, 'needed'),
      ];
      await disk.add(
        ...cycles.map((id) => rowOf(recordOf(id, { conversation: id, endedAt }))),
        rowOf(recordOf('old', { endedAt })),
      );
      disk.retention.check();
      await until('the sweep', () => !disk.ids.includes('old'));
      assert.deepEqual(disk.ids, silent.length > 0 ? cycles : ['needed']);
    }
  });

  it('keeps the links of evicted turns within their portion, and without their names, until archiveAge', async () => {
    const disk = new Disk(LIMIT);
    const endedAt = Date.now() - 3 * DAY;
    const cycles = Array.from({ length: 600 }, (_, i) =>
      recordOf(`secret-${i}`, { conversation: `secret-${i}`, endedAt: endedAt + i }),
    );
    const gapsOf = (at: number) => {
      const query = { mailbox: '', conversation: digestOf(cycles[at]), after: 0, upTo: Date.now() };
      return disk.archive.read(removedTurnsIn, { op: 'removed-turns', ...query })!.map(({ gap }) => gap);
    };
    await disk.add(...cycles.map((cycle) => rowOf(cycle)));
    await fill(disk, 'busy');
    assert.deepEqual([gapsOf(0), gapsOf(599)], [[], ['evicted']]);
    assert.doesNotMatch(String(disk.archive.read((db) => db.all('SELECT * FROM removed_turns'))), /secret/);
    await disk.archive.run('forgetRemovedTurns', Date.now(), LIMIT);
    assert.deepEqual(gapsOf(599), []);
  });

  it('overwrites a deleted task, and gives its room back to the disk', async () => {
    const disk = new Disk();
    const record = recordOf('my-secret', { labels: { user: 'my-secret' } });
    const folder = join(disk.archive.dataDir!, 'archive');
    const hasSecret = (): boolean =>
      readdirSync(folder).some((name) => readFileSync(join(folder, name)).includes('my-secret'));
    await disk.add(rowOf(record, { bytes }), rowOf(recordOf('other')));
    assert.ok(hasSecret());
    await disk.add(tombstoneOf(record, Date.now()));
    disk.retention.check();
    await until('the files are clean', () => !hasSecret());
    assert.equal(statSync(join(folder, 'tasks-1.db')).size, disk.archive.read(usedBytes));
  });

  it('evicts tombstones last', async () => {
    const disk = new Disk(LIMIT);
    const deleted = Array.from({ length: 1200 }, (_, i) => recordOf(`deleted-${i}`));
    await disk.add(...deleted.map((record) => tombstoneOf(record, Date.now() - 3 * DAY)));
    await fill(disk, 'busy');
    assert.deepEqual(await disk.add(rowOf(deleted[0])), [0]);
  });

  it('evicts a record that is no valid text like any other', async () => {
    const disk = new Disk(LIMIT);
    const damaged = recordOf('damaged', { endedAt: Date.now() - 3 * DAY });
    await disk.add(rowOf(damaged), rowOf(recordOf('quiet', { to: 'capability:quiet' })));
    disk.archive.read((db) => db.run("UPDATE tasks SET record = CAST(x'ff' AS TEXT) WHERE id = 'damaged'"));
    await fill(disk, 'busy');
    assert.ok(disk.ids.includes('quiet') && !disk.ids.includes('damaged'));
  });

  it('begins a new file when its own was removed, and warns', async () => {
    const disk = new Disk();
    const dataDir = disk.archive.dataDir!;
    await disk.add(rowOf(recordOf('lost')));
    rmSync(join(dataDir, 'archive'), { recursive: true });
    const restarted = new Disk(LIMIT, dataDir);
    await restarted.add(rowOf(recordOf('first')));
    await disk.add(rowOf(recordOf('second')));
    for (const { ids, warnings } of [disk, restarted]) {
      assert.deepEqual(ids, ['first', 'second']);
      assert.match(warnings[0], /the archive is missing/);
    }
  });

  it('sets a damaged file aside, and says so', async () => {
    const dataDir = tempDir('archive');
    mkdirSync(join(dataDir, 'archive'));
    writeFileSync(join(dataDir, 'archive', 'tasks-1.db'), 'no database'.repeat(1000));
    const disk = new Disk(LIMIT, dataDir);
    await disk.add(rowOf(recordOf('first')));
    assert.deepEqual(disk.ids, ['first']);
    assert.match(disk.warnings.join(), /tasks-1.db is damaged.*tasks-2.db takes its place/);
  });
});
