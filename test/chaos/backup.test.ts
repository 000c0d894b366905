/** Backups of real nodes under load, their restores, and data directories that have lost files. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { existsSync, readdirSync, renameSync, rmSync, statSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { currentArchive } from '../../shards/stored/archive/files.js';
import { journalDir, segmentsIn } from '../../shards/stored/journal/directory.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import { Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const TOPICS = Array.from({ length: 8 }, (_, i) => `jobs.${i}`);
const NAMES = ['a', 'b', 'c'];
const CLUSTER = ['--mesh-port=0', '--replicas=2', `--mesh-secret=${'s'.repeat(32)}`];
const EDIT = { capability: 'edit' };
const PATIENT = { limit: 90_000 };

describe('backup and restore', function () {
  this.timeout(240_000);
  const runs: Run[] = [];
  let dir: string;

  async function stopAll(): Promise<void> {
    await closeAgents();
    await endAll(runs);
  }

  beforeEach(() => {
    dir = tempDir('backup');
  });
  afterEach(stopAll);

  async function flowbus(line: string, exit = 0): Promise<Run> {
    const run = new Run(line.split(' '), {}, dir);
    runs.push(run);
    assert.equal(await run.exit(), exit, run.err);
    return run;
  }

  async function refusal(flags: string): Promise<string> {
    return (await flowbus(`start --port=0 --shards=4 ${flags}`, 1)).err;
  }

  async function start(name: string, dataDir: string, ...flags: string[]): Promise<Member> {
    const member = new Member(
      dir,
      runs,
      name,
      '--port=0',
      '--shards=4',
      '--stop-delay=0ms',
      `--data-dir=${dataDir}`,
      ...flags,
    );
    await member.start();
    return member;
  }

  async function startCluster(folder: string): Promise<Member[]> {
    const seed = await start('a', `${folder}/a`, ...CLUSTER);
    const others = NAMES.slice(1).map((name) =>
      start(name, `${folder}/${name}`, ...CLUSTER, `--join=${seed.address}`),
    );
    const members = [seed, ...(await Promise.all(others))];
    await untilComplete(members);
    return members;
  }

  /** Returns the jobs that arrive. The topics are spread over the nodes. */
  async function consume(members: readonly Member[]): Promise<Set<string>> {
    const got = new Set<string>();
    for (const [i, topic] of TOPICS.entries()) {
      const agent = await join(members[i % members.length].url);
      await agent.subscribe(topic, (job) => void got.add(job.text()), { group: 'g' });
    }
    return got;
  }

  /** Always submits the same task, and returns its result. */
  async function runTask({ url }: Member, answer: string): Promise<string> {
    const agent = await join(url, 'asker');
    await agent.work('echo', () => answer);
    const task = await agent.task({ capability: 'echo' }, '', { id: 'once' });
    return (await task.result()).text();
  }

  async function archiveTask(members: readonly Member[]): Promise<void> {
    await runTask(members[0], 'first run');
    const hasTask = ({ name }: Member): boolean => {
      const path = currentArchive(joinPath(dir, 'live', name));
      if (path === null || !existsSync(`${path}-wal`)) return false;
      const database = new DatabaseSync(path, { timeout: 10_000 });
      const hasRows = ['sqlite_schema', 'tasks'].every(
        (table) => database.prepare(`SELECT 1 FROM ${table}`).all().length > 0,
      );
      database.close();
      return hasRows;
    };
    await until('the task in an archive', () => members.some(hasTask));
  }

  /** Repeats `step` while `work` runs. */
  async function during<T>(step: () => Promise<unknown>, work: () => Promise<T>): Promise<T> {
    let isOver = false;
    const load = async (): Promise<void> => {
      while (!isOver) await step();
    };
    return (await Promise.all([work().finally(() => (isOver = true)), load()]))[0];
  }

  /** Backs up one node after the other while jobs come in. Returns the jobs that were acked before. */
  async function backUp(members: readonly Member[]): Promise<string[]> {
    const agent = await join(members[0].url);
    const acked: string[] = [];
    const publish = async (): Promise<void> => {
      const job = `job-${acked.length}`;
      await agent.publish(TOPICS[acked.length % TOPICS.length], job, { assured: true });
      acked.push(job);
    };
    return during(publish, async () => {
      await until('some jobs', () => acked.length >= 100, PATIENT);
      const before = [...acked];
      for (const { name } of members) await flowbus(`backup backup/${name} --data-dir=live/${name}`);
      return before;
    });
  }

  async function expectJobs(members: readonly Member[], jobs: readonly string[]): Promise<void> {
    const got = await consume(members);
    await until('all acked jobs', () => jobs.every((job) => got.has(job)), PATIENT);
  }

  async function submitForTenant({ url }: Member): Promise<void> {
    const agent = await join(url, 'web');
    const options = { tenant: 'acme', waitForWorker: true };
    for (const id of ['first', 'second'])
      await agent.task(EDIT, '', { ...options, id, tenantConcurrency: 1 });
    await agent.task(EDIT, '', { ...options, id: 'v5', key: 'k', delay: 3_600_000, replace: { order: 5 } });
  }

  /** The tasks of `submitForTenant` still have their limit and their order, and can be replaced. */
  async function expectTenant({ url }: Member): Promise<void> {
    const agent = await join(url, 'web');
    const edit = (order: number) =>
      agent.task(EDIT, '', { tenant: 'acme', id: `v${order}`, key: 'k', replace: { order } });
    const gate = Promise.withResolvers<void>();
    const begun: string[] = [];
    await agent.work(
      EDIT.capability,
      ({ id }) => (begun.push(id) && id === 'first' ? gate.promise : undefined),
      { concurrency: 5 },
    );
    const [late, newest, stored] = [await edit(4), await edit(6), await edit(5)];
    await newest.result();
    assert.deepEqual([late.replacedBy, stored.replacedBy], [stored.address, newest.address]);
    await until('the first task', () => begun.includes('first'));
    assert.deepEqual(begun.toSorted(), ['first', 'v6']);
    gate.resolve();
    await until('the second task', () => begun.includes('second'));
  }

  async function expectRefused(dataDir: string, peer: Member): Promise<void> {
    const { run } = await start('c', dataDir, ...CLUSTER, `--join=${peer.address}`);
    await run!.until('the refusal', () => run!.err.includes('MESH_REFUSED'));
    assert.notEqual(await peer.stateOf('c'), 'alive');
    await endAll([run!]);
  }

  it('restores all that a lone node had acked, while compaction deleted its files', async () => {
    const node = await start('a', 'live/a');
    await consume([node]);
    await closeAgents();
    await archiveTask([node]);
    await submitForTenant(node);
    const agent = await join(node.url);
    await agent.subscribe('churn', () => {}, { group: 'g' });
    const churn = () =>
      Promise.all(TOPICS.map(() => agent.publish('churn', randomBytes(50_000), { assured: true })));
    const hasCompacted = (slot: number) => segmentsIn(journalDir(joinPath(dir, 'live/a'), slot))[0] > 1;
    const acked = await during(churn, async () => {
      await until('a compaction', () => [0, 1, 2, 3].some(hasCompacted), PATIENT);
      return backUp([node]);
    });
    await node.kill();
    await flowbus('restore backup/a --data-dir new');
    for (const name of readdirSync(dir, { recursive: true, encoding: 'utf8' }))
      if (!name.startsWith('live')) assert.equal(statSync(joinPath(dir, name)).mode & 0o077, 0, name);
    for (const dataDir of ['new', 'backup/a', 'live/a']) {
      await stopAll();
      const restored = await start('a', dataDir);
      await expectJobs([restored], acked);
      await expectTenant(restored);
      assert.equal(await runTask(restored, 'second run'), 'first run');
    }
  });

  it('restores a whole cluster, whose nodes link neither with the original nor with another restore', async () => {
    const live = await startCluster('live');
    await consume(live);
    await closeAgents();
    await archiveTask(live);
    const acked = await backUp(live);
    await endAll([live[2].run!]);
    assert.match(
      await refusal(`--data-dir=backup/c --mesh-port=0 --join=${live[0].address}`),
      /RESTORE_NEEDED/,
    );
    await flowbus('restore backup/c --data-dir single');
    await expectRefused('single', live[0]);
    await stopAll();

    const { out } = await flowbus('restore backup/a backup/b backup/c --json --data-dir new/a new/b new/c');
    const restored = await startCluster('new');
    await expectJobs(restored, acked);
    assert.equal(await runTask(restored[1], 'second run'), 'first run');
    await (await join(restored[0].url)).publish(TOPICS[0], 'new', { assured: true });
    await closeAgents();
    const joining = [
      `--cluster-id=${JSON.parse(out).clusterId}`,
      ...CLUSTER,
      `--join=${restored[0].address}`,
    ];
    await untilComplete([...restored, await start('d', 'new/d', ...joining)]);
    await endAll([restored[2].run!]);
    await expectRefused('single', restored[0]);
    for (const dataDir of ['single', 'live/c'])
      assert.match(await refusal(`--data-dir=${dataDir} ${joining.join(' ')}`), /WRONG_CLUSTER/);
  });

  it("serves each mailbox of a cluster from its home's backup alone, and never rejoins afterwards", async () => {
    const live = await startCluster('live');
    await consume(live);
    await closeAgents();
    const acked = await backUp(live);
    await endAll([live[2].run!]);
    const alone = await Promise.all(NAMES.map((name) => start(name, `backup/${name}`)));
    const got = await Promise.all(alone.map((node) => consume([node])));
    await until('all acked jobs', () => acked.every((job) => got.some((jobs) => jobs.has(job))));
    await closeAgents();
    await endAll(alone.map(({ run }) => run!));
    await expectRefused('backup/c', live[0]);
  });

  it('refuses a directory with missing journal files until the loss is accepted', async () => {
    await consume([await start('a', 'data', '--min-shards=4')]);
    await stopAll();
    for (const name of ['slot-0/0000000001.journal', 'slot-3']) {
      renameSync(joinPath(dir, 'data', name), joinPath(dir, 'aside'));
      const expected = new RegExp(`lacks ${name}.*JOURNAL_MISSING.*--accept-missing-journals`);
      assert.match(await refusal('--data-dir=data'), expected);
      assert.match((await flowbus('backup backup --data-dir=data', 1)).err, expected);
      renameSync(joinPath(dir, 'aside'), joinPath(dir, 'data', name));
    }
    rmSync(joinPath(dir, 'data/slot-1'), { recursive: true });
    for (const flag of ['--accept-missing-journals', '--shards=2', '--shards=4']) {
      await start('a', 'data', flag);
      await stopAll();
    }
  });
});
