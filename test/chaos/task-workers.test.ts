/** `agent.work()` while time passes, and while workers, shards and nodes die. */
import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as pause } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import type { ActivityPage } from '../../lib/telemetry/activity.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import {
  closeAgents,
  fetchPage,
  isLive,
  join,
  nameOn,
  pidOf,
  startBroker,
} from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { SHORT_LEASE } from '../support/short-times.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const PROGRAM = fileURLToPath(new URL('./parent-program.js', import.meta.url));
const WAIT = { waitForWorker: true };

const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
const reaches = (task: Task, state: string): Promise<void> =>
  until(state, async () => (await task.refresh()).state === state);

async function kindsOf(task: Task): Promise<string> {
  const kinds: string[] = [];
  for await (const { kind } of task) kinds.push(kind);
  return kinds.join(' ');
}

async function firstNote(task: RunningTask): Promise<string | undefined> {
  for await (const note of task.notes) return note.text();
}

describe('Workers of tasks', function () {
  this.timeout(120_000);
  let node: RunningNode;
  let asker: Agent;
  let serial = 0;
  let capability: string;
  let to: { capability: string };
  const processes: ChildProcess[] = [];

  function startParent(served: string, next: string): ChildProcess {
    const child = spawn(process.execPath, [PROGRAM, node.url, served, next], {
      stdio: ['ignore', 1, 'pipe'],
    });
    processes.push(child);
    return child;
  }

  async function kill(child: ChildProcess): Promise<void> {
    if (child.exitCode === null && child.signalCode === null && child.kill('SIGKILL'))
      await once(child, 'exit');
  }

  before(async () => {
    node = await startBroker({ shards: 4, dataDir: tempDir('workers'), retryBase: 1, resumeWindow: 1000 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    capability = `skill-${++serial}`;
    to = { capability };
    asker = await join(node.url);
  });
  afterEach(async () => {
    await Promise.all(processes.splice(0).map(kill));
    await closeAgents();
  });

  it('keep the lease and look healthy while they work, ask or wait for a child', async () => {
    // A worker renews after a third of its lease. So the test survives a machine that stalls for 2 s.
    const lease = 3000;
    const worker = await join(node.url, { warnAfter: lease });
    const warnings: unknown[] = [];
    worker.on('warning', (warning) => void warnings.push(warning));
    await worker.work('patient', (task) => task.ask('?'), { lease, timeout: lease });
    await worker.work(
      capability,
      (task) => (task.text() === 'parent' ? textOf(task.subtask(to, '')) : firstNote(task)),
      { lease, concurrency: 2 },
    );
    const tasks = [
      await asker.task(to, 'parent'),
      await asker.task(to, ''),
      await asker.task({ capability: 'patient' }, ''),
    ];
    await reaches(tasks[2], 'asking');
    for (const end = performance.now() + 2 * lease; performance.now() < end; await pause(250)) {
      const { agents }: ActivityPage = JSON.parse((await fetchPage(node, '/v1/activity')).body);
      assert.notEqual(agents.find(({ agentId }) => agentId === worker.agentId)!.state, 'stuck');
    }
    await Promise.all([tasks[0].cancel(), tasks[1].send('note'), tasks[2].answer('yes')]);
    assert.deepEqual(await Promise.all(tasks.map(kindsOf)), [
      'begin child cancelled',
      'begin note done',
      'begin question answer done',
    ]);
    assert.deepEqual(warnings, []);
  });

  it('lose a task by blocking beyond the lease, and cannot write to it afterwards', async () => {
    let reason = '';
    const handler = async (task: RunningTask): Promise<string> => {
      if (task.attempt > 1) return 'second';
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1.5 * SHORT_LEASE);
      task.write('stale');
      await once(task.signal, 'abort');
      reason = task.signal.reason.code;
      return 'first';
    };
    await (await join(node.url)).work(capability, handler, { lease: SHORT_LEASE });
    const task = await asker.task(to, '');
    assert.equal(await kindsOf(task), 'begin interrupted begin done');
    assert.deepEqual([await textOf(task), reason], ['second', 'TASK_LOST']);
  });

  it('take the slot from a handler that ignores its signal', async () => {
    const worker = await join(node.url);
    await worker.work(capability, (task) => (task.text() === 'hang' ? new Promise(() => {}) : 'next'));
    const [hanging, next] = [await asker.task(to, 'hang'), await asker.task(to, '')];
    await reaches(hanging, 'working');
    await hanging.cancel();
    assert.equal(await textOf(next), 'next');
    await worker.drain();
  });

  it('keep a plain job in their own mailbox until they have a listener', async () => {
    const worker = await join(node.url);
    await worker.work(() => 'task');
    await asker.send(worker.agentId, 'plain', { assured: true });
    assert.equal(await textOf(asker.task(worker.agentId, '')), 'task');
    const got: string[] = [];
    worker.on('message', (message) => void got.push(message.text()));
    await until('the job', () => got.length > 0);
    assert.deepEqual(got, ['plain']);
  });

  it('end their process if work() fails without an await', async () => {
    const child = startParent('no.*', 'other');
    let printed = '';
    child.stderr!.on('data', (data) => {
      printed += data;
    });
    assert.deepEqual(await once(child, 'close'), [1, null]);
    assert.match(printed, /BAD_OPTION/);
  });

  it('can end a task that has refused the note after its 20,000th', async function () {
    // The notes of one task wait for their flushes one after another.
    this.timeout(400_000);
    const task = await asker.task(to, '', { waitForWorker: true });
    for (let i = 0; i < 100; i++) await Promise.all(Array.from({ length: 200 }, () => task.send('x')));
    await assert.rejects(task.send('x'), { code: 'TASK_FULL' });
    await asker.work(capability, () => 'heard');
    assert.equal((await task.result({ allowUnread: true })).text(), 'heard');
  });

  it('find the child of a worker that was killed', async () => {
    let calls = 0;
    let finish = (_result: string): void => {};
    await asker.work(`${capability}-leaf`, () => {
      calls++;
      return new Promise((resolve) => {
        finish = resolve;
      });
    });
    const first = startParent(capability, `${capability}-leaf`);
    const task = await asker.task(to, '', WAIT);
    await until('the child', () => calls === 1);
    await kill(first);
    startParent(capability, `${capability}-leaf`);
    await until('the second attempt', async () => (await task.refresh()).attempts === 2);
    finish('once');
    assert.deepEqual([await textOf(task), calls], ['once', 1]);
  });

  it('serve the children of a parent that was in flight in two crashes', async () => {
    const task = await asker.task(to, 'parent', WAIT);
    const proxy = await TcpProxy.open(node.address.port);
    const serve = async (url: string, child: () => unknown): Promise<Agent> => {
      const worker = (await join(url, { reconnect: false })).on('disconnect', () => {});
      await worker.work(capability, (one) =>
        one.text() === 'parent' ? textOf(one.subtask(to, '')) : child(),
      );
      return worker;
    };
    try {
      for (let crash = 0; crash < 2; crash++) {
        const worker = await serve(proxy.url, () => new Promise(() => proxy.cut()));
        await until('the crash', () => !worker.connected);
        proxy.release();
      }
    } finally {
      proxy.close();
    }
    await serve(node.url, () => 'served');
    assert.equal(await textOf(task), 'served');
  });

  for (const [what, code] of [
    ['a cancel', 'TASK_CANCELLED'],
    ['the deadline', 'TASK_FAILED'],
  ])
    it(`pass ${what} down to a grandchild when the workers above it are dead`, async () => {
      const [middle, leaf] = [`${capability}-middle`, `${capability}-leaf`];
      let signal: AbortSignal | undefined;
      await asker.work(leaf, (task) => {
        signal = task.signal;
        return once(signal, 'abort');
      });
      const parents = [startParent(capability, middle), startParent(middle, leaf)];
      for (const name of [capability, middle])
        await until('the workers', async () =>
          (await fetchPage(node, '/v1/mailboxes')).body.includes(`:${name}"`),
        );
      const task = await asker.task(to, '', what === 'a cancel' ? {} : { deadline: 3000 });
      await until('the grandchild', () => signal !== undefined);
      await Promise.all(parents.map(kill));
      if (what === 'a cancel') await task.cancel();
      await until('its signal', () => signal!.aborted);
      assert.equal(signal!.reason.code, code);
      await assert.rejects(task.result(), { code });
    });

  it('run a handler once while each shard restarts', async () => {
    let calls = 0;
    await (await join(node.url, nameOn(1, 'steady', 4))).work(capability, async (task) => {
      calls++;
      for await (const note of task.notes) {
        if (note.text() === 'end') return 'whole';
        task.write(note.text());
      }
    });
    const task = await asker.task(to, '');
    await reaches(task, 'working');
    for (let slot = 0; slot < 4; slot++) {
      const pid = pidOf(node, slot);
      process.kill(pid, 'SIGKILL');
      await until('a new shard', () => isLive(node, slot) && pidOf(node, slot) !== pid);
      await task.send(String(slot));
      await until('the text', async () => (await task.refresh()).steps >= 3 + 2 * slot);
    }
    await task.send('end');
    assert.deepEqual([await kindsOf(task), calls], [`begin ${'note text '.repeat(4)}note done`, 1]);
  });
});

describe('A worker of tasks in a cluster', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  afterEach(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('runs its handler once while a copy takes the mailbox over', async () => {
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
    const [one, other] = members.filter((member) => member !== home);
    let calls = 0;
    await (await join(one.url)).work('slow', (task) => {
      calls++;
      return task.ask('?');
    });
    const task = await (await join(other.url)).task({ capability: 'slow' }, '');
    await reaches(task, 'asking');
    await home.kill();
    await task.answer('still there');
    assert.deepEqual([await textOf(task), task.attempts, calls], ['still there', 1, 1]);
  });
});
