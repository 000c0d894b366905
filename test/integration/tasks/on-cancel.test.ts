/** Clean-ups, on a node with four shards and tokens. chaos/on-cancel.test.ts has the crashes and the clusters. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, randomBytes } from 'node:crypto';
import type { Agent, ConnectOptions, RunningTask, Task, TaskOptions } from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, nameOn } from '../broker/node.js';
import { Run } from '../cli/run.js';
import { ADMIN, call, joinWith, jsonWith, outcomeOf, startSecured, tokenFor } from '../security/secured.js';
import { begin, succeed } from './raw-callers.js';

const DURABLE = { durable: true, suspendAfter: 0 };

describe('A clean-up', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let root: string;
  let serial = 0;
  let job: string;
  let undo: { capability: string };
  let asker: Agent;
  let worker: Agent;
  let undone: RunningTask[];

  const agent = async (options: ConnectOptions = {}, grant?: Grant): Promise<Agent> =>
    (await joinWith(node, nameOn(++serial % 4, `agent-${serial}`, 4), grant, options)).on('error', () => {});
  const submit = (options: TaskOptions = {}): Promise<Task> => asker.task({ capability: job }, '', options);
  const serveUndo = (by = worker) => by.work(undo.capability, (task) => void undone.push(task));
  const reaches = (task: Task, state: string): Promise<void> =>
    until(state, async () => (await task.refresh()).state === state);
  const http = (request: string) => call(node, root, request);
  const below = async ({ address }: Pick<Task, 'address'>): Promise<TaskRecord[]> =>
    (await http(`GET /v1/tasks?parent=${address}`)).body.tasks as TaskRecord[];
  /** A finished task moves only when its clean-ups are submitted. So no further one can follow. */
  const untilArchived = (): Promise<void> =>
    until('no finished task in memory', async () => {
      const text = (await http('GET /metrics')).body.text as string;
      const sum = (name: string): number =>
        text
          .split('\n')
          .filter((line) => line.startsWith(name))
          .reduce((n, line) => n + Number(line.split(' ').at(-1)), 0);
      return sum('flowbus_archive_tasks') > 0 && sum('flowbus_task_records') === sum('flowbus_archive_tasks');
    });

  async function untilUndone(...texts: string[]): Promise<void> {
    await until('the clean-ups', () => undone.length >= texts.length);
    assert.deepEqual(
      undone.map((task) => task.text()),
      texts,
    );
  }

  async function cancelAtQuestion(task: Task): Promise<void> {
    await reaches(task, 'asking');
    await task.cancel();
  }

  /** Each step rents another machine. */
  function renting(): (task: RunningTask) => Promise<unknown> {
    let machines = 0;
    return async (task) => {
      await task.onCancel(undo, await task.step('rent', () => `machine-${++machines}`), { id: 'return' });
      if ((await task.ask('Keep it?')) === 'fail') await task.ask('Sure?', { timeout: 1 });
    };
  }

  async function command(...words: string[]): Promise<string> {
    const run = new Run([...words, '--url', node.url, '--token', root]);
    await run.exit();
    return run.out + run.err;
  }

  before(async () => {
    node = await startSecured({ dataDir: tempDir('on-cancel'), retryBase: 1 });
    root = await tokenFor('root', ADMIN);
  });
  after(() => node.stop());
  beforeEach(async () => {
    [job, undo, undone] = [`job-${++serial}`, { capability: `undo-${serial}` }, []];
    [asker, worker] = await Promise.all([agent(), agent()]);
  });
  afterEach(closeAgents);

  it('is stored once by all replays, waits for its first worker, and shows without its payload', async () => {
    const handler = async (task: RunningTask): Promise<void> => {
      for (const _ of [1, 2])
        await task.onCancel(undo, 'secret', { labels: { b: '2' }, headers: { c: '3' } });
      for (const question of ['First?', 'Second?']) await task.ask(question);
    };
    await worker.work(job, handler, DURABLE);
    const task = await submit({ labels: { a: '1' }, tenant: 'acme', deadline: 60_000, budget: { tasks: 0 } });
    await until('a suspension', async () => (await task.refresh()).suspended !== undefined);
    await task.answer('yes');
    await until('the next', async () => (await task.refresh()).suspended?.for[0] === 'answer');
    assert.deepEqual(await below(task), []);
    await task.cancel();
    await until('two tasks', async () => (await below(task)).length === 2);
    await serveUndo();
    await untilUndone('secret', 'secret');
    const records = await below(task);
    for (const { labels, tenant, deadlineAt, budget } of records)
      assert.deepEqual([labels, tenant, deadlineAt, budget], [{ a: '1', b: '2' }, 'acme', null, undefined]);
    assert.deepEqual([undone[0].from, undone[0].headers], [worker.agentId, { c: '3' }]);

    const links = [];
    for await (const step of task) if (step.checkpoint?.name === '@on-cancel') links.push(step.json());
    assert.deepEqual(
      links,
      undone.map(({ address, id }) => ({ address, id, to: `capability:${undo.capability}` })),
    );
    const shown = await command('task', 'show', task.address);
    assert.match(shown, new RegExp(`clean-up +flowbus +${undone[0].id} to capability:${undo.capability}`));
    assert.match(shown.slice(shown.indexOf('\nrun\n')), new RegExp(undone[1].id));
    assert.doesNotMatch(shown, /secret/);
  });

  it('follows the deadline of a plain handler, and the end of a parent (long)', async () => {
    await serveUndo();
    await worker.work(
      `${job}-part`,
      async (task) => {
        await task.onCancel(undo, `${task.text()} part`);
        await task.ask('Go on?');
      },
      { concurrency: 2 },
    );
    await worker.work(
      job,
      async (task) => {
        await task.onCancel(undo, task.id);
        if (task.attempt === 1) throw new Error('Once more.');
        await task
          .subtask({ capability: `${job}-part` }, task.id, { onQuestion: () => task.ask('Go on?') })
          .then((part) => part.result());
      },
      { concurrency: 2 },
    );
    const late = await submit({ id: 'late', retry: true, deadline: 5000 });
    await cancelAtQuestion(await submit({ id: 'unwanted', retry: true }));
    await assert.rejects(late.result(), { code: 'TASK_FAILED' });
    await until('the clean-ups', () => undone.length >= 4);
    await untilArchived();
    assert.deepEqual(undone.map((task) => task.text()).sort(), [
      'late',
      'late part',
      'unwanted',
      'unwanted part',
    ]);
    await assert.rejects(late.retry(), { code: 'TASK_CLEANED_UP' });
  });

  it('follows no result and no error, but the cancel of a retry', async () => {
    await serveUndo();
    await worker.work(job, renting(), DURABLE);
    const tasks = [];
    for (const answer of ['yes', 'fail']) {
      const task = await submit();
      await reaches(task, 'asking');
      await task.answer(answer);
      await reaches(task, answer === 'yes' ? 'done' : 'failed');
      tasks.push(task);
    }
    await untilArchived();
    assert.deepEqual(await Promise.all(tasks.map(below)), [[], []]);
    await worker.close();
    await tasks[1].retry();
    await tasks[1].cancel();
    await serveUndo(asker);
    await untilUndone('machine-2');
  });

  it('allows only a fresh retry, which repeats none although its record is deleted', async () => {
    await serveUndo();
    await worker.work(job, renting(), DURABLE);
    const task = await submit();
    await cancelAtQuestion(task);
    await assert.rejects(task.retry(), { code: 'TASK_CLEANED_UP', message: /A retry with fresh repeats/ });
    await untilUndone('machine-1');
    await untilArchived();
    const bulk = ['task', 'retry', '--capability', job, '--state', 'cancelled', '--yes'];
    assert.match(await command(...bulk), /A retry with fresh repeats/);
    assert.equal((await http(`DELETE /v1/tasks/${undone[0].address}`)).body.deleted, 1);
    await task.retry({ fresh: true });
    await cancelAtQuestion(task);
    await untilUndone('machine-1', 'machine-2');
  });

  it('makes the retry of a parent run its subtask from the start', async () => {
    await serveUndo();
    await worker.work(`${job}-part`, renting(), DURABLE);
    await worker.work(job, async (task) => {
      await (
        await task.subtask({ capability: `${job}-part` }, '', { onQuestion: () => task.ask('Keep it?') })
      ).result();
    });
    const task = await submit();
    await cancelAtQuestion(task);
    await untilUndone('machine-1');
    await task.retry();
    await cancelAtQuestion(task);
    await untilUndone('machine-1', 'machine-2');
  });

  it('runs again in a bulk retry if it has failed', async () => {
    await worker.work(undo.capability, (task) => {
      if (undone.push(task) === 1) throw new Error('Not now.');
    });
    await worker.work(job, renting(), DURABLE);
    const task = await submit();
    await cancelAtQuestion(task);
    await until('its failure', async () => (await below(task))[0]?.state === 'failed');
    assert.match(await command('task', 'retry', '--capability', undo.capability, '--yes'), /Retried 1 task/);
    await untilUndone('machine-1', 'machine-1');
  });

  it('waits for a full mailbox, and makes a removed one again (long)', async () => {
    const [full, removed] = [undo, { capability: `${undo.capability}-removed` }];
    await (await worker.work(full.capability, () => {}, { maxMessages: 1 })).stop();
    await asker.task(full, 'first');
    await worker.work(job, async (task) => {
      for (const target of [full, removed]) await task.onCancel(target, 'second');
      await task.ask('Go on?');
    });
    const task = await submit();
    await reaches(task, 'asking');
    assert.equal((await http(`DELETE /v1/mailboxes/capability:${removed.capability}`)).status, 200);
    await task.cancel();
    await until(
      'the other one',
      async () => (await below(task))[0]?.to === `capability:${removed.capability}`,
    );
    assert.match(
      JSON.stringify((await http(`POST /v1/tasks/${task.address}/retry?fresh=true`)).body),
      /not submitted yet.*is full/,
    );
    await serveUndo();
    await untilUndone('first', 'second');
  });

  it('keeps its signature and its encryption, and is found after a new key', async () => {
    const { privateKey, publicKey } = generateKeyPairSync('ed25519');
    const [old, next] = [randomBytes(32), randomBytes(32)];
    const handler = async (task: RunningTask): Promise<void> => {
      await task.onCancel(undo, 'secret');
      await task.notes[Symbol.asyncIterator]().next();
      await task.ask('Go on?');
    };
    const first = await agent({ encryptionKey: old, signingKey: privateKey });
    const options = { ...DURABLE, allowPlain: true };
    await first.work(job, handler, options);
    const task = await submit();
    await until('a suspension', async () => (await task.refresh()).suspended !== undefined);
    await first.close();
    await (await agent({ encryptionKey: [next, old] })).work(job, handler, options);
    await task.send('');
    await cancelAtQuestion(task);
    await serveUndo(await agent({ encryptionKey: [next, old], trustedKeys: { [first.agentId]: publicKey } }));
    await untilArchived();
    await untilUndone('secret');
    assert.deepEqual([undone[0].verified, undone[0].encrypted, (await below(task)).length], [true, true, 1]);
  });

  it('needs the rights of a subtask, and refuses other options and large payloads', async () => {
    const limited = await agent({}, { capabilities: [job], send: { capabilities: [undo.capability] } });
    await limited.work(job, (task) =>
      Promise.all(
        [
          task.onCancel(undo, 'x'.repeat(60_000)),
          task.onCancel({ capability: 'closed' }, ''),
          task.onCancel(undo, randomBytes(70_000)),
          task.onCancel(undo, '', { deadline: 1000 } as object),
        ].map(outcomeOf),
      ),
    );
    const outcomes = (await (await submit()).result()).json();
    assert.deepEqual(outcomes, ['ok', 'FORBIDDEN_TOPIC', 'PAYLOAD_TOO_LARGE', 'BAD_OPTION']);
  });

  it('has the same rules in JSON, where a checkpoint of its name submits nothing', async () => {
    await serveUndo();
    const grant = { capabilities: [job], send: { capabilities: [undo.capability] } };
    const json = await jsonWith(node, `json-${serial}`, grant, { capabilities: [job] });
    await json.ask({ op: 'subscribe', capability: job }, 'consuming');
    const task = await submit();
    await begin(json, task.address);
    const { run } = await succeed(json, { op: 'step', task: task.address, kind: 'begin', durable: true });
    const op = { op: 'onCancel', to: undo, id: 'a', data: 'real', parent: { task: task.address, run } };
    const wrong = [
      { to: { capability: 'closed' } },
      { parent: null },
      { deadline: 1000 },
      { parent: { ...op.parent, run: 'other' } },
    ];
    const answers = await Promise.all(wrong.map((fields) => json.ask({ ...op, ...fields })));
    assert.deepEqual(
      answers.map(({ code }) => code),
      ['FORBIDDEN_TOPIC', 'BAD_JSON', 'BAD_JSON', 'TASK_LOST'],
    );
    await succeed(json, {
      op: 'step',
      task: task.address,
      run,
      kind: 'checkpoint',
      checkpoint: { name: '@on-cancel' },
      data: 'x',
    });
    assert.deepEqual(
      [(await succeed(json, op)).duplicate, (await succeed(json, op)).duplicate],
      [undefined, true],
    );
    await task.cancel();
    await untilUndone('real');
    await json.leave();
  });
});
