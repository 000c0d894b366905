/** Durable tasks while their workers, shards and nodes die. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import type { RunningTask, Task } from '../../lib/client/index.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { Reader } from '../integration/tasks/readers.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const PROGRAM = fileURLToPath(new URL('./durable-program.js', import.meta.url));
const TEXT_PROGRAM = fileURLToPath(new URL('./durable-text-program.js', import.meta.url));
const DURABLE = { durable: true, suspendAfter: 0 };
const QUICK = { reconnect: { minDelay: 50, maxDelay: 200 } };

const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
const untilSuspended = (task: Task): Promise<void> =>
  until('a suspension', async () => Boolean((await task.refresh()).suspended));

describe('A durable task (crashes)', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  afterEach(async () => {
    await closeAgents();
    await endAll(runs.splice(0));
  });

  async function startNode(): Promise<Member> {
    const flags = ['--data-dir=data', '--shards=4', '--min-shards=4', '--resume-window=0'];
    const member = new Member(tempDir('durable'), runs, 'alone', ...flags);
    await member.start();
    return member;
  }

  /** Suspends one task for each kind of wait, calls `crash`, and expects that all go on where they were. */
  async function survives(url: string, crash: () => Promise<void>): Promise<void> {
    const calls: string[] = [];
    const waits: Record<string, (task: RunningTask) => Promise<unknown>> = {
      answer: (task) => task.ask('Go on?'),
      time: (task) => task.sleep('nap', 4000),
      note: (task) => task.notes[Symbol.asyncIterator]().next(),
      subtask: async (task) => textOf(task.subtask({ capability: 'child' }, '', { waitForWorker: true })),
    };
    const [asker, worker] = [await join(url, QUICK), await join(url, QUICK)];
    const handler = async (task: RunningTask): Promise<string> => {
      await task.step('before', () => calls.push(task.id));
      void task.write('one ');
      await waits[task.id](task);
      void task.write('two');
      return 'whole';
    };
    await worker.work('slow', handler, DURABLE);
    const ids = Object.keys(waits);
    const tasks = await Promise.all(ids.map((id) => asker.task({ capability: 'slow' }, '', { id })));
    const readers = tasks.map((task) => new Reader(task));
    await Promise.all(tasks.map(untilSuspended));

    await crash();
    await Promise.all([tasks[0].answer('yes'), tasks[2].send('a note')]);
    await worker.work('child', () => 'done');
    for (const [i, task] of tasks.entries())
      assert.deepEqual([await textOf(task), await readers[i].end, task.attempts], ['whole', 'one two', 1]);
    assert.deepEqual(calls.sort(), ids.sort());
    assert.ok(tasks[1].endedAt! - tasks[1].createdAt >= 4000);
  }

  it('runs each step once, also a failed one, although a worker dies after each', async () => {
    const { url } = await startNode();
    const names = 'abcdefg';
    const task = await (await join(url)).task({ capability: 'steps' }, names, { waitForWorker: true });
    const reader = new Reader(task);
    for (const fatal of `${names}-`) {
      const worker = new Run([PROGRAM, url, 'steps', fatal], {}, undefined, process.execPath);
      runs.push(worker);
      await (fatal === '-' ? task.result() : worker.ended);
      await until('its output', () => fatal === '-' || worker.out !== '');
      assert.equal(worker.out, fatal.replace('a', '!a').replace('-', ''));
    }
    assert.deepEqual([await textOf(task), await reader.end], ['whole', names.toUpperCase()]);
  });

  it('shows the text of parallel and nested steps once, although their workers die', async () => {
    const { url } = await startNode();
    const task = await (await join(url)).task({ capability: 'text' }, '', { waitForWorker: true });
    const reader = new Reader(task);
    for (let attempt = 1; attempt <= 4; attempt++) {
      const worker = new Run([TEXT_PROGRAM, url], {}, undefined, process.execPath);
      runs.push(worker);
      await (attempt === 4 ? task.result() : worker.ended);
    }
    assert.equal(await reader.end, '1<aä-b>');
  });

  it('wakes after its broker was killed', async () => {
    const member = await startNode();
    await survives(member.url, async () => {
      await member.kill();
      await member.start();
    });
  });

  it('wakes after a copy has taken its mailbox over', async () => {
    const dir = tempDir('takeover');
    const seed = String(await freePort());
    const names = ['a', 'b', 'c'];
    const members = names.map((name) => {
      const mesh = name === 'a' ? ['--mesh-port', seed] : ['--join', `127.0.0.1:${seed}`, '--mesh-port', '0'];
      return new Member(dir, runs, name, '--data-dir', name, '--shards=1', '--replicas=2', ...mesh);
    });
    for (const member of members) await member.start();
    await untilComplete(members);
    const home = members[names.indexOf(heaviest('capability:slow', names)!)];
    await survives(members.find((member) => member !== home)!.url, () => home.kill());
  });
});
