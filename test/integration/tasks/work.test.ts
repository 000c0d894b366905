/** `agent.work()` and subtasks. The tests that take seconds or kill processes are in chaos/task-workers.test.ts. */
import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import { once } from 'node:events';
import { setImmediate as turn } from 'node:timers/promises';
import type {
  Agent,
  ConnectOptions,
  FlowbusError,
  RunningTask,
  Task,
  TaskStep,
} from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, nameOn } from '../broker/node.js';
import { TcpProxy } from '../broker/proxy.js';
import { joinWith, outcomeOf, startSecured } from '../security/secured.js';

const TOO_LARGE = 'x'.repeat(70_000);

async function stepsOf(task: Task): Promise<TaskStep[]> {
  const steps: TaskStep[] = [];
  for await (const step of task) steps.push(step);
  return steps;
}

const kindsOf = async (task: Task): Promise<string[]> => (await stepsOf(task)).map(({ kind }) => kind);
const resultOf = async (task: Task | Promise<Task>): Promise<unknown> => (await (await task).result()).json();
const reaches = (task: Task, state: string): Promise<void> =>
  until(state, async () => (await task.refresh()).state === state);

/** Resolves with the code of the signal's reason. */
async function aborted({ signal }: RunningTask): Promise<string> {
  if (!signal.aborted) await once(signal, 'abort');
  return signal.reason.code;
}

function gate(): { opened: Promise<void>; open(): void } {
  let open = (): void => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  return { opened, open };
}

