/** Nodes that are alive, and cannot store. The tests that fill a real disk are skipped without root. */
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, renameSync, rmdirSync, rmSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import { Cluster } from '../../bench/failover/cluster.js';
import { canMount, fillDisk } from '../../bench/failover/disks.js';
import { flowbus, urlsOf } from '../../bench/failover/flowbus.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { HttpClient } from '../../ops/cli/http-client.js';
import { checkMayStop } from '../../ops/deploy/safe-stop.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { descendantsOf, signalAll } from './process-tree.js';
import { PATIENT } from './proxied-cluster.js';

const TO = { capability: 'review' };

const endpointOf = (url: string) => ({ name: url, client: new HttpClient({ url: [url] }) });

describe('A sick node of three', function () {
  this.timeout(240_000);
  let cluster: Cluster | undefined;
  let urls: string[];
  let home: number;
  /** The URL of another node than the home. */
  let other: string;

  async function start(fault: 'kill' | 'full-disk', shards = 1): Promise<Cluster> {
    cluster = new Cluster(
      flowbus([`--shards=${shards}`, `--min-shards=${shards}`, '--announce=auto']),
      fault,
    );
    await cluster.start();
    urls = await urlsOf(cluster);
    await (await join(urls[0])).work(TO.capability, () => 'done');
    await closeAgents();
    home = await cluster.leader();
    other = urls[(home + 1) % 3];
    await (await join(other)).work(TO.capability, () => 'done');
    assert.equal(await new Command(['cluster', 'wait'], other).exit(), 0);
    return cluster;
  }

  async function nodes(): Promise<ClusterNode[]> {
    const response = await fetch(`${other.replace('ws', 'http')}/v1/cluster`);
    return ((await response.json()) as { nodes: ClusterNode[] }).nodes;
  }

  async function hasMoved(): Promise<boolean> {
    return (await nodes()).some(({ node, mailboxes }) => node !== 'abc'[home] && mailboxes !== 0);
  }

  async function runTask(url: string): Promise<void> {
    const asker = (await join(url)).on('disconnect', () => {});
    assert.equal((await (await asker.task(TO, 'x')).result()).text(), 'done');
  }

  async function expectReport(reason: RegExp): Promise<void> {
    const check = new Command(['cluster', 'check'], other);
    const wait = new Command(['cluster', 'wait', '--timeout=1ms'], other);
    assert.deepEqual([await check.exit(), await wait.exit()], [1, 1]);
    assert.match(check.out, reason);
    assert.match(wait.err, reason);
    await assert.rejects(checkMayStop([endpointOf(other)]), reason);
  }

  /** The former home gets the copy back when a second node stops, and no task could be stored without it. */
  async function expectRecovery(): Promise<void> {
    assert.equal(await new Command(['cluster', 'wait'], other).exit(), 0);
    const pid = cluster!.pidOf((home + 2) % 3)!;
    signalAll([pid, ...descendantsOf(pid)], 'SIGKILL');
    await runTask(other);
  }

  afterEach(async function () {
    if (this.currentTest?.isFailed()) console.log(cluster?.logs);
    await closeAgents();
    await cluster?.stop();
    cluster = undefined;
  });

  it('gives up its mailbox while its disk is full', async function () {
    if (!canMount()) this.skip();
    const ballast = await fillDisk((await start('full-disk')).dataDirOf(home));
    await runTask(urls[home]);
    await until('the takeover', hasMoved);
    await expectReport(/disk is full.*take over its work/);
    rmSync(ballast);
    await expectRecovery();
  });

  it('keeps its mailbox, and refuses new tasks, if all disks are full', async function () {
    if (!canMount()) this.skip();
    await start('full-disk');
    // The home comes last, so that a slow fill cannot leave it the only sick node.
    for (const step of [1, 2, 3]) await fillDisk(cluster!.dataDirOf((home + step) % 3));
    await until('three sick nodes', async () => (await nodes()).every(({ sick }) => sick));
    await assert.rejects((await join(other)).task(TO, 'x'.repeat(50_000)), { code: 'JOURNAL_FULL' });
    await expectReport(/disk is full.*No other nodes/);
    assert.ok(!(await hasMoved()));
  });

  it('gives up its mailbox while its disk refuses writes, although nobody writes', async () => {
    const probe = joinPath((await start('kill')).dataDirOf(home), 'probe');
    await until('a folder in place of the probe', () => {
      rmSync(probe, { force: true });
      try {
        mkdirSync(probe);
        return true;
      } catch {
        return false;
      }
    });
    await until('the takeover', hasMoved);
    await runTask(urls[home]);
    await expectReport(/disk refuses writes/);
    rmdirSync(probe);
    await expectRecovery();
  });

  it('gives up its mailbox while a shard does not start', async () => {
    const journal = joinPath((await start('kill', 2)).dataDirOf(home), 'slot-1', '0000000001.journal');
    renameSync(journal, `${journal}.away`);
    mkdirSync(journal);
    const pids = descendantsOf(cluster!.pidOf(home)!);
    signalAll(
      pids.filter((pid) => !readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes('first-shard')),
      'SIGKILL',
    );
    await runTask(other);
    await until('the report', async () => (await nodes()).some(({ givesUp }) => givesUp), PATIENT);
    await expectReport(/shard 1 does not start/);
    rmdirSync(journal);
    renameSync(`${journal}.away`, journal);
    await expectRecovery();
  });
});

describe('A node whose clock is ten minutes ahead', function () {
  this.timeout(120_000);
  const runs: Run[] = [];

  after(() => endAll(runs));

  it('is named by the check, and stops a rollout', async () => {
    const dir = tempDir('clock');
    const a = new Member(dir, runs, 'a', '--shards=1', '--mesh-port=0');
    await a.start();
    const b = new Member(dir, runs, 'b', '--shards=1', '--mesh-port=0', `--join=${a.address}`);
    b.env = { NODE_OPTIONS: '--import=data:text/javascript,const{now}=Date;Date.now=()=>now()+600000' };
    await b.start();
    await untilComplete([a, b]);
    await until('a reading', async () => (await a.nodes())[1].clockAhead !== undefined);
    const check = new Command(['cluster', 'check'], a.url);
    assert.equal(await check.exit(), 1);
    assert.match(check.out, /The clock of b is .* ahead/);
    await assert.rejects(checkMayStop([endpointOf(a.url)]), /The clock of b/);
  });
});
