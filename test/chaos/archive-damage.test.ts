/** A damaged archive gets its tasks back from other nodes, or says which it has lost. */
import assert from 'node:assert/strict';
import { cpSync, rmSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { archiveDir, currentArchive } from '../../shards/stored/archive/files.js';
import { readLedger } from '../../shards/stored/archive/ledger.js';
import { closeAgents } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { damageArchive, detached } from '../simulation/archive-damage.js';
import { Random } from '../simulation/random.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { FinishedTasks } from './finished-tasks.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const MAILBOX = 'capability:render';
const LOSS = /finished tasks are lost/;
let finished: FinishedTasks;

/** The result of `task-0` is in parts, and all others are in their row. */
function flipBitIn(dataDir: string, id: string): void {
  const path = currentArchive(dataDir)!;
  const bytes = detached(path);
  const text = finished.tasks.get(id)!.result.slice(100, 130);
  assert.ok(bytes.includes(text));
  for (let at = bytes.indexOf(text); at >= 0; at = bytes.indexOf(text, at)) bytes[at] ^= 1;
  writeFileSync(path, bytes);
}

function untilInLedger(dataDir: string, tasks: number): Promise<unknown> {
  return until(
    `${tasks} tasks in ${dataDir}`,
    () => readLedger(dataDir)?.mailboxes[0]?.[1] === tasks,
    PATIENT,
  );
}

async function untilReported(member: Member, tasks: number): Promise<void> {
  const line = `flowbus_archive_missing_tasks{mailbox="${MAILBOX}"} ${tasks}\n`;
  const page = async (): Promise<string> =>
    (await fetch(`${member.url.replace('ws', 'http')}/metrics`)).text();
  await until(line, async () => (await page()).includes(line), PATIENT);
  await until('the log', () => LOSS.test(member.run!.err));
  assert.match(member.run!.err, new RegExp(`${MAILBOX}\\W+${tasks}\\b`));
}

describe('A damaged archive on three nodes', function () {
  this.timeout(480_000);
  let cluster: ProxiedCluster;
  let home: Member;
  let copy: Member;
  let third: Member;
  const dirOf = ({ name }: Member): string => cluster.dataDirOf(name);

  async function findRoles(): Promise<void> {
    await cluster.untilWhole(1);
    [home, copy, third] = (await cluster.byHomes()).map((name) => cluster.member(name));
    for (const member of [home, copy]) await untilInLedger(dirOf(member), finished.tasks.size);
    await until('a whole copy', async () => (await home.nodes())[0].archiveUncopied === 0, PATIENT);
  }

  /** All nodes stop at once, so that the home stays where it is. */
  async function restartAll(meanwhile: () => void): Promise<void> {
    await Promise.all(cluster.members.map((member) => member.kill()));
    meanwhile();
    await Promise.all([home.start(), third.start()]);
    await copy.start();
  }

  beforeEach(async () => {
    cluster = new ProxiedCluster(['a', 'b', 'c']);
    await cluster.start(['--shards=2', '--min-shards=2']);
    finished = new FinishedTasks(['render']);
    await finished.add(cluster.members[0], 40);
    await findRoles();
  });

  afterEach(async function () {
    if (this.currentTest?.isFailed()) console.log(cluster.logs);
    await closeAgents();
    await cluster.stop();
  });

  it('runs no id again, and gives each result, whatever the home has lost', async () => {
    const faults = [
      () => flipBitIn(dirOf(home), 'task-7'),
      () => flipBitIn(dirOf(home), 'task-0'),
      ...(['shortened', 'missing'] as const).map(
        (kind) => () => damageArchive(dirOf(home), new Random(1), kind),
      ),
    ];
    for (const fault of faults) {
      await restartAll(fault);
      await finished.check(home);
      await findRoles();
      for (const { run } of cluster.members) assert.doesNotMatch(run!.err, LOSS);
    }
  });

  it('is not trusted after a start, because it may be an older snapshot', async () => {
    const snapshot = tempDir('snapshot');
    const filter = (path: string): boolean =>
      path === dirOf(home) || /archive/.test(path.slice(dirOf(home).length));
    await restartAll(() => cpSync(dirOf(home), snapshot, { recursive: true, filter }));
    const old = home;
    await finished.add(home, 40);
    await findRoles();
    await restartAll(() => {
      rmSync(archiveDir(dirOf(old)), { recursive: true });
      cpSync(snapshot, dirOf(old), { recursive: true });
    });
    await finished.check(home);
    await findRoles();
  });

  it('is filled again on a copy, which can then take over', async () => {
    await restartAll(() => damageArchive(dirOf(copy), new Random(1), 'missing'));
    await findRoles();
    await until('its rows', async () => (await copy.metric('flowbus_archive_tasks')) === 40, PATIENT);
    await home.kill();
    await finished.check(copy);
  });

  it('is reported with the true number if no node has the tasks', async () => {
    await restartAll(() => {
      flipBitIn(dirOf(home), 'task-7');
      flipBitIn(dirOf(copy), 'task-7');
      flipBitIn(dirOf(copy), 'task-8');
    });
    await cluster.untilWhole(1);
    const reporter = cluster.member((await cluster.byHomes())[0]);
    await untilReported(reporter, 1);
    await until('the line of cluster check', async () => {
      const check = new Command(['cluster', 'check', '--no-dial'], reporter.url);
      return (await check.exit()) === 1 && check.out.includes(`no other node had: 1 of ${MAILBOX}`);
    });
    finished.tasks.delete('task-7');
    await finished.check(home);
  });

  it('waits for a former copy that has been away since the start, and reports no loss', async () => {
    const keepers = [home, third];
    await Promise.all(cluster.members.map((member) => member.kill()));
    await Promise.all(keepers.map((member) => member.start()));
    // A task is confirmed only after the vote that has replaced the copy.
    await finished.add(home, 1);
    for (const member of keepers) await untilInLedger(dirOf(member), finished.tasks.size);
    await Promise.all(keepers.map((member) => member.kill()));
    for (const member of keepers) flipBitIn(dirOf(member), 'task-7');
    await Promise.all(keepers.map((member) => member.start()));
    const log = (): string => home.run!.err + third.run!.err;
    await until('the damage', () => keepers.every(({ run }) => / is damaged/.test(run!.err)), PATIENT);
    // With the answers of both nodes, a loss would be reported within two seconds.
    await sleep(5000);
    assert.doesNotMatch(log(), LOSS);
    await copy.start();
    await finished.check(home);
    assert.doesNotMatch(log(), LOSS);
  });

  it('counts as a partial copy when its home is declared lost, and waits for rows that a third node has', async () => {
    await Promise.all(cluster.members.map((member) => member.kill()));
    cpSync(archiveDir(dirOf(home)), archiveDir(dirOf(third)), { recursive: true });
    damageArchive(dirOf(copy), new Random(1), 'missing');
    await Promise.all([copy.start(), third.start()]);
    await until('the wait', () => /a copy lacks finished tasks/.test(copy.run!.err), PATIENT);
    const command = new Command(['cluster', 'declare-lost', home.name, '--yes', '--json'], copy.url);
    assert.equal(await command.exit(), 0, command.err);
    assert.deepEqual(JSON.parse(command.out).partial, { count: 1, names: [MAILBOX] });
    await finished.check(third);
  });
});

describe('A damaged archive on a single node', function () {
  this.timeout(120_000);
  const runs: Run[] = [];

  afterEach(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('keeps its intact tasks, and reports the others', async () => {
    const dataDir = tempDir('archive');
    const node = new Member(dataDir, runs, 'a', '--shards=2', `--data-dir=${dataDir}`);
    await node.start();
    finished = new FinishedTasks(['render']);
    await finished.add(node, 40);
    await untilInLedger(dataDir, 40);
    await node.kill();
    flipBitIn(dataDir, 'task-7');
    finished.tasks.delete('task-7');
    await node.start();
    await finished.check(node);
    await untilReported(node, 1);

    await untilInLedger(dataDir, 39);
    await node.kill();
    damageArchive(dataDir, new Random(1), 'missing');
    await node.start();
    await untilReported(node, 39);
  });
});
