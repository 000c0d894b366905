/** Asking for tasks and following them with the SDK. The asker and the worker are on different shards. */
import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import { once } from 'node:events';
import type {
  Agent,
  ConnectOptions,
  FlowbusError,
  Task,
  TaskFailure,
  TaskStep,
} from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, nameOn, startBroker } from '../broker/node.js';
import { TcpProxy } from '../broker/proxy.js';

const SHARDS = 4;

async function stepsOf(task: Task): Promise<TaskStep[]> {
  const steps: TaskStep[] = [];
  for await (const step of task) steps.push(step);
  return steps;
}

const kindsOf = async (task: Task): Promise<string[]> => (await stepsOf(task)).map(({ kind }) => kind);

/** Resolves at the task's first step of this kind. */
async function reach(task: Task, kind: TaskStep['kind']): Promise<void> {
  for await (const step of task) if (step.kind === kind) return;
  assert.fail(`the task has ended without ${kind}`);
}

describe('asking for tasks', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let serial = 0;
  let capability: string;
  let to: { capability: string };
  let asker: Agent;
  let worker: Agent;

  const joinAsker = (options: ConnectOptions = {}, url = node.url): Promise<Agent> =>
    join(url, { agentId: nameOn(1, `asker-${serial}`, SHARDS), ...options });
  const joinWorker = async (options: ConnectOptions = {}): Promise<Agent> =>
    (await join(node.url, { agentId: nameOn(2, `worker-${serial}`, SHARDS), ...options })).on(
      'error',
      () => {},
    );

  before(async () => {
    node = await startBroker({ shards: SHARDS, dataDir: tempDir('asking'), retryBase: 1 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    capability = `skill-${++serial}`;
    to = { capability };
    [asker, worker] = await Promise.all([joinAsker(), joinWorker()]);
  });
  afterEach(closeAgents);

  it('gives each step once and in order, the result last, also to a late follower', async () => {
    await worker.work(capability, async (task) => {
      await task.progress({ file: 'a.ts' });
      task.write(`strict: ${await task.ask('Strict mode?')}`);
      return { ...task.json<object>(), conversation: task.conversation, ...task.headers };
    });
    const options = { conversation: 'c-1', headers: { team: 'red' }, onQuestion: () => 'yes' };
    const task = await asker.task(to, { change: 17 }, { id: 'review-17', ...options });
    for (const steps of [await stepsOf(task), await stepsOf(task)]) {
      assert.deepEqual(
        steps.map(({ n, kind, text }) => `${n} ${kind} ${kind === 'done' ? '' : text}`.trim()),
        [
          '1 begin',
          '2 progress {"file":"a.ts"}',
          '3 question Strict mode?',
          '4 answer yes',
          '5 text strict: yes',
          '6 done',
        ],
      );
      assert.deepEqual(steps[1].json(), { file: 'a.ts' });
    }
    assert.deepEqual((await task.result()).json(), { change: 17, conversation: 'c-1', team: 'red' });
    assert.deepEqual(
      [task.id, task.state, task.worker, task.attempts],
      ['review-17', 'done', worker.agentId, 1],
    );
  });

  it('finds the same task by its id and in the list after a restart of the asker', async () => {
    let runs = 0;
    await worker.work(capability, async (task) => `${task.text()} ${++runs} ${await task.ask('?')}`);
    const first = await asker.task(to, 'first', { id: 'same' });
    await reach(first, 'question');
    await asker.close();
    asker = await joinAsker();
    const [listed] = (await asker.tasks({ state: 'asking' })).tasks;
    const again = await asker.task(to, 'first', { id: 'same', onQuestion: async () => 'late' });
    assert.equal(again.address, first.address);
    for (const task of [listed, again]) assert.equal((await task.result()).text(), 'first 1 late');
    const foreign = await worker.task(to, 'other', { id: 'same', onQuestion: () => 'own' });
    assert.equal((await foreign.result()).text(), 'other 2 own');
  });

  it('refuses a target that nobody has served, unless the task waits for a worker', async () => {
    for (const target of [to, worker.agentId])
      await assert.rejects(asker.task(target, 'x'), { code: 'NO_MAILBOX' });
    const tasks = await Promise.all(
      [to, worker.agentId].map((one) => asker.task(one, 'x', { waitForWorker: true })),
    );
    assert.deepEqual(
      tasks.map(({ state }) => state),
      ['waiting', 'waiting'],
    );
    await worker.work(capability, () => 'by capability');
    await worker.work(() => 'by name');
    const results = await Promise.all(tasks.map(async (task) => (await task.result()).text()));
    assert.deepEqual(results, ['by capability', 'by name']);
  });

  it('goes on where it was after a lost connection, and repeats no note', async () => {
    const proxy = await TcpProxy.open(node.address.port);
    try {
      await asker.close();
      asker = await joinAsker({ reconnect: { minDelay: 1, maxDelay: 1 } }, proxy.url);
      const notes: string[] = [];
      await worker.work(capability, async (task) => {
        for await (const note of task.notes) {
          if (notes.push(note.text()) === 3) return notes;
          await task.progress(note.text());
        }
      });
      const task = await asker.task(to, 'x');
      const following = stepsOf(task);
      await reach(task, 'begin');
      for (const note of ['a', 'b', 'c']) {
        proxy.swallow();
        const sending = task.send(note);
        await until('the worker has the note', () => notes.includes(note));
        proxy.cut();
        proxy.release();
        await sending;
      }
      const steps = await following;
      assert.deepEqual(
        steps.map(({ n }) => n),
        [1, 2, 3, 4, 5, 6, 7],
      );
      assert.deepEqual(steps.at(-1)!.json(), ['a', 'b', 'c']);
      await assert.rejects(task.send('late'), { code: 'TASK_ENDED' });
    } finally {
      proxy.close();
    }
  });

  it('marks a new attempt in the stream', async () => {
    await worker.work(capability, async (task) => {
      await task.progress(task.attempt);
      if (task.attempt === 1) throw new Error('once');
    });
    const steps = await stepsOf(await asker.task(to, 'x', { retry: true }));
    assert.deepEqual(
      steps.map(({ kind, attempt }) => `${kind} ${attempt}`),
      ['begin 1', 'progress 1', 'interrupted 1', 'begin 2', 'progress 2', 'done 2'],
    );
  });

  it("rejects with the worker's message and stack, and runs a failed task again", async () => {
    await worker.work(capability, function reviewing(task) {
      if (task.attempt === 1) throw new Error('no such change');
      return 'mended';
    });
    const task = await asker.task(to, 'x');
    assert.deepEqual(await kindsOf(task), ['begin', 'failed']);
    await assert.rejects(task.result(), (error: FlowbusError) => {
      const { cause, message, stack } = error.cause as TaskFailure;
      assert.deepEqual([error.code, cause, message], ['TASK_FAILED', 'error', 'no such change']);
      assert.match(error.message, /no such change/);
      assert.match(stack!, /at .*reviewing/);
      return true;
    });
    await task.retry();
    assert.equal((await task.result()).text(), 'mended');
    await assert.rejects(task.retry(), { code: 'TASK_NOT_FAILED' });
  });

  it('cancels running and waiting tasks, and leaves an ended one alone', async () => {
    const begun: string[] = [];
    await worker.work(capability, (task) => begun.push(task.id) === 1 && once(task.signal, 'abort'));
    const running = await asker.task(to, 'x', { id: 'running' });
    await until('the handler runs', () => begun.length === 1);
    const waiting = await asker.task(to, 'x', { id: 'waiting' });
    for (const task of [waiting, running]) {
      const result = task.result();
      await task.cancel();
      await assert.rejects(result, { code: 'TASK_CANCELLED' });
    }
    const next = await asker.task(to, 'x', { id: 'next' });
    await next.result();
    await next.cancel();
    assert.deepEqual([begun, next.state], [['running', 'next'], 'done']);
  });

  it('fails a task at its deadline, given as a time or as a date', async () => {
    const failing = [50, new Date(Date.now() + 50), new Date(0)].map(async (deadline) => {
      const task = await asker.task(to, 'x', { deadline, waitForWorker: true });
      const error: FlowbusError = await task.result().then(
        () => assert.fail('it has a result'),
        (e) => e,
      );
      assert.deepEqual([error.code, (error.cause as TaskFailure).cause], ['TASK_FAILED', 'deadline']);
      assert.ok(task.deadlineAt! - task.createdAt <= 50);
    });
    await Promise.all(failing);
  });

  it('takes an answer only for an open question, and no note that is too large', async () => {
    const task = await asker.task(to, 'x', { waitForWorker: true });
    await assert.rejects(task.answer('early'), { code: 'NO_QUESTION' });
    await assert.rejects(task.send(new Uint8Array(2 ** 24 + 1)), { code: 'PAYLOAD_TOO_LARGE' });
    assert.equal((await task.refresh()).steps, 0);
    await worker.work(capability, async (one) => [await one.ask(1), await one.ask(2)]);
    for await (const step of task) if (step.kind === 'question') await task.answer(step.json<number>() * 10);
    assert.deepEqual((await task.result()).json(), [10, 20]);
  });

  it('lets a loop answer every question, also those from before a restart of the asker', async () => {
    await worker.work(capability, async (one) => [await one.ask(1), await one.ask(2)]);
    const first = await asker.task(to, 'x', { id: 'same' });
    for await (const step of first) {
      if (step.kind !== 'question') continue;
      if (step.json() === 2) break;
      await first.answer('before');
    }
    await asker.close();
    asker = await joinAsker();
    const task = await asker.task(to, 'x', { id: 'same' });
    for await (const step of task) if (step.kind === 'question') await task.answer(`after ${step.text}`);
    assert.deepEqual((await task.result()).json(), ['before', 'after 2']);
    await stepsOf(task);
    await assert.rejects(task.answer('late'), { code: 'NO_QUESTION' });
  });

  it('calls onQuestion while nobody follows, and cancels the task if it throws', async () => {
    const answers: unknown[] = [];
    const errors: FlowbusError[] = [];
    asker.on('error', (error) => errors.push(error));
    await worker.work(capability, async (task) => answers.push(await task.ask('a'), await task.ask('b')));
    await asker.task(to, 'x', { onQuestion: (question) => question.text().toUpperCase() });
    await until('both answers', () => answers.length === 2);
    assert.deepEqual(answers, ['A', 'B']);
    const cause = new Error('nobody is here');
    const task = await asker.task(to, 'x', { onQuestion: () => Promise.reject(cause) });
    await assert.rejects(task.result(), { code: 'TASK_CANCELLED', cause });
    assert.deepEqual(
      errors.map(({ code }) => code),
      ['HANDLER_FAILED'],
    );
  });

  it('runs the tasks of a key one at a time, in the order of the calls', async () => {
    const log: string[] = [];
    const handler = async (task: { id: string; progress(payload: number): Promise<void> }): Promise<void> => {
      log.push(task.id);
      await task.progress(1);
      log.push(task.id);
    };
    await worker.work(capability, handler, { concurrency: 4 });
    const ids = Array.from({ length: 10 }, (_, i) => `t${i}`);
    await Promise.all(ids.map(async (id) => (await asker.task(to, 'x', { id, key: 'one' })).result()));
    assert.deepEqual(
      log,
      ids.flatMap((id) => [id, id]),
    );
  });

  it('hands out urgent tasks first, and a delayed one no sooner than its time', async () => {
    const tasks = [
      await asker.task(to, 'low', { priority: 'low', waitForWorker: true }),
      await asker.task(to, 'critical', { priority: 'critical', waitForWorker: true }),
    ];
    const order: string[] = [];
    await worker.work(capability, (task) => order.push(task.text()));
    await Promise.all(tasks.map((task) => task.result()));
    assert.deepEqual(order, ['critical', 'low']);
    const askedAt = Date.now();
    const delayed = await asker.task(to, 'delayed', { delay: 150 });
    await delayed.result();
    assert.ok(delayed.startedAt! - askedAt >= 145, `it began after ${delayed.startedAt! - askedAt} ms`);
  });

  it('lists its own tasks of all shards in pages, by state and by target', async () => {
    const ask = (agent: Agent, i: number): Promise<Task> =>
      agent.task({ capability: `${capability}-${i % 5}` }, 'x', { id: `t${i}`, waitForWorker: true });
    const tasks = await Promise.all(Array.from({ length: 25 }, (_, i) => ask(asker, i)));
    await Promise.all([ask(worker, 99), tasks[0].cancel()]);
    const pages: Task[][] = [];
    let cursor: string | null = null;
    do {
      const page = await asker.tasks({ state: 'waiting', limit: 10, cursor });
      assert.deepEqual([page.counts.waiting, page.counts.cancelled], [24, 1]);
      pages.push([...page.tasks]);
      cursor = page.cursor as string | null;
    } while (cursor !== null);
    const idsOf = (some: readonly Task[]): string[] => some.map(({ id }) => id).sort();
    assert.deepEqual(
      pages.map(({ length }) => length),
      [10, 10, 4],
    );
    assert.deepEqual(idsOf(pages.flat()), idsOf(tasks.slice(1)));
    const ofOne = await asker.tasks({ to: { capability: `${capability}-0` } });
    assert.deepEqual(idsOf(ofOne.tasks), ['t0', 't10', 't15', 't20', 't5']);
  });

  it('gets results while all its handlers are busy and messages wait for them', async () => {
    await asker.close();
    asker = await joinAsker({ maxInFlight: 1 });
    await worker.work(capability, (task) => task.text());
    const results: string[] = [];
    await asker.subscribe(`flood.${serial}`, async () => {
      results.push((await (await asker.task(to, 'ok')).result()).text());
      await new Promise(() => {});
    });
    for (let i = 0; i < 100; i++) worker.publish(`flood.${serial}`, new Uint8Array(4096));
    await until('the handler has its result', () => results.length === 1);
    assert.equal((await (await asker.task(to, 'beside')).result()).text(), 'beside');
  });

  it('signs asks and steps, and verifies only those of a trusted key', async () => {
    const [ofAsker, ofWorker] = [generateKeyPairSync('ed25519'), generateKeyPairSync('ed25519')];
    const trustedKeys = { [asker.agentId]: ofAsker.publicKey, [worker.agentId]: ofWorker.publicKey };
    await closeAgents();
    asker = await joinAsker({ signingKey: ofAsker.privateKey, trustedKeys });
    worker = await joinWorker({ signingKey: ofWorker.privateKey, trustedKeys });
    await worker.work(
      capability,
      async (task) => {
        task.write('hello');
        await task.ask('?');
        return task.verified;
      },
      { allowUnsigned: true },
    );
    const task = await asker.task(to, 'x', { onQuestion: (question) => question.verified });
    const steps = await stepsOf(task);
    assert.deepEqual(
      steps.map(({ kind, verified, text }) => `${kind} ${verified} ${text}`.trim()),
      ['begin false', 'text true hello', 'question true ?', 'answer true true', 'done true true'],
    );
    assert.equal((await task.result()).verified, true);
    const stranger = await join(node.url, { trustedKeys: { [worker.agentId]: ofAsker.publicKey } });
    const result = await (await stranger.task(to, 'x', { onQuestion: () => '' })).result();
    assert.deepEqual([result.json(), result.verified], [false, false]);
  });
});
