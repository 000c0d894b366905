/** Tasks that have all begun go on growing, to several times what their node can hold. */
import assert from 'node:assert/strict';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import { currentArchive } from '../../shards/stored/archive/files.js';
import { closeAgents, join, metric } from '../integration/broker/node.js';
import { range } from '../integration/security/arrivals.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';
import { approve, DURABLE, drafting, MIB, reasonOf, submit } from './waiting-agents.js';

const MEMORY = 256 * MIB;

describe('A node whose begun tasks would outgrow its memory (long)', function () {
  this.timeout(600_000);
  let dataDir: string;
  let broker: Broker;
  let asker: Agent;
  let worker: Agent;

  beforeEach(async function () {
    dataDir = tempDir('outgrown');
    broker = await Broker.start({ dataDir, shards: 1, lease: 60_000, memory: MEMORY });
    [asker, worker] = [await join(broker.url), await join(broker.url)];
    if (process.platform !== 'linux') this.skip();
  });
  afterEach(async () => {
    await closeAgents();
    await broker.stop();
  });

  async function staysWithinMemory(work: Promise<unknown>): Promise<void> {
    let hasEnded = false;
    const ended = work.finally(() => (hasEnded = true));
    let peak = 0;
    const isOver = async () => {
      peak = Math.max(peak, await metric(broker, 'flowbus_memory_used_bytes'));
      return hasEnded || peak > MEMORY;
    };
    ended.catch(() => {});
    await until('the end of all tasks', isOver, { limit: 550_000 });
    assert.ok(peak > 0 && peak <= MEMORY, `the node took ${Math.round(peak / MIB)} MiB`);
    await ended;
  }

  async function grow(task: RunningTask, round: number, steps: number): Promise<void> {
    for (const n of range(steps)) await task.step(`${round} ${n}`, () => n);
  }

  it('stays within it, and ends subtasks that grow and then wait', async () => {
    const runs = { count: 0 };
    const children: Task[] = [];
    await worker.work('parent', async (task) => {
      for (const n of range(1000))
        children.push(await task.subtask({ capability: 'draft' }, n, { waitForWorker: true }));
      await worker.work('draft', drafting(300, 10, runs), DURABLE);
      const isHeld = async () => (await reasonOf(broker, children.at(-1)!)) === 'room';
      await until('a subtask that waits for room', isHeld, { limit: 550_000 });
      await approve(children);
    });
    await staysWithinMemory((await asker.task({ capability: 'parent' }, 'x')).result());
    assert.equal(runs.count, 300_000);
  });

  it('stays within it, and ends tasks that all grow alike between their questions', async () => {
    const tasks = await submit(asker, 500);
    const loop = async (task: RunningTask): Promise<void> => {
      for (const round of range(6)) {
        await task.ask(`Begin round ${round}?`);
        await grow(task, round, 90);
      }
    };
    await worker.work('draft', loop, DURABLE);
    const count = (state: string) => metric(broker, 'flowbus_tasks', `state="${state}"`);
    // The answers of a round overtake each other, so the node may hold any of the tasks.
    const isHeld = async () =>
      (await count('working')) === 0 &&
      (await Promise.all(tasks.map((task) => reasonOf(broker, task)))).includes('room');
    const allAsk = async () => (await count('asking')) === tasks.length;
    // No task gets ahead of the others, unless the node picks some.
    const answerInRounds = async (): Promise<unknown> => {
      for (;;) {
        await until('the end of a round', async () => (await allAsk()) || isHeld(), { limit: 550_000 });
        if (!(await allAsk())) return approve(tasks);
        await Promise.all(tasks.map(async (task) => (await task.refresh()).answer('yes')));
      }
    };
    await staysWithinMemory(answerInRounds());
  });

  it('stays within it, and ends tasks that all run at once', async () => {
    const tasks = await submit(asker, 250);
    await worker.work('draft', (task) => grow(task, 0, 1200), { durable: true, concurrency: 250 });
    await staysWithinMemory(Promise.all(tasks.map((task) => task.result())));
  });

  it('opens its archive before the first task has ended, while memory is not yet short', async () => {
    await submit(asker, 100);
    await worker.work('draft', (task) => grow(task, 0, 90).then(() => task.ask('Go on?')), {
      ...DURABLE,
      concurrency: 100,
    });
    await until('the archive', () => currentArchive(dataDir) !== null, PATIENT);
    assert.equal(await metric(broker, 'flowbus_memory_pressure'), 0);
  });

  it('stays within it, and ends tasks that are spread over many small mailboxes', async () => {
    const tasks: Task[] = [];
    let go = (): void => {};
    const allBegun = new Promise<void>((resolve) => (go = resolve));
    let begun = 0;
    const handler = async (task: RunningTask): Promise<void> => {
      await grow(task, 0, 1);
      if (++begun === 800) go();
      await allBegun;
      await grow(task, 1, 300);
    };
    for (const n of range(200)) {
      // An agent has at most 64 capabilities.
      if (n % 50 === 0) worker = await join(broker.url);
      await worker.work(`draft-${n}`, handler, DURABLE);
      tasks.push(...(await submit(asker, 4, `draft-${n}`)));
    }
    await staysWithinMemory(Promise.all(tasks.map((task) => task.result())));
  });
});

describe('The copy of a mailbox that has outgrown journalSize', function () {
  this.timeout(300_000);
  const cluster = new ProxiedCluster(['a', 'b']);

  before(() => cluster.start(['--shards=1', '--journal-size=16MiB', '--max-message=1MiB']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('leaves room for the other mailboxes of its node', async () => {
    const agents = await Promise.all(cluster.members.map(({ url }) => join(url)));
    const tasks = await submit(agents[0], 60);
    const runs = { count: 0 };
    const draft = drafting(1, 1_000_000, runs);
    await agents[0].work('draft', (task) => task.ask('Begin?').then(() => draft(task)), DURABLE);
    const allAsk = async () =>
      (await Promise.all(tasks.map((task) => task.refresh()))).every(({ state }) => state === 'asking');
    await until('the first questions', allAsk, PATIENT);
    await Promise.all(tasks.map((task) => task.answer('yes')));
    await until('all tasks to have grown', async () => runs.count === 60 && allAsk(), PATIENT);
    for (const [n, agent] of agents.entries()) {
      await agent.work(`other-${n}`, () => 'done');
      const other = async () => (await agent.task({ capability: `other-${n}` }, 'x')).result();
      await until('room for another capability', () => other().then(Boolean, () => false));
    }
  });
});
