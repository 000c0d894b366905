/** Waiting tasks lie on the disk, not in memory. The promises of the disk must hold for them too. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import {
  closeSync,
  existsSync,
  openSync,
  readdirSync,
  readFileSync,
  statfsSync,
  truncateSync,
  writeSync,
} from 'node:fs';
import { join as joinPath } from 'node:path';
import type { Agent, Task } from '../../lib/client/index.js';
import { pagingDiskOf } from '../../lib/config/disk.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import { linuxCall } from '../../lib/libc.js';
import { backUp } from '../../ops/backup/backup.js';
import { journalDir, segmentPath, segmentsIn } from '../../shards/stored/journal/directory.js';
import { closeAgents, join, metric } from '../integration/broker/node.js';
import { filesWith } from '../support/files-with.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';
import { approve, DURABLE, drafting, MIB, privateMemoryOf, submit } from './waiting-agents.js';

const STEPS = 4;
/** One frame holds a checkpoint of this size. */
const SIZE = 50_000;
const POSIX_FADV_DONTNEED = 4;

const mappedBy = (pid: number): string[] =>
  readFileSync(`/proc/${pid}/maps`, 'utf8').match(/\S+\.journal.*/g) ?? [];

function needsPaging(this: Mocha.Context): void {
  if (pagingDiskOf(tempDir('paging')) === null) this.skip();
}

describe('Tasks that wait on the disk', function () {
  this.timeout(180_000);
  let broker: Broker | undefined;
  let dataDir: string;
  let asker: Agent;
  let tasks: Task[];
  let runs: { count: number };
  const shard = async () => (await broker!.pids())[0]!;
  const files = () =>
    segmentsIn(journalDir(dataDir, 0)).map((number) => segmentPath(journalDir(dataDir, 0), number));
  const allEnd = async () => assert.deepEqual(await approve(tasks), Array(tasks.length).fill('yes'));

  /** Each task stores 200 kB. */
  async function suspend(count: number, settings: Partial<BrokerConfig> = {}, steps = STEPS): Promise<void> {
    dataDir = settings.dataDir ?? tempDir('paging');
    broker = await Broker.start({ shards: 1, lease: 60_000, dataDir, ...settings });
    const agent = async () =>
      (await join(broker!.url, { reconnect: { minDelay: 10, maxDelay: 100 } })).on('error', () => {});
    asker = await agent();
    runs = { count: 0 };
    tasks = await submit(asker, count);
    await (await agent()).work('draft', drafting(steps, (STEPS * SIZE) / steps, runs), DURABLE);
    await until(
      'all tasks to wait',
      async () => (await metric(broker!, 'flowbus_tasks_suspended')) === count,
      PATIENT,
    );
    await until('the paging', async () => mappedBy(await shard()).length >= Math.max(1, files().length - 2));
  }

  async function stop(): Promise<void> {
    await closeAgents();
    await broker?.stop();
  }

  before(needsPaging);
  afterEach(stop);

  it('take less memory than their checkpoints, also after a restart, and get these back', async () => {
    await suspend(1200);
    assert.ok(privateMemoryOf(await shard()) < 200 * MIB);
    await until(
      'the return of freed memory',
      async () => privateMemoryOf(await shard()) < 110 * MIB,
      PATIENT,
    );
    await broker!.kill();
    await broker!.begin();
    assert.ok(privateMemoryOf(await shard()) < 120 * MIB);
    await allEnd();
    assert.equal(runs.count, 1200 * STEPS);
  });

  for (const steps of [STEPS, 1])
    it(`wake from a cold disk without the shard waiting for it, with checkpoints of ${(STEPS * SIZE) / steps} bytes`, async function () {
      await suspend(400, {}, steps);
      await broker!.kill();
      await broker!.begin();
      const pid = await shard();
      const fadvise = linuxCall('int posix_fadvise(int fd, int64_t offset, int64_t length, int advice)')!;
      for (const path of files()) {
        const fd = openSync(path, 'r');
        spawnSync('sync', [path]);
        fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
        closeSync(fd);
      }
      const majorFaults = () =>
        Number(readFileSync(`/proc/${pid}/task/${pid}/stat`, 'utf8').split(') ')[1].split(' ')[9]);
      const bytesRead = () => Number(/^read_bytes: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, 'utf8'))![1]);
      const [faults, bytes] = [majorFaults(), bytesRead()];
      await allEnd();
      // Some file systems keep their pages.
      if (bytesRead() - bytes < 32 * MIB) this.skip();
      // The system may also drop pages of the program, or pages that were just fetched.
      const waits = majorFaults() - faults;
      assert.ok(waits < 100, `the shard has waited for the disk ${waits} times`);
    });

  it('are erased when deleted, while the others stay and reach a backup', async () => {
    await suspend(300);
    const [deleted] = tasks.splice(0, 1);
    await deleted.cancel();
    await fetch(`${broker!.url.replace('ws', 'http')}/v1/tasks/${encodeURIComponent(deleted.address)}`, {
      method: 'DELETE',
    });
    const target = joinPath(tempDir('backup'), 'new');
    await backUp(dataDir, target, { done: 0, total: 0 });
    assert.deepEqual([filesWith('<draft-0 ', dataDir), filesWith('<draft-0 ', target)], [[], []]);
    assert.notDeepEqual(filesWith('<draft-1 0>', target), []);
    await allEnd();
    assert.equal(runs.count, 300 * STEPS);
  });

  it('cost one restart of the shard if a file is damaged, and the damaged step runs again', async () => {
    await suspend(300);
    const fd = openSync(files()[0], 'r+');
    writeSync(fd, 'damage', readFileSync(files()[0]).indexOf('<draft-3 1>') + 100);
    closeSync(fd);
    await allEnd();
    assert.equal(runs.count, 300 * STEPS + 1);
    assert.equal(await metric(broker!, 'flowbus_restarts_total'), 1);
  });

  it('cost one restart of the shard if a file is shortened, and the others end', async () => {
    await suspend(300);
    const nearCut = readFileSync(files()[0]).subarray(12 * MIB);
    const isHit = ({ id }: Task) => nearCut.includes(`<${id} `);
    truncateSync(files()[0], 15 * MIB);
    // These may have lost their question.
    for (const task of tasks.filter(isHit)) approve([task]).catch(() => {});
    await until(
      'the restart',
      async () => (await metric(broker!, 'flowbus_restarts_total').catch(() => 0)) > 0,
    );
    tasks = tasks.filter((task) => !isHit(task));
    await allEnd();
    assert.equal(await metric(broker!, 'flowbus_restarts_total'), 1);
  });

  it('leave room on a small disk, and give it back when they end', async function () {
    const disk = tempDir('paging-disk');
    const image = joinPath(tempDir('paging-image'), 'ext4');
    const isMounted = [
      ['truncate', '--size=200M', image],
      ['mkfs.ext4', '-q', image],
      ['mount', '-o', 'loop', image, disk],
    ].every(([program, ...words]) => spawnSync(program, words).status === 0);
    if (!isMounted) this.skip();
    try {
      const free = () => statfsSync(disk).bavail * statfsSync(disk).bsize;
      const before = free();
      await suspend(300, { dataDir: joinPath(disk, 'node'), archiveSize: 0, taskAge: 1000 });
      const more = await submit(asker, 1500, 'review');
      await (await join(broker!.url)).work('review', drafting(STEPS, SIZE), DURABLE);
      await until('half of the disk to be used', () => free() < before / 2);
      await Promise.all([allEnd(), approve(more)]);
      await until(
        'the space',
        () => free() > before / 2 && readdirSync(journalDir(dataDir, 0)).length < 12,
        PATIENT,
      );
    } finally {
      await stop();
      spawnSync('umount', ['--lazy', disk]);
    }
  });
});

