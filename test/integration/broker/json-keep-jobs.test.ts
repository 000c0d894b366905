import assert from 'node:assert/strict';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { startBroker } from './node.js';

describe('a JSON worker with keepJobs', () => {
  let node: RunningNode;
  let serial = 0;
  before(async () => {
    // No test waits for the end of this window, so a job that moves has not waited.
    node = await startBroker({ dataDir: tempDir('keep-jobs'), resumeWindow: 600_000, retryBase: 1 });
  });
  after(() => node.stop());
  afterEach(closeSockets);

  /** A worker has begun a task, and a second one is idle. */
  async function atWork(hello: object) {
    const capability = `ocr-${++serial}`;
    const connect = async (name: string, fields: object) => {
      const agentId = `${name}-${capability}`;
      const client = await JsonClient.join(node.url, { agentId, capabilities: [capability], ...fields });
      await client.ask({ op: 'subscribe', capability, prefetch: 1 }, 'consuming');
      return client;
    };
    const worker = await connect('worker', hello);
    const asker = await JsonClient.join(node.url, {});
    const asked = await asker.ask({ op: 'task', to: { capability }, data: 1 }, 'task');
    const task = (asked.task as { address: string }).address;
    const job = await worker.next('message');
    await worker.ask({ op: 'step', task, kind: 'begin', run: 'r1' }, 'step');
    return { connect, worker, asker, task, job, idle: await connect('idle', {}) };
  }

  it('keeps its task through a break, although another worker is idle', async () => {
    const { connect, worker, task, job, idle } = await atWork({ keepJobs: true });
    await worker.next('welcome');
    worker.end();
    const back = await connect('worker', { keepJobs: true, resume: true });
    const { offset, attempt } = await back.next('message');
    assert.deepEqual({ offset, attempt }, { offset: job.offset, attempt: 1 });
    const done = await back.ask({ op: 'step', task, kind: 'done', run: 'r1', data: 2 }, 'step');
    assert.equal((done.task as { attempts: number }).attempts, 1);
    assert.deepEqual(idle.messages, []);
  });

  it('loses its attempt to a new process of its name', async () => {
    const { connect, worker, task } = await atWork({ keepJobs: true });
    worker.end();
    const next = await connect('worker', { keepJobs: true });
    const answer = await next.ask({ op: 'step', task, kind: 'done', run: 'r1', data: 2 });
    assert.equal(answer.code, 'TASK_LOST');
  });

  it('gives its task away at once when it closes in good order', async () => {
    const { worker, idle } = await atWork({ keepJobs: true });
    await worker.leave();
    assert.equal((await idle.next('message')).attempt, 1);
  });

  it('hears that its task was cancelled', async () => {
    const { worker, asker, task, job } = await atWork({ keepJobs: true });
    await asker.ask({ op: 'step', task, kind: 'cancelled' }, 'step');
    assert.deepEqual(await worker.next('lost'), { op: 'lost', mailbox: job.mailbox, offset: job.offset });
  });

  it('differs from a worker without it, whose task goes to another at a break', async () => {
    const { worker, idle } = await atWork({});
    worker.end();
    assert.equal((await idle.next('message')).attempt, 2);
  });
});