describe('A worker', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let serial = 0;
  let capability: string;
  let to: { capability: string };
  let asker: Agent;
  let worker: Agent;
  let errors: FlowbusError[];

  async function agent(options: ConnectOptions = {}, grant?: Grant, url = node.url): Promise<Agent> {
    const agentId = options.agentId ?? nameOn(++serial % 4, `agent-${serial}`, 4);
    return (await joinWith({ url }, agentId, grant, options)).on('error', (error) => void errors.push(error));
  }

  before(async () => {
    node = await startSecured({ dataDir: tempDir('work'), retryBase: 1, taskDepth: 4 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    errors = [];
    capability = `skill-${++serial}`;
    to = { capability };
    [asker, worker] = await Promise.all([agent(), agent()]);
  });
  afterEach(async () => {
    await closeAgents();
    assert.deepEqual(errors, []);
  });

  it('needs no await, and reports, asks, writes and returns in that order', async () => {
    worker.work(capability, async (task) => {
      const { id, from, attempt, conversation, headers, verified } = task;
      task.write('a');
      task.write('b');
      task.progress({ file: 'a.ts' });
      task.write('c');
      const strict = await task.ask('Strict mode?');
      task.write('d');
      return { id, from, attempt, conversation, headers, verified, strict, input: task.json() };
    });
    const named = { id: 'review-17', conversation: 'talk', headers: { a: 'b' } };
    const task = await asker.task(to, { change: 17 }, { ...named, onQuestion: () => 'yes' });
    assert.deepEqual(
      (await stepsOf(task)).slice(1, -1).map(({ kind, text }) => `${kind} ${text}`),
      [
        'text a',
        'text b',
        'progress {"file":"a.ts"}',
        'text c',
        'question Strict mode?',
        'answer yes',
        'text d',
      ],
    );
    const known = { from: asker.agentId, attempt: 1, verified: false, strict: 'yes', input: { change: 17 } };
    assert.deepEqual(await resultOf(task), { ...named, ...known });
  });

  it('enters its capabilities into the directory, and stop() takes one out after its tasks', async () => {
    const { opened, open } = gate();
    const offer = { description: 'Reviews a change', input: { type: 'object' } };
    const [work] = await Promise.all([
      worker.work(capability, () => opened, offer),
      worker.work('other', () => {}),
    ]);
    const record = async () => (await asker.agents({ id: worker.agentId }))[0];
    assert.deepEqual((await record()).capabilities, [capability, 'other']);
    assert.deepEqual((await record()).offers, { [capability]: offer });
    const [first, second] = [await asker.task(to, 1), await asker.task(to, 2)];
    await reaches(first, 'working');
    const stopped = work.stop();
    open();
    await stopped;
    assert.deepEqual([(await first.refresh()).state, (await second.refresh()).state], ['done', 'waiting']);
    assert.deepEqual((await record()).capabilities, ['other']);
    await worker.work(capability, () => 'again');
    assert.equal((await second.result()).text(), 'again');
  });

  it('refuses bad options, a second handler, and a capability that it may not claim', async () => {
    const handler = (): void => {};
    for (const options of [
      { concurrency: 0 },
      { timeout: -1 },
      { lease: 1 },
      { prefetch: 1 },
      { description: 7 },
    ])
      await assert.rejects(worker.work(capability, handler, options as never), { code: 'BAD_OPTION' });
    await assert.rejects(worker.work(capability, 'work' as never), { code: 'BAD_OPTION' });
    await assert.rejects(worker.work('a.*', handler), { code: 'BAD_OPTION' });
    await worker.work(capability, handler);
    await assert.rejects(worker.work(capability, handler), { code: 'BAD_OPTION' });
    const limited = await agent({}, { capabilities: ['count'] });
    await assert.rejects(limited.work(capability, handler), { code: 'FORBIDDEN' });
  });

  it('serves the tasks sent to it, without the option mailbox', async () => {
    await worker.work((task) => task.json<number>() + 1);
    const results = await Promise.all([2, 3, 4].map((n) => resultOf(asker.task(worker.agentId, n))));
    assert.deepEqual(results, [3, 4, 5]);
  });

  it('shares a mailbox that connect() has made with its listener', async () => {
    const own = await agent({ mailbox: true });
    const got: string[] = [];
    own.on('message', (message) => void got.push(message.text()));
    await own.work(() => 7);
    await asker.send(own.agentId, 'plain', { assured: true });
    assert.equal(await resultOf(asker.task(own.agentId, 'task')), 7);
    assert.deepEqual(got, ['plain']);
  });

  it('serves a plain job of its capability as a task without a record', async () => {
    const seen: string[] = [];
    await worker.work(capability, async (task) => {
      task.write('dropped');
      seen.push(`${task.text()} ${task.attempt} ${task.address} ${await outcomeOf(task.ask('?'))}`);
      if (task.text() === 'a' && task.attempt === 1) throw new Error('once');
    });
    for (const text of ['a', 'b']) await asker.sendTo(to, text, { assured: true, key: 'in order' });
    await until('both jobs', () => seen.length === 3);
    assert.deepEqual(
      seen,
      ['a 1', 'a 2', 'b 1'].map((one) => `${one} null UNKNOWN_TASK`),
    );
    assert.match(errors.pop()!.message, /once/);
  });

  it('begins only the tasks that it accepts, and gives the others back', async () => {
    const offered: (string | null)[] = [];
    const accept = ({ address }: { address: string | null }): boolean => {
      offered.push(address);
      return false;
    };
    await worker.work(capability, () => 'unwanted', { accept });
    const task = await asker.task(to, '');
    await until('the offer', () => offered.includes(task.address));
    await (await agent()).work(capability, () => 1, { accept: async () => true });
    assert.deepEqual(await kindsOf(task), ['begin', 'done']);
    assert.equal(await resultOf(task), 1);
  });

  it('runs as many handlers at a time as concurrency says, also beyond maxInFlight', async () => {
    const { opened, open } = gate();
    let running = 0;
    let most = 0;
    const handler = async (): Promise<void> => {
      most = Math.max(most, ++running);
      await opened;
      running--;
    };
    const work = await (await agent({ maxInFlight: 1 })).work(capability, handler, { concurrency: 3 });
    assert.equal(work.concurrency, 3);
    const tasks = await Promise.all(Array.from({ length: 20 }, (_, n) => asker.task(to, n)));
    await until('three handlers', () => running === 3);
    open();
    assert.deepEqual(await Promise.all(tasks.map(resultOf)), Array(20).fill(undefined));
    assert.equal(most, 3);
  });

  it('refuses a wrong concurrency, and names the part that is wrong', async () => {
    for (const [options, message] of [
      [{ concurrency: 0 }, /^concurrency is 0/],
      [{ concurrency: { min: 4, max: 2 } }, /^concurrency\.max is 2/],
    ] as const)
      await assert.rejects(
        worker.work(capability, () => {}, options),
        { code: 'BAD_OPTION', message },
      );
  });

  it('verifies a signed task, and signs its result', async () => {
    const { publicKey, privateKey } = generateKeyPairSync('ed25519');
    const keys = { signingKey: privateKey, trustedKeys: { signer: publicKey, checker: publicKey } };
    await (await agent({ agentId: 'checker', ...keys })).work(capability, (task) => task.verified);
    const result = await (await (await agent({ agentId: 'signer', ...keys })).task(to, 'sign')).result();
    assert.deepEqual([result.json(), result.verified], [true, true]);
  });

  it('queues questions, and resolves each with the value of its answer', async () => {
    const answers = { text: '1', json: { n: 1 }, bytes: Uint8Array.of(1) };
    let got: unknown;
    await worker.work(capability, async (task) => {
      got = await Promise.all(Object.keys(answers).map((question) => task.ask(question)));
    });
    await resultOf(asker.task(to, '', { onQuestion: (question) => answers[question.text() as 'text'] }));
    assert.deepEqual(got, Object.values(answers));
  });

  it('gives each note once and in order, with or without waiting', async () => {
    const task = await asker.task(to, '', { waitForWorker: true });
    for (const note of ['a', 'b']) await task.send(note);
    await worker.work(capability, async (running) => {
      const notes = (await running.notes.take()).map((note) => note.text());
      running.progress(await running.notes.take());
      for await (const note of running.notes) if (notes.push(note.text()) === 5) return notes;
    });
    for await (const step of task) {
      if (step.kind !== 'progress') continue;
      assert.deepEqual(step.json(), []);
      for (const note of ['c', 'd', 'e']) void task.send(note);
    }
    assert.deepEqual(await resultOf(task), ['a', 'b', 'c', 'd', 'e']);
  });

  it('merges small writes, and splits long ones between characters', async () => {
    const long = 'é😀'.repeat(40_000);
    await worker.work(capability, (task) => {
      for (const half of '😀'.repeat(500).split('')) task.write(half);
      task.write(long);
    });
    const texts = (await stepsOf(await asker.task(to, ''))).filter(({ kind }) => kind === 'text');
    assert.ok(texts.map(({ text }) => text).join('') === '😀'.repeat(500) + long);
    assert.equal(texts.length, 5);
  });

  it('refuses a progress and a question that are too large, and fails with such a result', async () => {
    await worker.work(capability, async (task) => {
      const beyondMaxMessage = new Uint8Array(2 ** 24 + 1);
      assert.throws(() => task.progress(TOO_LARGE), { code: 'PAYLOAD_TOO_LARGE' });
      await assert.rejects(task.ask(beyondMaxMessage), { code: 'PAYLOAD_TOO_LARGE' });
      task.progress(TOO_LARGE.slice(0, 65_536 - 4096));
      return beyondMaxMessage;
    });
    const task = await asker.task(to, '');
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /has 16777217 bytes.*maxMessage/ });
    assert.deepEqual(await kindsOf(task), ['begin', 'progress', 'failed']);
    await until('the report', () => errors.pop()?.code === 'HANDLER_FAILED');
  });

  it('fails a task with the message and stack of a throw, unless retry says otherwise', async () => {
    await worker.work(capability, function fragile(task) {
      if (task.attempt < 2) throw new Error('No model answered.');
      return task.attempt;
    });
    await assert.rejects(resultOf(asker.task(to, '')), ({ message, cause }: FlowbusError) => {
      assert.match(message, /No model answered/);
      assert.match((cause as Error).stack!, /fragile/);
      return true;
    });
    assert.equal(await resultOf(asker.task(to, '', { retry: { base: 1 } })), 2);
    assert.deepEqual(
      errors.splice(0).map(({ code }) => code),
      ['HANDLER_FAILED', 'HANDLER_FAILED'],
    );
  });

  it('puts a task off with later(), which counts neither as an attempt nor towards a breaker', async () => {
    const attempts: number[] = [];
    let calledAt = 0;
    const handler = async (task: RunningTask): Promise<number> => {
      const call = attempts.push(task.attempt);
      const waited = performance.now() - calledAt;
      calledAt = performance.now();
      if (call === 1) return task.later(0);
      if (call === 2) throw task.later(0);
      if (call === 3) await task.later(50);
      return waited;
    };
    worker.on('breaker', () => assert.fail('the breaker has opened'));
    await worker.work(capability, handler, { maxAttempts: 1, breaker: { failures: 1, coolDown: 3_600_000 } });
    const task = await asker.task(to, '');
    assert.ok(((await resultOf(task)) as number) >= 45);
    assert.deepEqual([attempts, task.attempts], [[1, 1, 1, 1], 1]);
  });

  it('fails a task at its timeout, and drops what the handler writes afterwards', async () => {
    let reason = '';
    const handler = async (task: RunningTask): Promise<string> => {
      task.write('early');
      reason = await aborted(task);
      task.write('late');
      return 'late';
    };
    await worker.work(capability, handler, { timeout: 20 });
    const task = await asker.task(to, '');
    assert.deepEqual(await kindsOf(task), ['begin', 'text', 'failed']);
    assert.deepEqual([reason, task.error?.cause], ['TIMEOUT', 'timeout']);
  });

  it('says in its signal that the task was cancelled, or has passed its deadline', async () => {
    const reasons: string[] = [];
    const begun = new Set<string>();
    await worker.work(capability, async (task) => {
      begun.add(task.id);
      if (task.text() === 'ask') await task.ask('?').catch(({ code }) => reasons.push(code));
      reasons.push(await aborted(task));
      throw task.signal.reason;
    });
    for (const [payload, state] of [
      ['wait', 'working'],
      ['ask', 'asking'],
    ]) {
      const task = await asker.task(to, payload);
      // A task is `working` a moment before its handler begins, and a cancel then spares the handler.
      await until('the handler', () => begun.has(task.id));
      await reaches(task, state);
      await task.cancel();
    }
    await until('the cancels', () => reasons.length === 3);
    // On a busy machine the deadline may pass before the handler begins.
    for (let deadline = 100; reasons.length === 3; deadline *= 2)
      await assert.rejects(resultOf(asker.task(to, 'wait', { deadline })), /deadline/);
    // The asker may hear of a deadline before the worker does, and then submits one task too many.
    assert.deepEqual(reasons.slice(0, 4), [...Array(3).fill('TASK_CANCELLED'), 'TASK_FAILED']);
  });

  it('runs its handler once through a lost connection, and loses no text', async () => {
    const proxy = await TcpProxy.open(node.address.port);
    try {
      const far = await agent({}, undefined, proxy.url);
      let calls = 0;
      await far.work(capability, async (task) => {
        calls++;
        for (const text of ['a', 'b']) {
          task.write(text);
          await turn();
          proxy.cut();
          proxy.release();
          await new Promise((resolve) => far.once('reconnect', resolve));
        }
        return task.ask('?');
      });
      const task = await asker.task(to, '', { onQuestion: () => 7 });
      assert.deepEqual(await kindsOf(task), ['begin', 'text', 'text', 'question', 'answer', 'done']);
      assert.equal(calls, 1);
    } finally {
      await closeAgents();
      proxy.close();
    }
  });

  it('finishes its tasks in drain(), and gives them back in close()', async () => {
    const { opened, open } = gate();
    await worker.work(capability, () => opened);
    const [first, second] = [await asker.task(to, 1), await asker.task(to, 2)];
    await reaches(first, 'working');
    const drained = worker.drain();
    open();
    await drained;
    assert.deepEqual([(await first.refresh()).state, (await second.refresh()).state], ['done', 'waiting']);

    const closing = await agent();
    let reason = '';
    await closing.work(capability, async (task) => {
      void closing.close();
      reason = await aborted(task);
    });
    await until('the signal', () => reason === 'CLOSED');
    await (await agent()).work(capability, (task) => task.attempt);
    assert.equal(await resultOf(second), 2);
  });

  describe('with subtasks', () => {
    it('serves a recursion of its own capability in one slot', async () => {
      await worker.work(capability, async (task) => {
        const n = task.json<number>();
        if (n === 0) return 1;
        const [a, b] = await Promise.all([0, 1].map(() => resultOf(task.subtask(to, n - 1))));
        return Number(a) + Number(b);
      });
      assert.deepEqual(await Promise.all([3, 2].map((n) => resultOf(asker.task(to, n)))), [8, 4]);
    });

    it('gets children behind parents whose payloads exceed a megabyte', async () => {
      const large = 'x'.repeat(60_000);
      const parents = await Promise.all(
        Array.from({ length: 20 }, () => asker.task(to, large, { waitForWorker: true })),
      );
      await worker.work(capability, (task) => (task.text() === large ? resultOf(task.subtask(to, '')) : 1));
      assert.deepEqual(await Promise.all(parents.map(resultOf)), Array(20).fill(1));
    });

    it('follows and steers a child that has its slot', async () => {
      await worker.work(capability, async (task) => {
        if (task.text() === 'quick') return 0;
        if (task.text() === 'child') {
          task.progress('ready');
          for await (const note of task.notes) return task.ask(note.text());
        }
        const quick = await task.subtask(to, 'quick');
        const child = await task.subtask(to, 'child');
        await quick.result();
        for await (const step of child) {
          if (step.kind === 'progress') await child.send('Why?');
          if (step.kind === 'question') await child.answer([step.text]);
        }
        return resultOf(child);
      });
      assert.deepEqual(await resultOf(asker.task(to, 'parent')), ['Why?']);
    });

    it('frees the slot of a child that asks, so that a new attempt of its parent can answer', async () => {
      let attempts = 0;
      await worker.work(capability, async (task) => {
        if (task.text() === 'child') return [await task.ask('Why?')];
        const child = await task.subtask(to, 'child');
        for await (const step of child) {
          if (step.kind !== 'question') continue;
          if (++attempts === 1) return task.later(0);
          await child.answer('Because.');
        }
        return resultOf(child);
      });
      assert.deepEqual(await resultOf(asker.task(to, 'parent')), ['Because.']);
    });

    it('carries out the calls for children that the handler has not awaited', async () => {
      const leaf = { capability: `${capability}-leaf` };
      const seen: string[] = [];
      const serve = async (task: RunningTask): Promise<void> => {
        if (task.text() === 'slow') task.progress('begun');
        seen.push(task.text() === 'slow' ? await aborted(task) : task.text());
      };
      await asker.work(leaf.capability, serve, { concurrency: 2 });
      await worker.work(capability, async (task) => {
        const slow = await task.subtask(leaf, 'slow');
        for await (const step of slow) if (step.kind === 'progress') break;
        slow.send('Stop.');
        slow.cancel();
        task.subtask(leaf, 'last');
      });
      await resultOf(asker.task(to, ''));
      await until('both children', () => seen.length === 2);
      assert.deepEqual(seen.sort(), ['TASK_CANCELLED', 'last']);
    });

    it('leaves no unhandled rejection if a handler cancels its child when its signal fires', async () => {
      const { opened, open } = gate();
      let cancelled: Promise<void> | undefined;
      await worker.work(capability, async (task) => {
        const child = await task.subtask({ capability: `${capability}-leaf` }, '', { waitForWorker: true });
        open();
        await aborted(task);
        cancelled = child.cancel();
      });
      const task = await asker.task(to, '');
      await opened;
      await task.cancel();
      await until('the call', () => cancelled !== undefined);
      await turn();
      await assert.rejects(cancelled!, { code: 'TASK_CANCELLED' });
    });

    it('takes a slot again before a parent goes on', async () => {
      const [child, other] = [gate(), gate()];
      const log: string[] = [];
      await (await agent()).work(`${capability}-child`, () => child.opened);
      let subtask: Task | undefined;
      await worker.work(capability, async (task) => {
        log.push(`${task.text()} begins`);
        if (task.text() === 'other') await other.opened;
        else {
          subtask = await task.subtask({ capability: `${capability}-child` }, '');
          await subtask.result();
        }
        log.push(`${task.text()} ends`);
      });
      const tasks = [await asker.task(to, 'parent'), await asker.task(to, 'other')];
      await until('both handlers', () => log.length === 2);
      child.open();
      await until('the end of the child', () => subtask?.state === 'done');
      await turn();
      other.open();
      await Promise.all(tasks.map(resultOf));
      assert.deepEqual(log, ['parent begins', 'other begins', 'other ends', 'parent ends']);
    });

    it('finds the children of an attempt on another worker, in any order', async () => {
      const leaf = { capability: `${capability}-leaf` };
      let calls = 0;
      await asker.work(leaf.capability, (task) => `${task.text()}${++calls}`);
      const ask = async (task: RunningTask, payloads: string[]): Promise<string[]> => {
        const children = payloads.map((text) =>
          task.subtask(leaf, text, text === 'c' ? { id: 'named' } : {}),
        );
        return Promise.all(children.map(async (child) => (await (await child).result()).text()));
      };
      let first: string[] = [];
      await worker.work(capability, async (task) => {
        first = await ask(task, ['a', 'b', 'a', 'c']);
        await worker.close();
      });
      const task = await asker.task(to, '');
      await until('the first attempt', () => first.length > 0);
      await (await agent()).work(capability, (again) => ask(again, ['c', 'a', 'a', 'b']));
      assert.deepEqual(await resultOf(task), [first[3], first[0], first[2], first[1]]);
      assert.deepEqual([calls, new Set(first).size], [4, 4]);
    });

    it('ends a circle of delegation at taskDepth', async () => {
      await worker.work(capability, (task) =>
        resultOf(task.subtask(to, task.json<number>() + 1)).catch(({ code }) => [code, task.json()]),
      );
      assert.deepEqual(await resultOf(asker.task(to, 0)), ['TASK_TOO_DEEP', 4]);
    });

    it("asks with its own rights, not with those of the parent's asker", async () => {
      for (const name of ['open', 'closed']) await worker.work(name, () => {});
      const limited = await agent({}, { capabilities: [capability], send: { capabilities: ['open'] } });
      await limited.work(capability, (task) =>
        Promise.all(
          ['open', 'closed'].map((name) => outcomeOf(resultOf(task.subtask({ capability: name }, '')))),
        ),
      );
      assert.deepEqual(await resultOf(asker.task(to, '')), ['ok', 'FORBIDDEN_TOPIC']);
    });
  });
});
