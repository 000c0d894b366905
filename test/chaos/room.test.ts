/** Accepted tasks grow until their mailbox or their node is full. All must end, and other capabilities go on. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { statfsSync, writeFileSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import { showReason } from '../../lib/telemetry/waits.js';
import { closeAgents, fetchPage, join, metric } from '../integration/broker/node.js';
import { range } from '../integration/security/arrivals.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { approve, DURABLE, drafting, MIB, privateMemoryOf, reasonOf, submit } from './waiting-agents.js';

const FEW = { ...DURABLE, concurrency: 2 };
const SMALL = { journalSize: 16 * MIB, mailboxSize: 4 * MIB, maxMessage: MIB };

let broker: Broker;
let asker: Agent;
let worker: Agent;

async function start(settings: Partial<BrokerConfig>): Promise<void> {
  broker = await Broker.start({ dataDir: tempDir('room'), shards: 1, lease: 60_000, ...settings });
  const agent = async () =>
    (await join(broker.url, { reconnect: { minDelay: 10, maxDelay: 100 } })).on('error', () => {});
  [asker, worker] = [await agent(), await agent()];
}

/** Resolves with the number of suspended tasks, once the last task waits for room and no handler runs. */
async function untilHeld(last: Pick<Task, 'address'>): Promise<number> {
  await until('a task that waits for room', async () => (await reasonOf(broker, last)) === 'room', {
    limit: 100_000,
  });
  const suspended = () => metric(broker, 'flowbus_tasks_suspended');
  await until('the begun tasks to be suspended', async () => {
    const { counts } = JSON.parse((await fetchPage(broker, '/v1/work')).body).rows[0];
    return counts.working === 0 && (await suspended()) >= counts.asking;
  });
  return suspended();
}

/** Garbage can take a small node to its mark, so it refuses all tasks until it has collected that. */
async function submitOnceCollected(capability: string): Promise<void> {
  const isTaken = () =>
    asker.task({ capability }, 'x', { waitForWorker: true }).then(
      () => true,
      (error) => (error.code === 'MEMORY_FULL' ? false : Promise.reject(error)),
    );
  await until(`room for a task of ${capability}`, isTaken);
}

