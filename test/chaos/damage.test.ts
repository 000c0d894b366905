/** Data directories that have lost something: a bit, a sector, the end of a file, a file, or their latest writes. */
import assert from 'node:assert/strict';
import { cpSync, existsSync, readFileSync, renameSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import type { Task } from '../../lib/client/index.js';
import { journalDir, segmentPath, segmentsIn } from '../../shards/stored/journal/directory.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';
import { descendantsOf, signalAll } from './process-tree.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const TO = { capability: 'review' };
const TASKS = 40;

/** Each damages a journal file at the position of a task's input. */
const DAMAGES: Record<string, (path: string, at: number) => void> = {
  'a flipped bit': (path, at) => writeFileSync(path, readFileSync(path).fill('H', at, at + 1)),
  'a lost sector': (path, at) => writeFileSync(path, readFileSync(path).fill(0, at, at + 4096)),
  'a shortened file': (path, at) => truncateSync(path, at),
  'a missing file': (path) => rmSync(path),
};

describe('A damaged node of three', function () {
  this.timeout(180_000);
  let cluster: ProxiedCluster;
  let tasks: Task[];

  async function start(): Promise<void> {
    cluster = new ProxiedCluster(['a', 'b', 'c']);
    // No failover hides the damage: each damaged node is back before its copy would take over.
    await cluster.start(['--shards=1', '--stop-delay=0s', '--failover-after=30s']);
    await (await join(cluster.members[0].url)).work(TO.capability, () => '');
    await closeAgents();
  }

  before(start);
  beforeEach(() => {
    tasks = [];
  });
  afterEach(async function () {
    if (this.currentTest?.isFailed()) console.log(cluster.logs);
    await closeAgents();
  });
  after(() => cluster.stop());

  async function roles(): Promise<Record<'home' | 'copy' | 'witness', Member>> {
    await cluster.untilWhole(1);
    const [home, copy, witness] = (await cluster.byHomes()).map((name) => cluster.member(name));
    return { home, copy, witness };
  }

  async function ask({ url }: Member): Promise<void> {
    const asker = await join(url);
    const inputs = Array.from({ length: TASKS }, (_, i) => `Input ${tasks.length + i}.`.padEnd(8000));
    tasks.push(...(await Promise.all(inputs.map((input) => asker.task(TO, input)))));
  }

  async function kill(member: Member): Promise<void> {
    signalAll([member.pid, ...descendantsOf(member.pid)], 'SIGKILL');
    await member.run!.exit();
  }

  function damage({ name }: Member, how: keyof typeof DAMAGES, input = TASKS / 2): void {
    const dir = journalDir(cluster.dataDirOf(name), 0);
    const path = segmentPath(dir, segmentsIn(dir).at(-1)!);
    DAMAGES[how](path, readFileSync(path).lastIndexOf(`Input ${input}.`));
  }

  async function expectAllResults({ url }: Member): Promise<void> {
    await (await join(url)).work(TO.capability, (task) => task.text().trim());
    const results = await Promise.all(tasks.map(async (task) => (await task.result()).text()));
    assert.deepEqual(
      results,
      tasks.map((_, i) => `Input ${i}.`),
    );
  }

  async function check({ url }: Member): Promise<Command> {
    const command = new Command(['cluster', 'check', '--no-dial'], url);
    await command.exit();
    return command;
  }

  for (const how of Object.keys(DAMAGES))
    it(`loses no task to ${how} on the home`, async () => {
      const { home, witness } = await roles();
      await ask(witness);
      await kill(home);
      damage(home, how);
      await home.start();
      await expectAllResults(witness);
      assert.match(home.run!.err, /DATA_DAMAGED/);
      assert.equal(await home.metric('flowbus_damaged_mailboxes'), 0);
    });

  /** Returns the home to a snapshot from before `change`. */
  async function goBack(change: (witness: Member) => Promise<void>) {
    const { home, copy, witness } = await roles();
    const dir = cluster.dataDirOf(home.name);
    await ask(witness);
    const stampsOf = (path: string) =>
      new Map<string, number>(JSON.parse(readFileSync(`${path}/stamps`, 'utf8')));
    const disk = readFileSync(`${dir}/disk`, 'utf8').slice(0, 8);
    await until('the first stamp', () => existsSync(`${dir}/stamps`) && stampsOf(dir).has(disk));
    await kill(home);
    cpSync(dir, `${dir}.snapshot`, { recursive: true });
    await home.start();
    await cluster.untilWhole(1);
    await change(witness);
    const hasLaterStamp = ({ name }: Member) =>
      stampsOf(cluster.dataDirOf(name)).get(disk)! > stampsOf(`${dir}.snapshot`).get(disk)!;
    await until('a later stamp on both other nodes', () => [copy, witness].every(hasLaterStamp));
    await kill(home);
    rmSync(dir, { recursive: true });
    renameSync(`${dir}.snapshot`, dir);
    await home.start();
    return { home, witness };
  }

  it('loses no task when the home returns from an older snapshot', async () => {
    const { home, witness } = await goBack(ask);
    await expectAllResults(witness);
    assert.match(home.run!.err, /the data directory is older than other nodes remember/);
    await cluster.untilWhole(1);
    // The finished tasks are copied in the background.
    await until('a check without problems', async () =>
      /^No problems found/.test((await check(witness)).out),
    );
    const { err } = await check(witness);
    assert.match(err, new RegExp(`${home.name} found damage .* The other nodes had whole copies`));
  });

  it('deletes a mailbox that was removed after the snapshot, so that its successor goes on', async () => {
    const { home, witness } = await goBack(async (via) => {
      await closeAgents();
      const removal = new Command(['mailbox', 'rm', `capability:${TO.capability}`, '--force'], via.url);
      assert.equal(await removal.exit(), 0);
      await cluster.untilWhole(0);
      await (await join(via.url)).work(TO.capability, () => '');
      await closeAgents();
      await cluster.untilWhole(1);
      tasks = [];
      await ask(via);
    });
    await cluster.untilWhole(1);
    await expectAllResults(witness);
    assert.equal(await home.metric('flowbus_damaged_mailboxes'), 0);
  });

  it('fills a damaged copy again, which can then take over', async () => {
    const { home, copy, witness } = await roles();
    await ask(witness);
    await kill(copy);
    damage(copy, 'a shortened file');
    await copy.start();
    await ask(witness);
    await cluster.untilWhole(1);
    home.run!.child.kill('SIGTERM');
    await home.run!.exit();
    await expectAllResults(witness);
    await home.start();
  });

  it('lets a damaged home wait for its copy, and reports the loss if that is declared lost', async () => {
    const { home, copy, witness } = await roles();
    await ask(witness);
    await closeAgents();
    await kill(home);
    copy.run!.child.kill('SIGTERM');
    await copy.run!.exit();
    damage(home, 'a shortened file');
    const bytesBefore = (await witness.nodes()).find(({ node }) => node === home.name)?.damage?.bytes ?? 0;
    await home.start();
    const waiting = new RegExp(`1 mailbox waits for ${copy.name}`);
    await until('the wait', async () => waiting.test((await check(home)).out), PATIENT);
    const declare = () => new Command(['cluster', 'declare-lost', copy.name, '--yes'], home.url).exit();
    await until('the declaration', async () => (await declare()) === 0, PATIENT);
    await until('the loss', async () => (await home.metric('flowbus_damaged_mailboxes')) === 1, PATIENT);
    assert.ok((await home.metric('flowbus_damaged_bytes')) - bytesBefore > (TASKS / 4) * 8000);
    assert.match(
      home.run!.err,
      /no node has a whole copy of .*capability:review.*DATA_LOST|DATA_LOST.*capability:review/,
    );
    await until('its name', async () => (await home.metric('flowbus_damaged_mailbox')) === 1);
    assert.match((await check(home)).out, /No node had a whole copy of 1 mailbox.*capability:review/);
  });

  it('loses no task that one of two damaged keepers still has', async () => {
    await cluster.stop();
    await start();
    const { home, copy, witness } = await roles();
    await ask(witness);
    await Promise.all([kill(home), kill(copy)]);
    damage(home, 'a shortened file', TASKS / 2);
    damage(copy, 'a lost sector', TASKS / 4);
    await Promise.all([home.start(), copy.start()]);
    await expectAllResults(witness);
  });
});
