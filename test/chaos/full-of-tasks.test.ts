/** Tasks fill a disk or the journal's limit while no worker is there. The disk is a small tmpfs, which needs root. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { range } from '../integration/security/arrivals.js';
import { outcomeOf } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';

const MIB = 1024 * 1024;
const PAGE = new Uint8Array(40_000);
const CAPABILITIES = range(8).map((n) => `summarise-${n}`);

let broker: Broker | undefined;
let asker: Agent;

async function start(settings: Partial<BrokerConfig>): Promise<void> {
  broker = await Broker.start({ lease: 30_000, ...settings });
  asker = await agent();
}

async function stop(): Promise<void> {
  await closeAgents();
  await broker?.stop();
}

async function agent(): Promise<Agent> {
  const joined = await join(broker!.url, { reconnect: { minDelay: 10, maxDelay: 100 } });
  return joined.on('error', () => {}).on('disconnect', () => {});
}

function submit(capability: string, payload = PAGE): Promise<Task> {
  return asker.task({ capability }, payload, { waitForWorker: true });
}

/** Submits tasks until every mailbox has refused one. */
async function fill(capabilities = CAPABILITIES): Promise<Task[]> {
  const tasks: Task[] = [];
  for (const capability of capabilities) tasks.push(await submit(capability));
  await Promise.all(
    capabilities.map((capability) =>
      assert.rejects(
        async () => {
          for (;;) tasks.push(await submit(capability));
        },
        { code: /^(JOURNAL|MAILBOX)_FULL$/ },
      ),
    ),
  );
  return tasks;
}

/** Starts a worker that streams this many bytes of text for each task, and waits until it has finished `count`. */
async function drain(
  count: number,
  text: number,
  result: Uint8Array,
  capabilities = CAPABILITIES,
): Promise<void> {
  const worker = await agent();
  let done = 0;
  for (const capability of capabilities)
    await worker.work(
      capability,
      async (task) => {
        for (let written = 0; written < text; written += 10_000) await task.write('x'.repeat(10_000));
        done++;
        return result;
      },
      { concurrency: 2 },
    );
  await until(
    () => `${count} tasks to run, and ${done} have`,
    () => done >= count,
  );
  await until('a new task to be taken', async () => (await outcomeOf(submit(capabilities[0]))) === 'ok');
}

async function warnings(): Promise<string> {
  const response = await fetch(`${broker!.url.replace('ws', 'http')}/readyz`);
  assert.equal(response.status, 200, 'workers can reach the node');
  return ((await response.json()) as { warnings?: string[] }).warnings?.join() ?? '';
}

