/** What agents notice when the nodes of a cluster are restarted, frozen, added and retired. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { cpSync } from 'node:fs';
import type { Agent } from '../../lib/client/index.js';
import { archiveDir } from '../../shards/stored/archive/files.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { FinishedTasks } from './finished-tasks.js';
import { descendantsOf, signalAll } from './process-tree.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';
import { type SlowLine, slowLine } from './slow-line.js';

const quiet = (agent: Agent): Agent => agent.on('error', () => {}).on('disconnect', () => {});

async function stop({ run }: Member): Promise<void> {
  run!.child.kill('SIGTERM');
  await run!.exit();
}

async function flowbus(line: string, { url }: Member): Promise<string> {
  const command = new Command(line.split(' '), url);
  assert.equal(await command.exit(), 0, command.err);
  return command.err;
}

describe('An agent of three nodes with replicas 2', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  const capabilities = cluster.capabilities();
  const connect = async (first: number) => {
    const urls = cluster.members.map((_, i) => cluster.members[(first + i) % 3].url);
    return quiet(await join(urls, { reconnect: { minDelay: 10, maxDelay: 100 } }));
  };

  before(async () => {
    await cluster.start(['--shards=1', '--stop-delay=0s']);
    const worker = await connect(0);
    for (const capability of capabilities) await worker.work(capability, () => 'done');
    await cluster.untilWhole(capabilities.length);
  });
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('loses no task call and no assured publish in a rolling restart', async () => {
    const agent = await connect(1);
    const failures: string[] = [];
    let isOver = false;
    const repeat = async (call: () => Promise<unknown>): Promise<void> => {
      while (!isOver) await call().catch(({ code }) => failures.push(code));
    };
    const load = capabilities.flatMap((capability) => [
      repeat(() => agent.sendTo({ capability }, 'job', { assured: true })),
      repeat(async () => (await agent.task({ capability }, 'task')).result()),
    ]);
    const publisher = await connect(2);
    const large = randomBytes(200_000);
    for (const capability of capabilities.slice(0, 3))
      load.push(repeat(() => publisher.sendTo({ capability }, large, { assured: true, timeout: 30_000 })));
    for (const member of cluster.members) {
      await stop(member);
      await member.start();
      await cluster.untilWhole(capabilities.length);
    }
    isOver = true;
    await Promise.all(load);
    assert.deepEqual(failures, []);
  });

  it('leaves a frozen node within 15 s while a call waits', async () => {
    const agent = await connect(2);
    const { pid } = cluster.members[2];
    const processes = [pid, ...descendantsOf(pid)];
    const began = performance.now();
    const left = new Promise<number>((resolve) => agent.on('reconnect', () => resolve(performance.now())));
    signalAll(processes, 'SIGSTOP');
    try {
      await agent.sendTo({ capability: capabilities[0] }, 'job', { assured: true, timeout: 40_000 });
      assert.ok((await left) - began < 15_000);
    } finally {
      signalAll(processes, 'SIGCONT');
    }
  });
});

describe('The finished tasks of a cluster', function () {
  this.timeout(240_000);
  const runs: Run[] = [];
  const lines: SlowLine[] = [];
  let dir: string;

  beforeEach(() => {
    dir = tempDir('failover');
  });
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
    for (const line of lines.splice(0)) line.close();
  });

  /** The same name has the same data directory. */
  async function start(name: string, ...flags: string[]): Promise<Member> {
    const member = new Member(
      dir,
      runs,
      name,
      '--shards=1',
      '--stop-delay=0s',
      `--data-dir=${name}`,
      ...flags,
    );
    await member.start();
    return member;
  }

  async function startWithHistory(
    capabilities: string[],
    rounds: number,
    count: number,
  ): Promise<FinishedTasks> {
    const alone = await start('a');
    const finished = new FinishedTasks(capabilities);
    for (let n = 0; n < rounds; n++) await finished.add(alone, count);
    await until(
      'the archive',
      async () => (await alone.metric('flowbus_archive_tasks')) === finished.tasks.size,
    );
    await stop(alone);
    return finished;
  }

  async function startBehindLine(name: string, ...flags: string[]): Promise<Member> {
    const port = await freePort();
    lines.push(await slowLine(port, 128 * 1024));
    const mesh = [`--mesh-port=${port}`, `--mesh-announce=${new URL(lines.at(-1)!.url).host}`];
    return start(name, '--replicas=2', ...mesh, ...flags);
  }

  function untilPartial(home: Member): Promise<unknown> {
    const isPartial = async (): Promise<boolean> => {
      const [{ uncopied, archiveUncopied }] = await home.nodes();
      return uncopied === 0 && archiveUncopied === 1;
    };
    return until('a partial copy', isPartial, PATIENT);
  }

  /** Node a has finished tasks that need minutes to reach its copy. */
  async function startWithPartialCopy(): Promise<[FinishedTasks, ...Member[]]> {
    const finished = await startWithHistory(['ocr'], 16, 1);
    const b = await startBehindLine('b');
    const c = await startBehindLine('c', `--join=${b.address}`);
    const a = await startBehindLine('a', `--join=${b.address}`);
    await untilComplete([a, b, c]);
    await untilPartial(a);
    return [finished, a, b, c];
  }

  function declareLost({ name }: Member, via: Member): Promise<unknown> {
    const declare = () =>
      flowbus(`cluster declare-lost ${name} --yes`, via).then(
        () => true,
        () => false,
      );
    return until(`the loss of ${name}`, declare, PATIENT);
  }

  it('are not taken over by a copy that lacks them, until their home is declared lost', async () => {
    const [finished, a, b, c] = await startWithPartialCopy();
    const waits = () => (b.run!.err + c.run!.err).includes('lacks finished tasks of node a');
    const isTakenOver = async () =>
      (await b.nodes()).some(({ node, mailboxes }) => node !== 'a' && mailboxes === 1);

    await stop(a);
    await until('the wait of the copy', waits, PATIENT);
    await a.start();
    await untilPartial(a);
    assert.equal(await isTakenOver(), false);
    await finished.check(a);

    await stop(a);
    await declareLost(a, b);
    await until('a takeover', isTakenOver, PATIENT);
  });

  it('do not run again on a partial copy, however long a third node takes to send them', async () => {
    const [finished, a, b, c] = await startWithPartialCopy();
    const [copy, third] = (await b.nodes())[0].copies === 1 ? [b, c] : [c, b];
    await stop(third);
    await stop(a);
    // The third node now has the rows, as an earlier copy would.
    cpSync(archiveDir(`${dir}/a`), archiveDir(`${dir}/${third.name}`), { recursive: true });
    await third.start();
    await declareLost(a, copy);

    const ran: string[] = [];
    await (await join(copy.url)).work('ocr', ({ id }) => void ran.push(id));
    const asker = await join(copy.url, 'asker');
    const submit = (id: string) => asker.task({ capability: 'ocr' }, id, { id, waitForWorker: true });
    const isAccepted = (id: string) => submit(id).then(Boolean, () => false);
    async function finish(id: string): Promise<void> {
      await until(`the task ${id}`, () => isAccepted(id), PATIENT);
      await (await submit(id)).result();
    }
    await finish('first');
    for (const id of finished.tasks.keys()) void isAccepted(id);
    await finish('last');
    assert.deepEqual(ran, ['first', 'last']);
    assert.ok((await copy.metric('flowbus_archive_tasks')) < finished.tasks.size, 'the copy is complete');
  });

  it("follow the manual's steps from one node to three, and back", async () => {
    const finished = await startWithHistory(['ocr', 'render', 'scan'], 1, 5);
    const ports = [await freePort(), await freePort(), await freePort()];
    const member = (name: string, replicas: number) =>
      start(
        name,
        `--replicas=${replicas}`,
        `--mesh-port=${ports['abc'.indexOf(name)]}`,
        `--join=${ports.map((port) => `127.0.0.1:${port}`)}`,
      );
    const [b, c, a] = [await member('b', 2), await member('c', 2), await member('a', 2)];
    await untilComplete([a, b, c]);
    await until(
      'whole copies',
      async () =>
        (await a.nodes()).every((one) => one.uncopied === 0 && one.archiveUncopied === 0 && !one.trouble),
      PATIENT,
    );
    await flowbus('cluster rebalance', a);
    await finished.check(b);

    assert.match(await flowbus('cluster retire', c), /failover ends/);
    for (const one of [c, a, b]) await stop(one);
    const pair = [await member('a', 1), await member('b', 1)];
    await untilComplete(pair);
    await flowbus('cluster retire', pair[1]);
    for (const one of pair.reverse()) await stop(one);
    await finished.check(await start('a'));
  });
});
