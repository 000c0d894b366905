import assert from 'node:assert/strict';
import type { Agent, RunningTask, Task } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, fetchPage, join, metric, startBroker } from '../broker/node.js';

const ROOM = 20;

async function stepsOf(task: Task): Promise<string[]> {
  const kinds: string[] = [];
  for await (const { kind, text } of task) kinds.push(kind === 'text' ? text : kind);
  return kinds;
}

async function idsOf(asker: Agent, capability: string): Promise<string[]> {
  const { tasks } = await asker.tasks({ to: { capability } });
  return tasks.map(({ id }) => id).sort();
}

describe('the records of tasks, on a node without an archive', () => {
  const dataDir = tempDir('records');
  const config = { dataDir, shards: 4, archiveSize: 0, mailboxMessages: ROOM, journalSize: 16 * 1024 * 1024 };
  let node: RunningNode;

  async function remove(path: string): Promise<number> {
    const url = `http://${node.address.host}:${node.address.port}${path}`;
    return (await fetch(url, { method: 'DELETE', headers: { connection: 'close' } })).status;
  }

  /** The state in which a task ends. */
  async function endOf(address: string): Promise<string> {
    const { body } = await fetchPage(node, `/v1/tasks/${encodeURIComponent(address)}?wait=20000`);
    return JSON.parse(body).task.state;
  }

  before(async () => {
    node = await startBroker(config);
  });
  afterEach(closeAgents);
  after(() => node.stop());

  it('do not make a capability count as served', async () => {
    const agent = await join(node.url, 'asker');
    const to = { capability: 'unserved' };
    await agent.task(to, '', { waitForWorker: true });
    await assert.rejects(agent.task(to, ''), { code: 'NO_MAILBOX' });
    await (await agent.work('unserved', () => {})).stop();
    await agent.task(to, '');
  });

  it('name no child that has no mailbox', async () => {
    const agent = await join(node.url, 'asker');
    await agent.work('parent', (task) =>
      task.subtask({ capability: 'misspelt' }, '').catch(({ code }) => code),
    );
    const task = await agent.task({ capability: 'parent' }, '');
    assert.equal((await task.result()).text(), 'NO_MAILBOX');
    assert.deepEqual(await stepsOf(task), ['begin', 'done']);
  });

  it('leave nothing in their mailbox, but keep the input of a chosen id', async () => {
    const old = await join(node.url, 'old');
    await old.work('plain', (task) => task.text());
    const asker = await join(node.url, 'asker');
    const ask = (text: string) => asker.task({ capability: 'plain' }, text, { id: 'chosen' });
    for (const _ of [1, 2]) assert.equal((await (await ask('one')).result()).data, 'one');
    await assert.rejects(ask('two'), { code: 'TASK_ID_TAKEN', message: /another input/ });
    const { mailboxes } = JSON.parse((await fetchPage(node, '/v1/mailboxes')).body);
    const { waiting, unacked, bytes } = mailboxes.find(
      ({ name }: { name: string }) => name === 'capability:plain',
    );
    assert.deepEqual([waiting, unacked, bytes], [0, 0, 0]);
    await old.close();
    assert.equal(await remove('/v1/mailboxes/capability:plain'), 409);
  });

  it('give way to new tasks and jobs, unless their result is unread or their id was chosen', async () => {
    const to = { capability: 'busy' };
    const work = await (await join(node.url, 'worker')).work('busy', () => 'done');
    const asker = await join(node.url, 'asker');
    const unread = await asker.task(to, '');
    await (await asker.task(to, '', { id: 'chosen' })).result();
    const read: string[] = [];
    for (let i = 0; i < 3 * ROOM; i++) {
      const task = await asker.task(to, '');
      await task.result();
      read.push(task.id);
    }
    const kept = await idsOf(asker, 'busy');
    assert.ok(kept.includes(read.at(-1)!) && !kept.includes(read[0]), kept.join());

    await work.stop();
    for (let i = 1; i < ROOM; i++) await asker.sendTo(to, 'a job', { assured: true });
    await asker.task(to, '', { id: 'last' });
    assert.deepEqual(await idsOf(asker, 'busy'), [unread.id, 'chosen', 'last']);
    await assert.rejects(asker.task(to, '', { id: 'too-many' }), {
      code: 'MAILBOX_FULL',
      message: /2 finished tasks stay in the mailbox/,
    });
  });

  it('let the tasks of a full mailbox write and end', async () => {
    const asker = await join(node.url, 'asker');
    const tasks: Task[] = [];
    for (let i = 0; i < ROOM; i++)
      tasks.push(await asker.task({ capability: 'full' }, '', { waitForWorker: true }));
    const worker = await join(node.url, 'worker');
    await worker.work('full', (task) => task.write('text'));
    for (const task of tasks) assert.deepEqual(await stepsOf(task), ['begin', 'text', 'done']);
  });

  it('fail a task that an admin removes, without a dead letter, and can run it again', async () => {
    const asker = await join(node.url, 'asker');
    const task = await asker.task({ capability: 'removed' }, 'payload', {
      waitForWorker: true,
      headers: { a: 'b' },
    });
    const path = '/v1/mailboxes/capability:removed/jobs';
    const [{ offset }] = JSON.parse((await fetchPage(node, path)).body).jobs;
    assert.equal(await remove(`${path}?offset=${offset}`), 200);
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /admin has removed/ });
    assert.equal(await metric(node, 'flowbus_dead_letters'), 0);
    await asker.work('removed', (again) => `${again.text()} ${again.headers.a}`);
    await task.retry();
    assert.equal((await task.result()).text(), 'payload b');
    assert.deepEqual(await stepsOf(task), ['retry', 'begin', 'done']);
  });

  it('keep the latest MiB of text', async () => {
    const agent = await join(node.url, 'writer');
    await agent.work('long', async (task) => {
      for (let i = 0; i < 30; i++) await task.write(String(i % 10).repeat(50_000));
    });
    const task = await agent.task({ capability: 'long' }, '');
    await task.result();
    const text = (await stepsOf(task)).slice(0, -1).join('');
    assert.ok(text.length > 900_000 && text.length <= 1024 * 1024, `${text.length}`);
    assert.ok(text.endsWith('9'.repeat(50_000)));
  });

  it('drop the cancel of a child that its retried parent runs again', async () => {
    const agent = await join(node.url, 'retrier');
    let address = '';
    await agent.work('retried', async (task) => {
      const child = await task.subtask({ capability: 'again' }, '', { waitForWorker: true });
      address = child.address;
      if (task.attempt === 1) throw new Error('no luck');
      await agent.work('again', () => {});
      return stepsOf(child);
    });
    agent.on('error', () => {});
    const task = await agent.task({ capability: 'retried' }, '');
    await assert.rejects(task.result(), /no luck/);
    assert.equal(await endOf(address), 'cancelled');
    await task.retry();
    assert.deepEqual((await task.result()).json(), ['retry', 'begin', 'done']);
  });

  it('cancel the children of a task whose mailbox is removed', async () => {
    const agent = await join(node.url, 'purger');
    let address = '';
    const work = await agent.work('purged', async (task) => {
      await task.subtask({ capability: 'purged' }, '', { delay: 60_000 });
      ({ address } = await task.subtask({ capability: 'orphan' }, '', { waitForWorker: true }));
      return task.later(60_000);
    });
    const task = await agent.task({ capability: 'purged' }, '');
    for await (const { kind } of task) if (kind === 'later') break;
    await work.stop();
    const path = '/v1/mailboxes/capability:purged?force=true';
    await until('it is removed', async () => (await remove(path)) === 200);
    assert.equal(await endOf(address), 'cancelled');
  });

  it('give way to the jobs of another mailbox when the journal fills, once they are read (long)', async () => {
    const large = 'x'.repeat(50_000);
    const many = { concurrency: 10, maxMessages: 1000 };
    const asker = await join(node.url, 'asker');
    await asker.work('results', () => large, many);
    await (await asker.work('jobs', () => {}, many)).stop();
    // The results and the jobs each take more than half of the journal.
    const tasks = await Promise.all(
      Array.from({ length: 200 }, () => asker.task({ capability: 'results' }, '')),
    );
    const done = async (): Promise<number> =>
      (await asker.tasks({ to: { capability: 'results' } })).counts.done;
    await until('all results are kept', async () => (await done()) === 200);
    const send = async (): Promise<void> => {
      for (let i = 0; i < 200; i++) await asker.sendTo({ capability: 'jobs' }, large, { assured: true });
    };
    await assert.rejects(send(), { code: /_FULL$/ });
    assert.equal(await done(), 200);
    for (const task of tasks) await task.result();
    await until('room', () =>
      asker.sendTo({ capability: 'jobs' }, large, { assured: true }).then(
        () => true,
        () => false,
      ),
    );
    assert.ok((await done()) < 200);
    await closeAgents();
    for (const name of ['results', 'jobs'])
      await until(
        'it is removed',
        async () => (await remove(`/v1/mailboxes/capability:${name}?force=true`)) === 200,
      );
  });

  it('survive a restart with another number of shards, and end after taskAge (long)', async () => {
    const to = { capability: 'lasting' };
    let asker = await join(node.url, 'asker');
    asker.on('error', () => {});
    const work = await asker.work('lasting', (task) => {
      task.write('text');
      if (task.id === 'failed') throw new Error('no luck');
      return 'result';
    });
    await (await asker.task(to, '', { id: 'done' })).result();
    await assert.rejects((await asker.task(to, 'again', { id: 'failed' })).result());
    await work.stop();
    await asker.task(to, 'late', { id: 'waiting' });
    await closeAgents();
    await node.stop();

    node = await startBroker({ ...config, shards: 1 });
    asker = await join(node.url, 'asker');
    assert.deepEqual(await stepsOf(await asker.task(to, '', { id: 'done' })), ['begin', 'text', 'done']);
    await asker.work('lasting', (task) => task.text());
    const failed = await asker.task(to, 'again', { id: 'failed' });
    await assert.rejects(failed.result(), /no luck/);
    await failed.retry();
    assert.equal((await failed.result()).text(), 'again');
    assert.equal((await (await asker.task(to, 'late', { id: 'waiting' })).result()).text(), 'late');
    await closeAgents();
    await node.stop();

    node = await startBroker({ ...config, shards: 1, taskAge: 1000, archiveAge: 1000 });
    asker = await join(node.url, 'asker');
    await until('the records are gone', async () => (await idsOf(asker, 'lasting')).length === 0);
  });

  it('leave room for new tasks while a running one makes many small steps (long)', async () => {
    await node.stop();
    node = await startBroker({ ...config, shards: 1, mailboxSize: 100_000 });
    const agent = await join(node.url, 'counter');
    const count = async (task: RunningTask): Promise<void> => {
      for (let i = 0; i < 800; i++) await task.progress(i);
      await task.ask('More?');
    };
    await agent.work('count', count);
    const task = await agent.task({ capability: 'count' }, '');
    for await (const { kind } of task) if (kind === 'question') break;
    await (await agent.task({ capability: 'count' }, '')).cancel();
    await task.cancel();
    assert.equal((await stepsOf(task)).filter((kind) => kind === 'progress').length, 500);
  });
});
