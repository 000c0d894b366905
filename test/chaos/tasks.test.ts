/** Tasks on a real cluster with copies, while every kind of process dies. */
import assert from 'node:assert/strict';
import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import type { TaskPage } from '../../lib/wire/task.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import type { Outcome, TaskSpec } from './task-program.js';

const PROGRAM = fileURLToPath(new URL('./task-program.js', import.meta.url));
const TASKS_PER_ASKER = 1000;
/** Each asker asks for this many more tasks before each fault. */
const BATCH = 125;
const PATIENT = { limit: 120_000 };

/** An asker or a worker, which keeps its agentId when it restarts. */
class Program {
  readonly spec: TaskSpec;
  /** The outcomes that each of its processes has reported. */
  readonly lives: Outcome[][] = [];
  #child: ChildProcess | undefined;
  #count = 0;

  constructor(spec: TaskSpec) {
    this.spec = spec;
  }

  /** The outcomes of its present process, which must be alive. */
  get outcomes(): Outcome[] {
    assert.equal(this.#child!.exitCode, null, `${this.spec.agentId} has ended by itself`);
    return this.lives.at(-1)!;
  }

  async start(): Promise<void> {
    const outcomes: Outcome[] = [];
    const child = fork(PROGRAM, [JSON.stringify(this.spec)]);
    let isReady = false;
    this.#child = child;
    this.lives.push(outcomes);
    child.on('message', (report: Outcome | 'ready') => {
      if (report === 'ready') isReady = true;
      else outcomes.push(report);
    });
    await until(`${this.spec.agentId} to start`, () => this.outcomes && isReady, PATIENT);
    this.askFor(0);
  }

  askFor(more: number): void {
    this.#count += more;
    this.#child!.send(this.#count);
  }

  async kill(): Promise<void> {
    if (this.#child?.kill('SIGKILL')) await once(this.#child, 'exit');
  }

  async restart(): Promise<void> {
    await this.kill();
    await this.start();
  }
}

describe('tasks on three nodes with four shards and copies', function () {
  this.timeout(480_000);

  const runs: Run[] = [];
  let members: Member[];
  let askers: Program[] = [];
  let workers: Program[] = [];

  after(async () => {
    await Promise.all([...askers, ...workers].map((program) => program.kill()));
    await endAll(runs);
  });

  async function start(): Promise<void> {
    const dir = tempDir('tasks');
    const ports = await Promise.all([freePort(), freePort(), freePort()]);
    members = ports.map((port, i) => {
      const seeds = ports.filter((other) => other !== port).map((other) => `--join=127.0.0.1:${other}`);
      const flags = ['--shards=4', '--min-shards=4', '--replicas=2', '--resume-window=2s'];
      return new Member(dir, runs, `n${i}`, ...flags, `--data-dir=n${i}`, `--mesh-port=${port}`, ...seeds);
    });
    for (const member of members) await member.start();
    await untilComplete(members);
    const programOn = (role: TaskSpec['role'], first: number): Program => {
      const urls = members.map((_, i) => members[(first + i) % members.length].url);
      return new Program({ role, agentId: `${role}-${first}`, urls });
    };
    workers = [0, 1, 2].map((node) => programOn('worker', node));
    askers = [0, 1].map((node) => programOn('asker', node));
    await Promise.all([...workers, ...askers].map((program) => program.start()));
  }

  async function get<T>(path: string): Promise<T> {
    const { url } = members.find(({ run }) => run!.child.signalCode === null)!;
    return (await fetch(`${url.replace('ws', 'http')}/v1/${path}`)).json() as T;
  }

  /** The node of the tasks' mailbox. */
  async function home(): Promise<Member> {
    let member: Member | undefined;
    await until('the mailbox', async () => {
      const { mailboxes } = await get<{ mailboxes?: { node: string }[] }>('mailboxes?kind=capability');
      member = members.find(({ name }) => name === mailboxes?.[0]?.node);
      return member !== undefined;
    });
    return member!;
  }

  /** Asks for a batch of tasks, lets `fault` happen in the middle of them, and waits for their results. */
  async function during(fault: () => unknown): Promise<void> {
    const ended = (): number => askers.reduce((sum, { outcomes }) => sum + outcomes.length, 0);
    const before = ended();
    const due = before + askers.length * BATCH;
    for (const asker of askers) asker.askFor(BATCH);
    await until('the first results', () => ended() > before, PATIENT);
    await fault();
    await until(
      () => `${due} results, not ${ended()}`,
      () => ended() >= due,
      PATIENT,
    );
  }

  it('gives each asker each of 2,000 results once, while askers, workers, shards and a node die (alone)', async () => {
    await start();
    const first = await home();
    await during(() => workers[0].restart());
    await during(() => askers[0].restart());
    await during(() => killShards(first));
    await during(() =>
      Promise.all([workers[1].restart(), killShards(members.find((one) => one !== first)!)]),
    );
    const hasCopy = async (): Promise<boolean> => (await first.nodes()).every(({ uncopied }) => !uncopied);
    await until('a whole copy', hasCopy, PATIENT);
    await during(() => first.kill());
    const second = await home();
    assert.notEqual(second, first);
    await during(() => Promise.all([askers[1].restart(), workers[2].restart()]));
    // The node comes back with its old journal, in which many tasks are still open.
    await Promise.all([first.start(), during(() => {})]);
    await untilComplete(members);
    await during(() => Promise.all([killShards(second), askers[0].restart()]));

    for (const asker of askers) checkOutcomes(asker);
    const all = askers.flatMap(({ outcomes }) => outcomes);
    assert.ok(all.some(({ steps }) => steps.some(([, kind]) => kind === 'interrupted')));
    const { counts } = await get<TaskPage>('tasks?limit=1');
    assert.deepEqual(counts, { waiting: 0, working: 0, asking: 0, done: 2000, failed: 0, cancelled: 0 });
    await until('one mailbox without jobs', async () => {
      const page = await get<{ mailboxes: { waiting: number; unacked: number }[] }>('mailboxes');
      return page.mailboxes.map(({ waiting, unacked }) => waiting + unacked).join() === '0';
    });
  });
});

function killShards({ pid }: Member): void {
  const shards = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(' ');
  assert.equal(shards.length, 4);
  for (const shard of shards) process.kill(Number(shard), 'SIGKILL');
}

/** The last process has each result once, and all earlier ones got the same. */
function checkOutcomes({ spec, lives, outcomes }: Program): void {
  const byIndex = outcomes.toSorted((a, b) => a.index - b.index);
  assert.deepEqual(
    byIndex.map(({ result }) => result.of),
    Array.from({ length: TASKS_PER_ASKER }, (_, i) => `${spec.agentId} ${i}`),
  );
  for (const earlier of lives.flat()) assert.deepEqual(earlier, byIndex[earlier.index]);
  for (const { result, steps, text } of byIndex) {
    assert.equal(text, result.run);
    assert.deepEqual(
      steps.map(([n, kind]) => [n, kind === 'done']),
      steps.map((_, i) => [i + 1, i === steps.length - 1]),
    );
  }
}
