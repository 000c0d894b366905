/** Runs docs/examples/swarm/ on three nodes, with a folder for each of two hosts, and a mock model. */
import assert from 'node:assert/strict';
import { globSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { type Agent, connect } from '../../lib/client/index.js';
import type { Run } from '../integration/cli/run.js';
import type { Member } from '../integration/member.js';
import { ROOT, read, UserProject } from '../manual/project.js';
import { type Account, ModelServer } from '../support/model-server.js';
import { until } from '../support/until.js';
import { CLIENT_VARIABLES } from '../support/vendor-hosts.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const EXAMPLE = 'docs/examples/swarm';
const HOSTS = ['east', 'west'];
const LEAD = { capability: 'lead' };
const PEERS_PER_ROUND = 15;
/** The mock makes each peer note these facts in two calls, and answer in a third. */
const FACTS = ['a', 'b', 'c'];
const NOTES_PER_ROUND = PEERS_PER_ROUND * FACTS.length;
const CALLS_PER_ROUND = 1 + PEERS_PER_ROUND * 3;
const TOKENS_PER_CALL = 120;

describe('The example of a swarm', function () {
  this.timeout(300_000);
  let cluster: ProxiedCluster;
  let project: UserProject;
  let server: ModelServer;
  let model: Account;
  let editor: Agent;

  before(async () => {
    project = new UserProject();
    symlinkSync(join(ROOT, 'node_modules/openai'), join(project.dir, 'node_modules/openai'));
    server = await ModelServer.start();
    model = server.account();
    cluster = new ProxiedCluster(['a', 'b', 'c']);
    // The rig's window is shorter than the default, and a worker that misses it loses calls that it has paid for.
    await cluster.start(['--shards=1', '--announce=auto', '--resume-window=5s']);
    const urls = cluster.members.map(({ url }) => url);
    editor = (await connect(urls, { owner: 'editor' })).on('disconnect', () => {});
  });
  after(async () => {
    server.close();
    await editor?.close();
    await project.remove();
    await cluster.stop();
  });

  async function startWorker(
    host: string,
    node: Member,
    file = join(ROOT, EXAMPLE, 'worker.js'),
  ): Promise<Run> {
    const variables = { ...CLIENT_VARIABLES, OPENAI_BASE_URL: `${model.url}/v1`, FLOWBUS_URL: node.url };
    const worker = project.type(`node "${file}" ${host} hosts/${host}`, variables);
    await worker.until('start', () => worker.out.includes('is working'));
    return worker;
  }

  async function homeOfPlan(): Promise<Member> {
    const response = await cluster.members[0].fetch('/v1/mailboxes');
    const { mailboxes } = (await response.json()) as { mailboxes: { name: string; node: string }[] };
    return cluster.member(mailboxes.find(({ name }) => name === 'capability:lead')!.node);
  }

  /** Waits until each peer of a round is in a call that the mock holds, and has not charged for. */
  const untilHeld = (paid: number): Promise<void> =>
    until(
      () => `all peers in a call after ${paid} paid ones (${model.held} held, ${model.paid} paid)`,
      () => model.held === PEERS_PER_ROUND && model.paid === paid,
      PATIENT,
    );

  /** Each update has given one note its number, so a lost update repeats a number, and a doubled one skips one. */
  async function assertNotes(rounds: number[]): Promise<void> {
    const numbersOf = (round: number): number[] =>
      Array.from({ length: NOTES_PER_ROUND }, (_, i) => (round - 1) * NOTES_PER_ROUND + i + 1);
    const files = globSync('hosts/*/*/*.txt', { cwd: project.dir });
    assert.deepEqual(
      files.map((file) => Number(basename(file, '.txt'))).sort((a, b) => a - b),
      rounds.flatMap(numbersOf).sort((a, b) => a - b),
    );
    assert.equal(await editor.state(LEAD, 'plan-otters').get('notes'), 2 * NOTES_PER_ROUND);
    const folders = globSync('hosts/*/*', { cwd: project.dir });
    assert.equal(folders.length, rounds.length * PEERS_PER_ROUND);
    for (const folder of folders) {
      const notes = files.filter((file) => file.startsWith(`${folder}/`));
      const facts = notes.map((file) => readFileSync(join(project.dir, file), 'utf8').at(-1));
      assert.deepEqual(facts.sort(), FACTS, folder);
    }
    assert.deepEqual(new Set(folders.map((folder) => folder.split('/')[1])), new Set(HOSTS));
  }

  async function assertPaid(calls: number): Promise<void> {
    const rows = await editor.usage({ by: ['model'] });
    assert.deepEqual(
      [model.paid, rows.map((row) => [row.model, row.calls, row.tokens])],
      [calls, [['gpt-5', calls, calls * TOKENS_PER_CALL]]],
    );
  }

  it('keeps its plan and its files through two kills and a deploy, and a fork pays only for later calls', async () => {
    const workers = await Promise.all(HOSTS.map((host, i) => startWorker(host, cluster.members[i])));
    await cluster.untilWhole(2);
    const home = await homeOfPlan();
    const survivor = cluster.members.find((member) => member !== home)!;
    model.hold = 2;
    const asker = project.type(`node "${join(ROOT, EXAMPLE, 'ask.js')}" otters "Sea otters"`, {
      FLOWBUS_URL: home.url,
    });
    await untilHeld(1 + PEERS_PER_ROUND);

    // A worker dies. Its peers wait for their host, although the other one has free slots.
    workers[0].child.kill('SIGKILL');
    await until('a peer that waits for its host', async () => {
      const response = await home.fetch('/v1/tasks?capability=peer');
      const { tasks } = (await response.json()) as { tasks: { waiting?: { reason: string } }[] };
      return tasks.some(({ waiting }) => waiting?.reason === 'host');
    });
    workers[0] = await startWorker(HOSTS[0], home);
    await untilHeld(1 + PEERS_PER_ROUND);

    // The plan's home dies at the first of 15 updates. It is also the node of the asker and of one worker.
    for await (const { value } of editor.state<number>(LEAD, 'plan-otters').watch('notes')) {
      model.hold = 3;
      if (value! > 2 * PEERS_PER_ROUND) break;
    }
    await home.kill();
    await untilHeld(1 + 2 * PEERS_PER_ROUND);

    // A deploy edits the prompt in the middle of the second round.
    model.hold = 2;
    await untilHeld(CALLS_PER_ROUND + 1 + PEERS_PER_ROUND);
    const edited = join(project.dir, 'worker.mjs');
    const source = read(`${EXAMPLE}/worker.js`);
    assert.match(source, /careful/);
    writeFileSync(edited, source.replace('careful', 'diligent'));
    for (const worker of workers) worker.child.kill('SIGTERM');
    for (const worker of workers) await worker.until('drain', () => worker.out.includes('is draining'));
    model.hold = 0;
    for (const worker of workers) assert.equal(await worker.exit(), 0, worker.err);
    await Promise.all(HOSTS.map((host) => startWorker(host, survivor, edited)));

    const calls = 2 * CALLS_PER_ROUND + 1;
    assert.equal(await asker.exit(), 0, asker.err);
    assert.equal(
      asker.lines.at(-1),
      `${2 * NOTES_PER_ROUND} notes, ${calls} calls, ${calls * TOKENS_PER_CALL} tokens`,
    );
    await assertNotes([1, 2]);
    await assertPaid(calls);

    const [first] = (await editor.tasks({ id: 'otters' })).tasks;
    const leadsCalls = (await Array.fromAsync(first)).filter(({ usage }) => usage);
    const fork = await first.fork({ before: leadsCalls[1].n });
    await fork.result();
    const laterCalls = calls - CALLS_PER_ROUND;
    assert.equal(fork.usage?.calls, laterCalls);
    await assertPaid(calls + laterCalls);
    assert.equal(await editor.state(fork, 'plan-otters').get('notes'), 2 * NOTES_PER_ROUND);
    await assertNotes([1, 2, 2]);
  });
});
