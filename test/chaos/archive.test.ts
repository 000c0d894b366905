/** Finished tasks on disk, while time passes, room runs short and the broker dies. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join as pathOf } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import { isGeneratedId } from '../../lib/wire/task-ids.js';
import { Database } from '../../shards/stored/archive/database.js';
import { currentArchive } from '../../shards/stored/archive/files.js';
import { closeAgents, fetchPage, join, metric } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';

const MiB = 1024 * 1024;
const DAY = 86_400_000;
const TASKS = Number(process.env.ARCHIVED_TASKS ?? 12_000);
const CLI = fileURLToPath(new URL('../../ops/cli/main.js', import.meta.url));
const flowbus = (...args: string[]): Promise<unknown> =>
  promisify(execFile)(process.execPath, [CLI, ...args]);
const to = { capability: 'work' };

describe('The archive of finished tasks', function () {
  this.timeout(120_000 + 4 * TASKS);
  let dataDir: string;
  let broker: Broker | undefined;
  let agent: Agent;

  async function stop(): Promise<void> {
    await closeAgents();
    await broker?.stop();
  }

  async function start(settings: Partial<BrokerConfig> = {}): Promise<void> {
    await stop();
    broker = await Broker.start({ dataDir, shards: 4, ...settings });
    agent = await join(broker.url, { agentId: 'ann', reconnect: { minDelay: 10, maxDelay: 100 } });
    agent.on('error', () => {}).on('disconnect', () => {});
  }

  const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
  const gauge = (name: string): Promise<number> => metric(broker!, `flowbus_${name}`);
  const archived = (count: number): Promise<void> =>
    until(
      `${count} tasks on disk, and none in memory`,
      async () => (await gauge('archive_tasks')) === count && (await gauge('task_records')) === count,
    );
  const remove = (path: string): Promise<number> => statusOf('DELETE', path);
  const statusOf = async (method: string, path: string): Promise<number> =>
    (
      await fetch(broker!.url.replace('ws', 'http') + path, {
        method,
        headers: { connection: 'close' },
      })
    ).status;

  beforeEach(() => {
    dataDir = tempDir('archive');
  });
  afterEach(stop);

  it('has every result after several kills, and so has a backup from the middle', async () => {
    await start({ memory: 1024 * MiB });
    const createdAt = new Float64Array(TASKS);
    let runs = 0;
    const answer = ({ id }: RunningTask): string => {
      runs++;
      return `result ${id}`;
    };
    for (let n = 0; n < 8; n++) await agent.work(`c${n}`, answer, { concurrency: 32 });
    let next = 0;
    let isWanted = (_n: number): boolean => true;
    let backedUp = new Float64Array(0);
    const backup = tempDir('backup');
    const submitAll = async (): Promise<void> => {
      for (let n = next++; n < TASKS; n = next++) {
        if (!isWanted(n)) continue;
        const task = await agent.task({ capability: `c${n % 8}` }, 'x'.repeat(200), { id: `${n}` });
        assert.equal(await textOf(task), `result ${n}`);
        createdAt[n] ||= task.createdAt;
        assert.equal(task.createdAt, createdAt[n]);
      }
    };
    const killSome = async (): Promise<void> => {
      for (let kill = 1; kill < 6; kill++) {
        await until('more tasks', () => next > (kill * TASKS) / 6, { limit: 60_000 + TASKS });
        if (kill === 3) {
          backedUp = createdAt.slice();
          await flowbus('backup', backup, '--data-dir', dataDir);
        }
        if (kill % 2 === 0) await broker!.killShard(kill - 2);
        else await broker!.kill().then(() => broker!.begin());
      }
    };
    await Promise.all([killSome(), ...Array.from({ length: 256 }, submitAll)]);
    await archived(TASKS);
    // Only an attempt that a kill has cut off may run again.
    assert.ok(runs <= TASKS + 5 * 256, `${runs} runs`);
    if (process.env.ARCHIVED_TASKS) console.log(`${TASKS} tasks, ${runs} runs of their handler`);
    const before = runs;
    next = 0;
    await Promise.all(Array.from({ length: 256 }, submitAll));
    assert.equal(runs, before);
    assert.equal((await agent.tasks()).counts.done, TASKS);

    dataDir = tempDir('restored');
    await flowbus('restore', backup, '--data-dir', dataDir);
    await start();
    next = 0;
    isWanted = (n) => backedUp[n] > 0;
    await Promise.all(Array.from({ length: 256 }, submitAll));
  });

  it('keeps unread results of three times the journal, and refuses no task because of them', async () => {
    await start({ journalSize: 16 * MiB, mailboxSize: 4 * MiB });
    let runs = 0;
    await agent.work('work', (task) => `${++runs}${task.text()}`, { concurrency: 8 });
    const tasks: Task[] = [];
    while (tasks.length < 500) {
      tasks.push(await agent.task(to, ' '.repeat(50_000)));
      await until('the worker', () => tasks.length - runs < 20);
    }
    for (const [i, task] of tasks.entries()) assert.equal(Number(await textOf(task)), i + 1);
  });

  it('takes the next task at once, although the last input and result fill most of the journal', async () => {
    await start({ journalSize: 20 * MiB, maxMessage: 8 * MiB });
    await agent.work('work', (task) => task.payload);
    const input = randomBytes(8 * MiB);
    for (let i = 0; i < 4; i++)
      assert.ok(input.equals((await (await agent.task(to, input)).result()).payload));
  });

  it('runs a failed task again from its large checkpoint and children, with another number of shards', async () => {
    const [input, value] = [randomBytes(300_000), randomBytes(200_000).toString('hex')];
    const ran: string[] = [];
    const serve = async (fails: boolean): Promise<void> => {
      await agent.work('child', ({ id }) => {
        ran.push(id);
        if (fails && id === 'second') throw new Error('no luck');
      });
      const parent = async (task: RunningTask): Promise<string> => {
        const kept = await task.step('draft', () => ran.push('draft') && value);
        for (const id of ['first', 'second']) await textOf(task.subtask({ capability: 'child' }, '', { id }));
        return `${input.equals(task.payload)} ${kept}`;
      };
      await agent.work('work', parent, { durable: true });
    };
    await start();
    await serve(true);
    await assert.rejects(textOf(agent.task(to, input, { id: 'report' })), /no luck/);
    await archived(3);
    await start({ shards: 3 });
    await serve(false);
    const task = await agent.task(to, input, { id: 'report' });
    await task.retry();
    assert.equal(await textOf(task), `true ${value}`);
    assert.deepEqual(ran, ['draft', 'first', 'second', 'second']);
    await archived(3);
    assert.equal(await textOf(agent.task(to, input, { id: 'report' })), `true ${value}`);
  });

  it('keeps an id taken beyond taskAge, and frees it when the task expires', async () => {
    await start({ taskAge: 1000, archiveAge: DAY });
    let runs = 0;
    await agent.work('child', () => `run ${++runs}`);
    await agent.work('work', (task) => textOf(task.subtask({ capability: 'child' }, '', { id: 'child' })));
    assert.equal(await textOf(agent.task(to, '', { id: 'nightly' })), 'run 1');
    await until('the list is empty', async () => (await agent.tasks()).tasks.length === 0);
    const read = async (): Promise<string> =>
      JSON.parse((await fetchPage(broker!, '/v1/tasks/nightly')).body).result.data;
    assert.equal(await read(), 'run 1');
    assert.equal(await textOf(agent.task(to, '', { id: 'nightly' })), 'run 1');
    await start({ taskAge: 1000, archiveAge: 1000 });
    await until('it has expired', async () => (await fetchPage(broker!, '/v1/tasks/nightly')).status === 404);
    await agent.work('child', () => `run ${++runs}`);
    await agent.work('work', (task) => textOf(task.subtask({ capability: 'child' }, '', { id: 'child' })));
    assert.equal(await textOf(agent.task(to, '', { id: 'nightly' })), 'run 2');
  });

  it('keeps an unused mailbox beyond mailboxAge, until an admin removes it with its tasks', async () => {
    await start({ mailboxAge: 2000 });
    const work = await agent.work('work', () => 'first');
    await textOf(agent.task(to, '', { id: 'one' }));
    await work.stop();
    await archived(1);
    await (await agent.work('witness', () => {})).stop();
    await until(
      'the witness is gone',
      async () => !(await fetchPage(broker!, '/v1/mailboxes')).body.includes('witness'),
    );
    assert.equal((await fetchPage(broker!, '/v1/tasks/one')).status, 200);
    assert.equal(await remove('/v1/mailboxes/capability:work'), 409);
    assert.equal(await remove('/v1/mailboxes/capability:work?force=true'), 200);
    await agent.work('work', () => 'second');
    assert.equal(await textOf(agent.task(to, '', { id: 'one' })), 'second');
    await archived(1);
  });

  it('gives a new task with the id of a deleted one new subtasks', async () => {
    await start();
    await agent.work('child', (task) => task.text());
    await agent.work('work', (task) =>
      textOf(task.subtask({ capability: 'child' }, task.text(), { id: 'child' })),
    );
    for (const input of ['archived', 'in memory', 'last']) {
      assert.equal(await textOf(agent.task(to, input, { id: 'one' })), input);
      if (input === 'archived') await archived(2);
      assert.equal(await remove('/v1/tasks/one'), 200);
    }
  });

  it('lets either a deletion or a retry of a task succeed, never both', async () => {
    await start();
    const tasks = await Promise.all(
      Array.from({ length: 30 }, () => agent.task(to, '', { waitForWorker: true })),
    );
    for (const task of tasks) await task.cancel();
    await archived(tasks.length);
    for (const { address } of tasks) {
      const path = `/v1/tasks/${encodeURIComponent(address)}`;
      const statuses = await Promise.all([remove(path), statusOf('POST', `${path}/retry`)]);
      assert.equal(statuses.filter((status) => status === 200).length, 1, String(statuses));
    }
  });

  it('never serves a damaged result', async () => {
    await start();
    await agent.work('work', ({ id }) => 'PAY-100 '.repeat(Number(id)));
    const ids = ['1000', '40000'];
    for (const id of ids) await textOf(agent.task(to, '', { id }));
    await archived(2);
    const db = new Database(currentArchive(dataDir)!);
    for (const [table, column] of [
      ['tasks', 'messages'],
      ['parts', 'frame'],
    ])
      for (const [row, bytes] of db.all<[number, Uint8Array]>(`SELECT rowid, ${column} FROM ${table}`))
        if (Buffer.from(bytes).includes('PAY-100'))
          db.run(`UPDATE ${table} SET ${column} = ? WHERE rowid = ?`, [
            Buffer.from(bytes).fill('9', bytes.length - 1),
            row,
          ]);
    assert.notEqual((await fetchPage(broker!, `/v1/tasks/${ids[0]}`)).status, 200);
    await until('the report', async () => (await gauge('archive_missing_tasks')) === 2);
    for (const id of ids) assert.equal((await fetchPage(broker!, `/v1/tasks/${id}`)).status, 404);
  });

  it('refuses new tasks when it is full of unread results and chosen ids, and loses none', async () => {
    const runs: string[] = [];
    const serve = async (): Promise<void> => {
      await start({ shards: 1, archiveSize: MiB, mailboxSize: MiB });
      await agent.work('work', ({ id }) => runs.push(id) && id.padEnd(30_000));
    };
    await serve();
    const ids: string[] = [];
    await assert.rejects(
      async () => {
        for (let n = 0; n < 200; n++) {
          const task = await agent.task(to, '', n % 2 === 0 ? { id: `order-${n}` } : {});
          ids.push(task.id);
          if (n % 2 === 0) await task.result();
        }
      },
      { code: /_FULL$/, message: /archive.*Raise archiveSize/ },
    );
    await until('all to run', () => runs.length === ids.length);
    const rerun = async (): Promise<void> => {
      for (const id of ids) await agent.task(to, '', { id });
      assert.deepEqual(runs.toSorted(), ids.toSorted());
    };
    await rerun();
    await until('their ends', async () => (await agent.tasks({ to })).counts.done === ids.length);
    await serve();
    await rerun();
    await until('a refusal by the archive', () =>
      agent.task({ capability: 'other' }, '', { waitForWorker: true }).then(
        () => false,
        ({ code, message }) => code === 'JOURNAL_FULL' && /^The archive of node/.test(message),
      ),
    );
    assert.equal((await gauge('archive_evicted_total')) + (await gauge('archive_lost_total')), 0);

    assert.equal(await remove('/v1/tasks?capability=work'), 200);
    await until('room', () => agent.task(to, '').then(Boolean, () => false));
    for (let n = 0; n < 3; n++) await (await agent.task(to, '')).result();
  });

  it('leaves an asker time to fetch a large result from a full archive', async () => {
    await start({ shards: 1, archiveSize: 2 * MiB });
    await agent.work('work', (task) => randomBytes(Number(task.text())));
    const large = await agent.task(to, '200000');
    await archived(1);
    await large.result();
    await until('a full archive', async () => {
      for (let i = 0; i < 10; i++) await (await agent.task(to, '40000')).result();
      return (await gauge('archive_evicted_total')) > 100;
    });
    assert.equal(await statusOf('GET', `/v1/tasks/${large.id}`), 200);
  });

  it('marks the ids that nobody has chosen', async () => {
    await start();
    const { id } = await agent.task(to, '', { waitForWorker: true });
    await statusOf('POST', '/v1/tasks?capability=work&waitForWorker=true');
    await flowbus('task', 'run', 'work', 'x', '--detach', '--wait-for-worker', '--url', broker!.url);
    const { tasks } = JSON.parse((await fetchPage(broker!, '/v1/tasks')).body);
    assert.deepEqual(
      [{ id }, ...tasks].map((task) => isGeneratedId(task.id)),
      [true, true, true, true],
    );
  });

  it('stops no task when it is full of read results, or damaged', async () => {
    const run = async (): Promise<void> => {
      await start({ archiveSize: MiB });
      await agent.work('work', (task) => task.text());
      for (let i = 0; i < 60; i++)
        assert.equal((await textOf(agent.task(to, 'x'.repeat(20_000)))).length, 20_000);
      await until('an eviction', async () => (await gauge('archive_evicted_total')) > 0);
      // A task that is still in the journal would count as unread after the restart.
      await until(
        'no task in memory',
        async () => (await gauge('task_records')) === (await gauge('archive_tasks')),
      );
      assert.ok((await gauge('archive_bytes')) < 1.1 * MiB);
      await stop();
    };
    await run();
    const folder = pathOf(dataDir, 'archive');
    for (const name of readdirSync(folder))
      writeFileSync(pathOf(folder, name), readFileSync(pathOf(folder, name)).fill(7, 100));
    await run();
    assert.ok(readdirSync(folder).includes('tasks-2.db'));
  });
});