describe('a disk that tasks have filled', function () {
  this.timeout(120_000);
  let disk: string;
  let dataDir: string;
  let isMounted = false;

  before(function () {
    disk = tempDir('task-disk');
    dataDir = joinPath(disk, 'node');
    isMounted = spawnSync('mount', ['-t', 'tmpfs', '-o', `size=${20 * MIB}`, 'tmpfs', disk]).status === 0;
    if (!isMounted) this.skip();
  });
  afterEach(async () => {
    await stop();
    for (const name of ['node', 'ballast']) rmSync(joinPath(disk, name), { recursive: true, force: true });
  });
  after(() => isMounted && spawnSync('umount', [disk]));

  it('warns, and drains on four shards after a kill, although text and results exceed the payloads', async () => {
    await start({ dataDir, shards: 4 });
    const tasks = await fill();
    assert.ok(tasks.length > 150, `${tasks.length} tasks fill the disk`);
    await until('a warning', async () => /disk is nearly full/.test(await warnings()));
    await broker!.kill();
    await broker!.begin();
    // The disk cannot hold all results, so they must be read.
    await Promise.all([
      drain(tasks.length, 20_000, new Uint8Array(30_000)),
      ...tasks.map((task) => task.result()),
    ]);
    await until('no warning', async () => (await warnings()) === '');
  });

  it('keeps the small results of the tasks that drain it', async () => {
    await start({ dataDir, shards: 2 });
    const tasks = await fill(['summarise']);
    await drain(tasks.length, 0, new Uint8Array(1000), ['summarise']);
    for (const task of tasks) await task.result();
  });

  it('has room again after cancels, even if another program has taken the last byte', async () => {
    await start({ dataDir, shards: 1 });
    const tasks = await fill(['summarise']);
    const { bavail, bsize } = statfsSync(disk);
    await outcomeOf((async () => writeFileSync(joinPath(disk, 'ballast'), Buffer.alloc(bavail * bsize)))());
    await Promise.all(tasks.map((task) => task.cancel()));
    await until('a new task to be taken', async () => (await outcomeOf(submit('summarise'))) === 'ok');
  });

  it('has room again after cancels of large tasks, although these keep their payload for a retry', async () => {
    await start({ dataDir, shards: 1 });
    const large = new Uint8Array(2 * MIB);
    const tasks: Task[] = [];
    await assert.rejects(
      async () => {
        for (;;) tasks.push(await submit('summarise', large));
      },
      { code: 'JOURNAL_FULL' },
    );
    await Promise.all(tasks.map((task) => task.cancel()));
    await until('a new task to be taken', async () => (await outcomeOf(submit('summarise', large))) === 'ok');
  });
});

describe('a journal that tasks have filled to its limit', function () {
  this.timeout(120_000);
  afterEach(stop);

  it('leaves room for the result that a parent waits for, behind more unread ones than it holds', async () => {
    const PAGES = 48;
    // An archive would take the unread results out of the journal.
    const limits = { journalSize: 16 * MIB, maxMessage: 2 * MIB, archiveSize: 0 };
    await start({ dataDir: tempDir('task-journal'), shards: 1, ...limits });
    const worker = await agent();
    let pages: Task[] = [];
    const draw = async (task: RunningTask): Promise<Uint8Array> => {
      await until('its turn', async () => (task.json() === 0 ? (await warnings()) !== '' : pages.length > 0));
      return new Uint8Array(MIB);
    };
    await worker.work('draw', draw, { concurrency: PAGES });
    await worker.work('album', async (task) => {
      pages = await Promise.all(range(PAGES).map((page) => task.subtask({ capability: 'draw' }, page)));
      for (const page of pages) await page.result();
    });
    await (await submit('album')).result();
  });

  it('warns, and drains although the running tasks stream more text than it holds', async () => {
    await start({ dataDir: tempDir('task-journal'), shards: 2, journalSize: 16 * MIB });
    const few = await Promise.all(CAPABILITIES.flatMap((name) => [submit(name), submit(name)]));
    await fill(range(16).map((n) => `unserved-${n}`));
    await until('a warning', async () => /journal is nearly full/.test(await warnings()));
    const worker = await agent();
    const text = 'x'.repeat(1_000_000);
    let streamed = 0;
    for (const capability of CAPABILITIES)
      await worker.work(
        capability,
        async (task) => {
          await task.write(text);
          streamed++;
          await until('all tasks to have streamed their text', () => streamed === few.length);
        },
        { concurrency: 2 },
      );
    await Promise.all(few.map((task) => task.result()));
  });

  it('drains although the newest text of its many running tasks takes all the room for text', async () => {
    await start({ dataDir: tempDir('task-journal'), shards: 1, journalSize: 16 * MIB });
    const many = await Promise.all(range(200).map(() => submit('summarise', new Uint8Array(1))));
    await fill(range(16).map((n) => `unserved-${n}`));
    let done = 0;
    const stream = async (task: RunningTask): Promise<void> => {
      await task.write('x'.repeat(200_000));
      await task.progress('The text is stored.');
      done++;
    };
    await (await agent()).work('summarise', stream, { concurrency: many.length });
    await until(
      () => `all tasks to run, and ${done} have`,
      () => done === many.length,
    );
  });
});
