/** Old and new code run side by side, and a stopped task keeps its key. chaos/stopped.test.ts has restarts and clusters. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import type { Agent, RunningTask, Task, TaskOptions } from '../../../lib/client/index.js';
import { showWaiting } from '../../../lib/telemetry/waits.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { DURABLE, stop } from './stopped-trip.js';

describe('A task that diverges', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let asker: Agent;
  let capability: string;
  let serial = 0;
  /** The version and the input of each run of a handler. */
  let runs: string[];
  let opened: number;
  let release: () => void;

  const submit = (text: string, options: TaskOptions = {}): Promise<Task> =>
    asker.task({ capability }, text, options);
  const textOf = async (task: Task): Promise<string> => (await task.result()).text();
  const urlOf = ({ address }: Task): string => `${node.url.replace('ws', 'http')}/v1/tasks/${address}`;

  async function waitsFor(task: Task, reason: RegExp): Promise<void> {
    await until(`the reason ${reason}`, async () => {
      const { task: record } = (await (await fetch(urlOf(task))).json()) as { task: TaskRecord };
      return reason.test(showWaiting(record, Date.now()) ?? '');
    });
  }

  /** The worker can run the tasks whose input begins with its version. The input "<version> hold" takes its only slot. */
  async function deploy(version: string, first?: (task: RunningTask) => Promise<unknown>): Promise<Agent> {
    const worker = (await join(node.url)).on('error', () => {}).on('breaker', () => opened++);
    const handler = async (task: RunningTask): Promise<string> => {
      runs.push(`${version}: ${task.text()}`);
      await first?.(task);
      if (!task.text().startsWith(version)) await stop(task);
      if (task.text().endsWith('hold')) await new Promise<void>((resolve) => (release = resolve));
      return version;
    };
    await worker.work(capability, handler, {
      ...DURABLE,
      concurrency: 1,
      breaker: { failures: 1, coolDown: 3_600_000 },
    });
    return worker;
  }

  async function busyOldWorker(): Promise<Agent> {
    const worker = await deploy('old');
    await submit('old hold');
    await until('a busy worker', () => runs.length > 0);
    return worker;
  }

  before(async () => {
    node = await startBroker({ dataDir: tempDir('hand-over'), shards: 2 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    asker = await join(node.url);
    [capability, runs, opened, release] = [`rollout${++serial}`, [], 0, () => {}];
  });
  afterEach(async () => {
    release();
    mock.restoreAll();
    await closeAgents();
  });

  it('finds the worker with its code among many, tries each once, and uses no attempt', async () => {
    for (const version of ['old', 'old', 'old', 'new', 'new', 'new', 'rare']) await deploy(version);
    const versions = Array.from({ length: 60 }, (_, n) => ['old', 'new', 'rare'][n % 3]);
    const tasks = await Promise.all(versions.map((version, n) => submit(`${version} ${n}`)));
    assert.deepEqual(await Promise.all(tasks.map(textOf)), versions);
    assert.deepEqual([new Set(tasks.map(({ attempts }) => attempts)), opened], [new Set([1]), 0]);
    for (const [run, all] of Map.groupBy(runs, (one) => one)) assert.ok(all.length <= 3, run);
  });

  it('goes on with the old code after a deploy has changed the input of its tool, and logs no failure', async () => {
    const paid: number[] = [];
    const serve = async (euros: number): Promise<unknown> => {
      const pay = async (task: RunningTask): Promise<string> => {
        runs.push(`${euros}`);
        await task.tool('pay', { euros }, () => void paid.push(euros));
        await task.ask('Close the case?');
        return `${euros}`;
      };
      return (await join(node.url)).work(capability, pay, DURABLE);
    };
    await serve(1);
    const tasks = await Promise.all([1, 2, 3, 4, 5, 6].map(() => submit('')));
    for (const task of tasks)
      await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
    await Promise.all([serve(2), serve(3)]);
    const log = mock.method(console, 'warn');
    for (const task of tasks) await task.answer('yes');
    assert.deepEqual(new Set(await Promise.all(tasks.map(textOf))), new Set(['1']));
    assert.deepEqual([paid, runs.includes('2'), log.mock.callCount()], [[1, 1, 1, 1, 1, 1], true, 0]);
  });

  it('stops when each worker has tried it once, and opens no breaker', async () => {
    for (const version of ['v1', 'v2', 'v3']) {
      await deploy(version);
      runs.length = 0;
      await assert.rejects(textOf(await submit('v0', { retry: true })), /REPLAY_DIVERGED/);
      assert.deepEqual(runs.sort(), ['v1: v0', 'v2: v0', 'v3: v0'].slice(0, Number(version[1])));
    }
    assert.deepEqual([await textOf(await submit('v1')), opened], ['v1', 0]);
  });

  it('waits for a busy worker with its code, while other tasks pass it', async () => {
    await busyOldWorker();
    await deploy('new');
    const task = await submit('old');
    await waitsFor(task, /cannot run it, and the workers that have not tried are busy/);
    assert.equal(await textOf(await submit('new')), 'new');
    release();
    assert.equal(await textOf(task), 'old');
    assert.deepEqual(runs.slice(1), ['new: old', 'new: new', 'old: old']);
  });

  it('goes to a worker that connects while it waits', async () => {
    await busyOldWorker();
    await deploy('new');
    const task = await submit('rare');
    await waitsFor(task, /cannot run it/);
    await deploy('rare');
    assert.equal(await textOf(task), 'rare');
  });

  it('stops when the last worker that could try it has left', async () => {
    const old = await busyOldWorker();
    await deploy('new');
    const task = await submit('old');
    await waitsFor(task, /cannot run it/);
    await old.close();
    await assert.rejects(textOf(task), /REPLAY_DIVERGED/);
  });

  it('rests after a worker has declined it', async () => {
    await deploy('new');
    const offers: number[] = [];
    const accept = (): boolean => runs.length > 0 && offers.push(performance.now()) > 2;
    await (await join(node.url)).work(capability, () => 'old', { ...DURABLE, accept });
    assert.equal(await textOf(await submit('old')), 'old');
    assert.ok(offers[2] - offers[0] > 1000);
  });

  it('can be cancelled while it waits', async () => {
    await busyOldWorker();
    await deploy('new');
    const task = await submit('old', { key: 'ann' });
    await waitsFor(task, /cannot run it/);
    await task.cancel();
    release();
    assert.equal(await textOf(await submit('old next', { key: 'ann' })), 'old');
    assert.ok(!runs.includes('old: old'));
  });

  it('keeps its open question on the way', async () => {
    await deploy('old', async (task) => {
      if (task.text() === 'old') await Promise.all([task.ask('Go on?'), task.sleep('remind', 3_600_000)]);
    });
    const task = await submit('old');
    await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
    const { question } = task;
    await submit('old hold');
    await until('a busy worker', () => runs.includes('old: old hold'));
    await deploy('new');
    await fetch(`${urlOf(task)}/wake`, { method: 'POST' });
    await until(
      'the refusal',
      async () => runs.includes('new: old') && (await task.refresh()).suspended !== undefined,
    );
    assert.equal(task.question, question);
    await task.answer('yes');
    release();
    assert.equal(await textOf(task), 'old');
  });

  it('stops its parent on the worker that sees the stop', async () => {
    await deploy('new');
    let parents = 0;
    const parent = async (task: RunningTask): Promise<unknown> => {
      parents++;
      return (await task.subtask({ capability }, 'old')).result();
    };
    for (let n = 0; n < 3; n++)
      await (await join(node.url))
        .on('error', () => {})
        .work(`${capability}-parent`, parent, { durable: true });
    await assert.rejects(
      textOf(await asker.task({ capability: `${capability}-parent` }, '')),
      /A subtask has stopped/,
    );
    assert.equal(parents, 1);
  });

  describe('and has a key', () => {
    let first: Task;
    let second: Task;

    beforeEach(async () => {
      await deploy('new');
      first = await submit('old first', { key: 'ann' });
      second = await submit('new second', { key: 'ann' });
      await assert.rejects(textOf(first), /REPLAY_DIVERGED/);
      await waitsFor(second, new RegExp(`^the stopped task ${first.address} holds its key ann`));
    });

    it('keeps the key through a retry that stops again, and until a retry has ended', async () => {
      const third = await submit('new third', { key: 'ann' });
      await first.retry();
      await assert.rejects(textOf(first), /REPLAY_DIVERGED/);
      assert.equal(await textOf(await submit('new other', { key: 'bob' })), 'new');
      await deploy('old');
      await first.retry();
      await textOf(third);
      const own = runs.filter((run) => /^(\w+): \1/.test(run));
      assert.deepEqual(own, ['new: new other', 'old: old first', 'new: new second', 'new: new third']);
    });

    it('frees the key when it is cancelled', async () => {
      await first.cancel();
      await textOf(second);
    });

    it('frees the key when it is deleted', async () => {
      assert.equal((await fetch(urlOf(first), { method: 'DELETE' })).status, 200);
      await textOf(second);
    });

    it('frees the key at its deadline', async () => {
      await submit('old', { key: 'bob', deadline: 1500 });
      await textOf(await submit('new', { key: 'bob' }));
    });
  });
});