describe('Tasks that wait on the disks of three nodes', function () {
  this.timeout(300_000);
  let cluster: ProxiedCluster;

  before(needsPaging);
  beforeEach(() => {
    cluster = new ProxiedCluster(['a', 'b', 'c']);
    return cluster.start(['--shards=1']);
  });
  afterEach(async () => {
    await closeAgents();
    await cluster.stop();
  });

  async function suspend() {
    const urls = cluster.members.map(({ url }) => url);
    const [asker, worker] = [await join(urls), await join(urls)].map((agent) => agent.on('error', () => {}));
    const runs = { count: 0 };
    const tasks = await submit(asker, 400);
    await worker.work('draft', drafting(STEPS, SIZE, runs), DURABLE);
    await cluster.untilWhole(1);
    const [home, copy] = await cluster.byHomes();
    await until(
      'all tasks to wait',
      async () => (await cluster.member(home).metric('flowbus_tasks_suspended')) === 400,
      PATIENT,
    );
    for (const { run } of cluster.members) {
      const { pid } = run!.child;
      const workers = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(' ').map(Number);
      await until('three mapped files', () => workers.flatMap(mappedBy).length >= 3, PATIENT);
    }
    return { tasks, runs, home: cluster.member(home), copy: cluster.member(copy) };
  }

  it('leave the memory of home, copy and standby, and outlast a kill of the home', async () => {
    const { tasks, runs, home } = await suspend();
    home.run!.child.kill('SIGKILL');
    assert.deepEqual(await approve(tasks), Array(400).fill('yes'));
    assert.equal(runs.count, 400 * STEPS);
  });

  it('lose no step when compaction meets damage on the copy, which then takes over', async () => {
    const { tasks, runs, home, copy } = await suspend();
    const path = segmentPath(journalDir(cluster.dataDirOf(copy.name), 0), 1);
    const fd = openSync(path, 'r+');
    writeSync(fd, 'damage', readFileSync(path).indexOf('<draft-3 1>') + 100);
    closeSync(fd);
    // A deletion makes all nodes compact their journals.
    const deleted = tasks.pop()!;
    await deleted.cancel();
    await fetch(`${home.url.replace('ws', 'http')}/v1/tasks/${encodeURIComponent(deleted.address)}`, {
      method: 'DELETE',
    });
    await until('the compaction', () => !existsSync(path), PATIENT);
    assert.match(copy.run!.err, /DATA_DAMAGED/);
    // A damaged copy does not take over. A home that knows of the damage confirms no write until it has filled the copy again.
    await until(
      'the news of the damage',
      async () => (await home.nodes()).some(({ damage }) => damage),
      PATIENT,
    );
    await tasks.pop()!.cancel();
    await cluster.untilWhole(1);
    home.run!.child.kill('SIGTERM');
    assert.deepEqual(await approve(tasks), Array(398).fill('yes'));
    assert.equal(runs.count, 400 * STEPS);
  });
});
