/** Tasks that fail with REPLAY_DIVERGED, on four shards. chaos/stopped.test.ts has restarts and clusters. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent, RunningTask } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, metric, startBroker } from '../broker/node.js';
import { Run } from '../cli/run.js';
import { DURABLE, stop, Trip } from './stopped-trip.js';

describe('A stopped task', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let agent: Agent;
  let trip: Trip;

  async function changeAll(
    action: string,
    tenant: string,
    filters = ['--error=REPLAY_DIVERGED'],
  ): Promise<string> {
    const run = new Run(['task', action, ...filters, '--tenant', tenant, '--yes', '--url', node.url]);
    await run.exit();
    return run.out + run.err;
  }

  before(async () => {
    node = await startBroker({ dataDir: tempDir('stopped'), shards: 4, retryBase: 1 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    agent = await join(node.url);
    trip = new Trip(agent, node.url);
  });
  afterEach(closeAgents);

  it('is cancelled in the archive, and can be retried afterwards', async () => {
    await agent.work('archived', (task) => (trip.isBad ? stop(task) : task.text()));
    const task = await agent.task({ capability: 'archived' }, 'input');
    await until('the archive', async () => (await metric(node, 'flowbus_archive_tasks')) > 0);
    await task.cancel();
    const kinds = [];
    for await (const { kind } of task) kinds.push(kind);
    assert.deepEqual(kinds, ['begin', 'cancelled']);
    trip.isBad = false;
    await task.retry();
    assert.equal((await task.result()).text(), 'input');
  });

  for (const id of ['trip', 'post', 'letter'])
    it(`undoes nothing, and a retry of the ${id} resumes the tree`, async () => {
      const task = await trip.start(trip.both, { retry: true });
      assert.equal(task.attempts, 1);
      assert.ok(task.error!.message.endsWith(trip.addresses.letter));
      trip.isBad = false;
      await trip.http('POST', id, '/retry');
      await trip.finish();
    });

  it('passes the failedSteps of a retry on to its subtasks, from the SDK, HTTP and a bulk retry', async () => {
    await trip.serve('inner', stop);
    await trip.serve('outer', (task) => trip.resultOf(task, 'inner'));
    const task = await agent.task(trip.to('outer'), '', { id: 'outer', tenant: 'flags' });
    for (const retry of [
      () => task.retry({ failedSteps: true }),
      () => task.retry(),
      () => trip.http('POST', 'outer', '/retry?failedSteps=true'),
      () => changeAll('retry', 'flags', ['--failed-steps']),
      () => new Run(['task', 'retry', task.address, '--failed-steps', '--url', node.url]).exit(),
    ]) {
      await until('the stop', async () => (await task.refresh()).state === 'failed');
      await retry();
    }
    await trip.reaches('outer', 'failed');
    for (const id of ['outer', 'inner']) {
      const { steps } = (await (await trip.http('GET', id, '/steps?only=retry')).json()) as {
        steps: { kind: string; data: { failedSteps?: true } }[];
      };
      const flags = steps.filter(({ kind }) => kind === 'retry').map(({ data }) => data.failedSteps);
      assert.deepEqual(flags, [true, undefined, true, true, true]);
    }
  });

  it('is found by its code although its error is encrypted', async () => {
    const secret = await join(node.url, { encryptionKey: randomBytes(32) });
    trip = new Trip(secret, node.url);
    await trip.start(trip.both, { tenant: 'secret' });
    assert.match((await trip.recordOf('letter'))!.error!.message, /^REPLAY_DIVERGED: encrypted:/);
    await assert.rejects((await secret.task(trip.to('letter'), '')).result(), /REPLAY_DIVERGED: A request/);
    trip.isBad = false;
    assert.match(await changeAll('retry', 'secret'), /Retried 1 task/);
    await trip.reaches('post', 'done');
    assert.deepEqual([(await trip.recordOf('room'))!.state, trip.undone], ['asking', []]);
  });

  it('stops a plain parent that would go on without it', async () => {
    const handler = async (task: RunningTask): Promise<void> => {
      await Promise.allSettled([trip.both(task)]);
      if (trip.isBad) await task.subtask(trip.to('undo'), 'compensation');
    };
    const task = await trip.start(handler, {}, {});
    trip.isBad = false;
    await task.retry();
    await trip.finish();
  });

  for (const place of ['outside', 'inside'])
    it(`reaches no catch ${place} a step of a durable parent, whose running steps are stored`, async () => {
      let paid = 0;
      const task = await trip.start(async (parent) => {
        const undo = (): void => void trip.undone.push('caught');
        const letter = await parent.subtask(trip.to('letter'), '', { id: 'letter' });
        const wait = async (): Promise<void> => void (await letter.result().catch(undo));
        const pay = async (): Promise<void> => {
          paid++;
          await until('the parent has seen the end', () => letter.endedAt !== null);
          await parent.step('receipt', () => {});
        };
        await Promise.all([
          trip.resultOf(parent, 'room').catch(undo),
          parent.step('pay', pay),
          place === 'inside' ? parent.step('wait', wait) : wait(),
          until('the end', () => letter.endedAt !== null).then(wait),
        ]);
      });
      trip.isBad = false;
      await task.retry();
      await trip.finish();
      assert.equal(paid, 1);
    });

  it('stays stopped after a retry with the same code', async () => {
    const task = await trip.start();
    await task.retry();
    await assert.rejects(task.result(), /REPLAY_DIVERGED/);
    trip.isBad = false;
    await task.retry();
    await trip.finish();
  });

  it('resumes stops below an open subtask, and repeats no subtask that has failed by itself', async () => {
    let failures = 0;
    await trip.serve('broken', (task) => task.fail(`failure ${++failures}`));
    await trip.serve('guests', async (task) => {
      await task.subtask(trip.to('letter'), '', { id: 'second' });
      await task.ask('More?');
    });
    const task = await trip.start(async (parent) => {
      await trip.resultOf(parent, 'broken').catch(() => {});
      await parent.subtask(trip.to('guests'), '');
      await trip.both(parent);
    });
    await trip.reaches('second', 'failed');
    trip.isBad = false;
    await task.retry();
    await trip.reaches('second', 'done');
    await trip.finish();
    assert.equal(failures, 1);
  });

  it('keeps its budget open for its subtasks, and is not deleted, nor are they', async () => {
    const task = await trip.start(trip.both, { budget: { tasks: 10 } });
    await trip.http('POST', 'room', '/answer');
    await trip.reaches('room', 'done');
    for (const id of ['trip', 'room']) assert.equal((await trip.http('DELETE', id)).status, 409);
    trip.isBad = false;
    await task.retry();
    await trip.finish();
  });

  it('is given up by a cancel, with each clean-up of its tree once', async () => {
    const task = await trip.start();
    await Promise.all([task.cancel(), trip.http('POST', 'trip', '/cancel')]);
    await assert.rejects(task.result(), { code: 'TASK_CANCELLED' });
    await trip.untilGivenUp();
    await assert.rejects(task.retry(), { code: 'TASK_CLEANED_UP' });
  });

  it('is given up by a cancel of all tasks with its error', async () => {
    await trip.start(trip.both, { tenant: 'bulk' });
    assert.match(await changeAll('cancel', 'bulk'), /3 tasks match/);
    await trip.untilGivenUp();
  });

  it('is given up by a cancel of all tasks of its tenant', async () => {
    await trip.start(trip.both, { tenant: 'whole' });
    await changeAll('cancel', 'whole', []);
    await trip.untilGivenUp();
  });

  /** It stops at once, with a subtask that waits for a worker. */
  async function startAlone(deadline?: number): Promise<void> {
    await agent.work(trip.to('undo').capability, (task) => void trip.undone.push(task.text()));
    await trip.serve('trip', async (task) => {
      trip.addresses.room = (await task.subtask(trip.to('room'), '', { waitForWorker: true })).address;
      await stop(task);
    });
    const task = await agent.task(trip.to('trip'), '', { id: 'trip', deadline });
    await assert.rejects(task.result(), /REPLAY_DIVERGED/);
  }

  it('is given up at its deadline', async () => {
    await startAlone(2000);
    await trip.untilGivenUp(['trip']);
    assert.equal((await trip.recordOf('trip'))!.error!.cause, 'deadline');
  });

  it('cancels its subtasks when its mailbox is removed', async () => {
    await startAlone();
    await agent.close();
    await new Run([
      'mailbox',
      'rm',
      `capability:${trip.to('trip').capability}`,
      '--force',
      '--url',
      node.url,
    ]).exit();
    await trip.reaches('room', 'cancelled');
  });

  it('is given up before its record expires', async () => {
    const brief = await startBroker({
      dataDir: tempDir('stopped'),
      shards: 1,
      archiveAge: 1000,
      taskAge: 1000,
    });
    try {
      agent = await join(brief.url);
      trip = new Trip(agent, brief.url);
      await startAlone();
      await trip.untilGivenUp(['trip']);
      await trip.reaches('room', 'cancelled');
    } finally {
      await closeAgents();
      await brief.stop();
    }
  });

  describe('and the breaker of its worker', () => {
    const options = { ...DURABLE, breaker: { failures: 1, coolDown: 3_600_000 } };
    const run = async (text: string): Promise<unknown> => (await agent.task(trip.to('job'), text)).result();

    /** Resolves with the other worker, whose only slot is taken. */
    async function serveBesideAnother(): Promise<Agent> {
      const other = await join(node.url);
      const { capability } = trip.to('job');
      let isBusy = false;
      await other.work(capability, () => new Promise(() => (isBusy = true)), { ...options, concurrency: 1 });
      await agent.task({ capability }, '');
      await until('a busy worker', () => isBusy);
      await agent.work(capability, (task) => task.text() && task.fail('broken'), options);
      return other;
    }

    it('opens for another failure, and closes when the other workers have left', async () => {
      const other = await serveBesideAnother();
      const opened = new Promise((resolve) => agent.on('breaker', resolve));
      await assert.rejects(run('fail'), /broken/);
      await opened;
      await other.close();
      await run('');
    });
  });
});
