import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { closeSync, openSync, readFileSync, truncateSync, writeSync } from 'node:fs';
import type { Task } from '../../lib/client/index.js';
import { journalDir, segmentPath, segmentsIn } from '../../shards/stored/journal/directory.js';
import { closeAgents, join } from '../integration/broker/node.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';
import { descendantsOf, signalAll } from './process-tree.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const TO = { capability: 'echo' };
const SIZE = 32 * 1024;

describe('A large mailbox on three nodes', function () {
  this.timeout(360_000);
  let cluster: ProxiedCluster;
  let [home, copy, witness]: Member[] = [];
  let inputs: string[];
  let tasks: Task[];

  afterEach(async function () {
    if (this.currentTest?.isFailed()) console.log(cluster.logs);
    await closeAgents();
    await cluster.stop();
  });

  async function start(count: number, ...flags: string[]): Promise<void> {
    cluster = new ProxiedCluster(['a', 'b', 'c']);
    await cluster.start(['--stop-delay=0s', ...flags]);
    await (await join(cluster.members[0].url)).work(TO.capability, () => '');
    await cluster.untilWhole(1);
    await closeAgents();
    [home, copy, witness] = (await cluster.byHomes()).map((name) => cluster.member(name));
    const asker = await join(witness.url);
    inputs = Array.from({ length: count }, () => randomBytes(SIZE / 2).toString('hex'));
    tasks = await Promise.all(inputs.map((input) => asker.task(TO, input)));
    await untilStandby();
  }

  async function untilStandby(): Promise<void> {
    const stored = () => witness.metric('flowbus_journal_bytes');
    await until('the standby', async () => (await stored()) > inputs.length * SIZE, PATIENT);
  }

  async function stop({ run }: Member): Promise<void> {
    run!.child.kill('SIGTERM');
    await run!.exit();
  }

  async function claimStandby(): Promise<void> {
    await stop(home);
    await (await join(witness.url)).task(TO, 'after');
    assert.equal(await witness.metric('flowbus_standbys_claimed_total'), 1);
  }

  async function expectAllResults({ url }: Member): Promise<void> {
    await (await join(url)).work(TO.capability, (task) => task.text().slice(-32), { concurrency: 32 });
    const results = await Promise.all(tasks.map(async (task) => (await task.result()).text()));
    assert.deepEqual(
      results,
      inputs.map((input) => input.slice(-32)),
    );
  }

  /** The witness's first journal file with an input, and the position of the text that becomes that task's result. */
  function findInStandby(): [path: string, at: number] {
    const dir = journalDir(cluster.dataDirOf(witness.name), 0);
    for (const segment of segmentsIn(dir)) {
      const path = segmentPath(dir, segment);
      const bytes = readFileSync(path);
      const input = inputs.find((one) => bytes.includes(one.slice(-32)));
      if (input !== undefined) return [path, bytes.indexOf(input.slice(-32))];
    }
    assert.fail('the standby has no input');
  }

  it('gets its next copy from the standby, and all its tasks end with the right input', async () => {
    await start(320, '--shards=4');
    await claimStandby();
    await expectAllResults(witness);
  });

  it('finishes filling its new copy before its home stops', async () => {
    // A crowded machine may need more than the default time.
    await start(320, '--shards=1', '--failover-after=30s', '--drain-timeout=1min');
    const agent = (await join(home.url, { reconnect: false })).on('disconnect', () => {});
    const frozen = descendantsOf(witness.pid);
    signalAll(frozen, 'SIGSTOP');
    copy.run!.child.kill('SIGTERM');
    await until('the missing copy', async () => (await home.nodes())[0].uncopied === 1, PATIENT);
    assert.ok(agent.connected);
    home.run!.child.kill('SIGTERM');
    // HTTP would not show the drain, because an open connection is served until the end. By then the witness is suspect.
    await until('the end of its agents', () => !agent.connected, PATIENT);
    signalAll(frozen, 'SIGCONT');
    await Promise.all([home.run!.exit(), copy.run!.exit()]);
    await copy.start();
    await expectAllResults(witness);
    // The list of nodes gets the shards' counts a moment later.
    await until('the new home', async () => (await witness.nodes())[0].mailboxes === 1, PATIENT);
  });

  it('fills a standby again whose file was shortened, and that node can then take over', async () => {
    await start(320, '--shards=1');
    await witness.kill();
    truncateSync(...findInStandby());
    await witness.start();
    await cluster.untilWhole(1);
    assert.match(witness.run!.err, /DATA_DAMAGED/);
    await untilStandby();
    await claimStandby();
    await home.start();
    await cluster.untilWhole(1);
    await copy.kill();
    await expectAllResults(witness);
    assert.doesNotMatch(witness.run!.err, /DATA_LOST/);
  });

  it('loses no task to a bit that has flipped in a standby on the disk, and is found after its claim', async function () {
    // Elsewhere all messages stay in memory.
    if (process.platform !== 'linux') this.skip();
    await start(1200, '--shards=1');
    const [path, at] = findInStandby();
    const mapsFile = (pid: number): boolean => readFileSync(`/proc/${pid}/maps`, 'utf8').includes(path);
    await until('the mapped file', () => descendantsOf(witness.pid).some(mapsFile), PATIENT);
    const file = openSync(path, 'r+');
    writeSync(file, 'x', at);
    closeSync(file);
    await claimStandby();
    await home.start();
    await cluster.untilWhole(1);
    await stop(copy);
    await copy.start();
    await expectAllResults(home);
    assert.match(witness.run!.err, /DATA_DAMAGED/);
    for (const { run } of cluster.members) assert.doesNotMatch(run!.err, /DATA_LOST/);
  });
});