describe('A mailbox that begun tasks have filled', function () {
  this.timeout(240_000);
  afterEach(async () => {
    await closeAgents();
    await broker.stop();
  });

  for (const [size, kind] of [
    [200_000, 'large'],
    [20_000, 'small'],
  ] as const)
    it(`starts no new task, says why, and ends all with their ${kind} checkpoints`, async () => {
      await start({ ...SMALL, shards: 4 });
      const tasks = await submit(asker, 100);
      await worker.work('draft', drafting(200_000 / size, size), FEW);
      const begun = await untilHeld(tasks.at(-1)!);
      assert.ok(begun >= 20 && begun <= 30, `${begun} tasks have begun`);
      const { causes } = JSON.parse((await fetchPage(broker, '/v1/work')).body).rows[0];
      assert.match(showReason(causes[0], Date.now()), /raise mailboxSize/);
      await until(
        'no demand for workers',
        async () => (await metric(broker, 'flowbus_workers_needed', 'capability="draft"')) === 0,
      );
      await assert.rejects(asker.task({ capability: 'draft' }, 'x'), { code: 'MAILBOX_FULL' });
      await worker.work('other', () => 'done');
      await (await asker.task({ capability: 'other' }, 'x')).result();
      assert.deepEqual(await approve(tasks), Array(100).fill('yes'));
    });

  it('holds the same tasks back after a restart, and does not count that wait towards mailboxAge', async () => {
    await start({ ...SMALL, mailboxAge: 4000 });
    const tasks = await submit(asker, 30);
    await worker.work('draft', drafting(1, 200_000), FEW);
    const begun = await untilHeld(tasks.at(-1)!);
    await broker.kill();
    await broker.begin();
    const control = await asker.task({ capability: 'unserved' }, 'x', { waitForWorker: true });
    await assert.rejects(control.result(), { code: 'TASK_FAILED' });
    assert.equal(await untilHeld(tasks.at(-1)!), begun);
    await broker.kill();
    await broker.begin({ mailboxSize: 12 * MIB });
    assert.deepEqual(await approve(tasks), Array(30).fill('yes'));
  });

  it('takes the notes, text, further checkpoints and large results that its tasks need to end', async () => {
    await start({ journalSize: 16 * MIB, maxMessage: MIB });
    const tasks = await submit(asker, 60);
    const large = new Uint8Array(MIB);
    let grown = 0;
    const grow = async (task: RunningTask): Promise<Uint8Array> => {
      for await (const _note of task.notes) break;
      await task.step('fetch', () => ++grown && large);
      for await (const _note of task.notes) break;
      await task.write('x'.repeat(30_000));
      return large;
    };
    await worker.work('draft', grow, FEW);
    const allWait = async () => (await metric(broker, 'flowbus_tasks_suspended')) === tasks.length;
    await until('all tasks to wait', allWait);
    for (const task of tasks) await task.send('fetch');
    await until('all tasks to have grown', async () => grown === tasks.length && allWait());
    const other = () => asker.task({ capability: 'other' }, 'x', { waitForWorker: true });
    await until('room for another capability', () => other().then(Boolean, () => false));
    for (const task of tasks) await task.send('end');
    for (const task of tasks) assert.equal((await task.result()).payload.length, MIB);
  });

  it('keeps all workers busy if it is full of inputs instead', async () => {
    await start(SMALL);
    const tasks: Task[] = [];
    await assert.rejects(
      async () => {
        for (;;)
          tasks.push(
            await asker.task({ capability: 'draft' }, new Uint8Array(20_000), { waitForWorker: true }),
          );
      },
      { code: 'MAILBOX_FULL' },
    );
    let running = 0;
    const together = async (task: RunningTask): Promise<void> => {
      await task.step('fetch', () => new Uint8Array(5000));
      running++;
      await until('32 tasks at a time', () => running >= 32);
    };
    await worker.work('draft', together, { durable: true, concurrency: 4 });
    await until('the first tasks', () => running === 4);
    await (await join(broker.url)).work('draft', together, { durable: true, concurrency: 28 });
    await Promise.all(tasks.map((task) => task.result()));
  });

  it('lets subtasks pass the tasks that wait for room', async () => {
    await start(SMALL);
    const tasks = await submit(asker, 40);
    const draft = drafting(1, 200_000);
    await worker.work('draft', (task) => (task.text() === 'child' ? 'passed' : draft(task)), FEW);
    await untilHeld(tasks.at(-1)!);
    await worker.work('parent', async (task) => {
      const children = await Promise.all(
        range(3).map((n) => task.subtask({ capability: 'draft' }, 'child', { id: `${n}`, key: 'k' })),
      );
      return (await Promise.all(children.map((child) => child.result())))
        .map((result) => result.text())
        .join();
    });
    assert.equal(
      (await (await asker.task({ capability: 'parent' }, 'x')).result()).text(),
      'passed,passed,passed',
    );
    assert.equal(await reasonOf(broker, tasks.at(-1)!), 'room');
  });

  it('takes all subtasks of a parent that answers them only afterwards', async () => {
    await start(SMALL);
    await worker.work('draft', drafting(1, 200_000), FEW);
    await worker.work('parent', async (task) => {
      const children: Task[] = [];
      for (const n of range(100)) children.push(await task.subtask({ capability: 'draft' }, n));
      return (await approve(children)).length;
    });
    assert.equal((await (await asker.task({ capability: 'parent' }, 'x')).result()).json(), 100);
  });

  it('does not count the finished subtasks of a parent that waits', async () => {
    await start(SMALL);
    await worker.work('page', () => {});
    const supervise = async (task: RunningTask): Promise<void> => {
      if (task.text() === 'new') return;
      for (const n of range(100))
        await (await task.subtask({ capability: 'page' }, new Uint8Array(50_000), { id: `${n}` })).result();
      await task.ask('Go on?');
    };
    await worker.work('draft', supervise, { durable: true });
    for await (const event of await asker.task({ capability: 'draft' }, 'x'))
      if (event.kind === 'question') break;
    await (await asker.task({ capability: 'draft' }, 'new')).result();
  });

  for (const size of [50_000, 500_000])
    it(`makes a parent wait without its slot when its subtasks of ${size} bytes exceed the limit`, async () => {
      await start(SMALL);
      const count = 20_000_000 / size;
      let mayWork = false;
      const split = async (task: RunningTask): Promise<number> => {
        if (task.payload.length === size) return until('the test', () => mayWork).then(() => 1);
        const children: Task[] = [];
        for (const n of range(count))
          children.push(await task.subtask({ capability: 'split' }, new Uint8Array(size), { id: `${n}` }));
        return (await Promise.all(children.map((child) => child.result()))).length;
      };
      await worker.work('split', split, { concurrency: 1 });
      const parent = await asker.task({ capability: 'split' }, 'all');
      await until('the parent to wait for room', async () => (await reasonOf(broker, parent)) === 'room');
      assert.ok((await metric(broker, 'flowbus_journal_bytes')) < 10 * MIB);
      mayWork = true;
      assert.equal((await parent.result()).json(), count);
    });

  it('starts no new parent while the subtasks of begun ones fill another mailbox', async () => {
    await start(SMALL);
    const parents = await submit(asker, 40);
    const fanOut = async (task: RunningTask): Promise<void> => {
      const page = (n: number) =>
        task.subtask({ capability: 'page' }, new Uint8Array(50_000), { id: `${n}`, waitForWorker: true });
      for (const child of await Promise.all(range(10).map(page))) await child.result();
    };
    await worker.work('draft', fanOut, { ...FEW, concurrency: 1 });
    await until(
      'a parent that waits for room',
      async () => (await reasonOf(broker, parents.at(-1)!)) === 'room',
    );
    assert.ok((await metric(broker, 'flowbus_journal_bytes')) < 8 * MIB);
    await worker.work('page', () => {}, { concurrency: 8 });
    await Promise.all(parents.map((task) => task.result()));
  });

  it('gives the slot of a task whose checkpoint the disk refuses to one that can end', async function () {
    const disk = tempDir('room-disk');
    if (spawnSync('mount', ['-t', 'tmpfs', '-o', `size=${32 * MIB}`, 'tmpfs', disk]).status !== 0) {
      await start({});
      this.skip();
    }
    try {
      await start({ dataDir: joinPath(disk, 'node'), archiveSize: 0 });
      const handle = async (task: RunningTask): Promise<void> => {
        await task.step('early', () => new Uint8Array(6 * MIB));
        await task.ask('Go on?');
        if (task.id === 'draft-1') await task.step('late', () => new Uint8Array(3 * MIB));
      };
      const [ending, growing] = await submit(asker, 2);
      await worker.work('draft', handle, { ...DURABLE, concurrency: 1 });
      await until('both questions', async () => (await metric(broker, 'flowbus_tasks_suspended')) === 2);
      const { bavail, bsize } = statfsSync(disk);
      writeFileSync(joinPath(disk, 'ballast'), Buffer.alloc(bavail * bsize - 4.5 * MIB));
      // Until the shard has measured the disk again, it would take the checkpoint.
      await until('a warning', async () => /nearly full/.test((await fetchPage(broker, '/readyz')).body));
      await growing.answer('yes');
      await until('the refusal', async () => (await reasonOf(broker, growing)) === 'room');
      await ending.answer('yes');
      await ending.result();
      writeFileSync(joinPath(disk, 'ballast'), '');
      await growing.result();
    } finally {
      await closeAgents();
      await broker.stop();
      spawnSync('umount', ['--lazy', disk]);
    }
  });

  it('keeps a node of 256 MiB within its memory, although the tasks have very many small steps (long)', async function () {
    await start({ memory: 256 * MIB });
    if (process.platform !== 'linux') this.skip();
    const tasks = await submit(asker, 1000);
    await worker.work('draft', drafting(200, 10), DURABLE);
    await untilHeld(tasks.at(-1)!);
    assert.ok(privateMemoryOf((await broker.pids())[0]!) < 180 * MIB);
    await assert.rejects(submitOnceCollected('draft'), {
      code: 'MAILBOX_FULL',
      message: /memory/,
    });
    await submitOnceCollected('other');
  });

  it('lets tasks that have not grown yet wait for the larger ones when memory is short (long)', async () => {
    await start({ memory: 256 * MIB });
    const tasks = await submit(asker, 700);
    const draft = drafting(200, 10);
    await worker.work('draft', (task) => task.ask('Begin?').then(() => draft(task)), DURABLE);
    await until('all first questions', async () => (await metric(broker, 'flowbus_tasks_suspended')) === 700);
    for (const task of tasks) await task.answer('yes');
    const someWait = async () => {
      const { tasks: waiting } = JSON.parse(
        (await fetchPage(broker, '/v1/tasks?state=waiting&limit=1')).body,
      );
      return waiting[0]?.waiting?.name === 'memory';
    };
    await until('a begun task that waits for room', someWait, { limit: 100_000 });
    await submitOnceCollected('other');
    const results = tasks.map(async (task) => {
      for await (const event of task) if (event.kind === 'question' && event.text === 'Send it?') break;
      await task.answer('yes');
      await task.result();
    });
    await Promise.all(results);
  });
});
