/** `checkReplay()` of flowbus/testing. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { createRequire } from 'node:module';
import { z } from 'zod';
import { type Agent, capability, type RunningTask, type Task } from '../../../lib/client/index.js';
import { checkReplay, type ReplayCheckOptions } from '../../../ops/testing/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join } from '../broker/node.js';
import { endAll, type Run } from '../cli/run.js';
import { startCluster } from '../member.js';
import { ADMIN, joinWith, startSecured } from '../security/secured.js';

type Handler = (task: RunningTask) => Promise<unknown>;

const DURABLE = { durable: true, suspendAfter: 0, concurrency: 200 };
const ANSWER = { choices: [{ message: { content: 'Refund it.' } }], usage: { prompt_tokens: 1 } };

describe('checkReplay()', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let worker: Agent;
  let checker: Agent;
  let serial = 0;
  let name: string;
  let calls: string[];

  const effect = (what: string) => (): number => calls.push(what);
  const chat = async (task: RunningTask, prompt: string, conversation?: string): Promise<unknown> => {
    const model = async (): Promise<Response> => Response.json(calls.push('model') && ANSWER);
    const body = JSON.stringify({ model: 'm', messages: [{ role: 'user', content: prompt }] });
    const fetch = task.fetchWith({ fetch: model, name: conversation });
    return (await fetch('http://127.0.0.1/v1/chat/completions', { method: 'POST', body })).json();
  };
  const refund =
    ({ prompt = 'Judge it.', amount = 5, conversation = undefined as string | undefined } = {}): Handler =>
    async (task) => {
      await task.step('order', effect('order'));
      await chat(task, prompt, conversation);
      await task.tool('pay', { amount }, effect('pay'));
      await task.ask('Mail it?');
      await task.step('mail', effect('mail'));
    };

  /** Leaves a suspended task without a worker. */
  async function open(handler: Handler, input: object = {}): Promise<Task> {
    const work = await worker.work(name, handler, DURABLE);
    const task = await worker.task({ capability: name }, input);
    await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
    await work.stop();
    calls = [];
    return task;
  }

  async function verdictsOf(handler: Handler, options?: ReplayCheckOptions): Promise<string> {
    const { checked, problems } = await checkReplay(checker, name, handler, options);
    assert.ok(checked > 0);
    assert.deepEqual(calls, []);
    return problems.map(({ verdict, reason }) => `${verdict}: ${reason}`).join('\n');
  }

  before(async () => {
    node = await startSecured({ dataDir: tempDir('check-replay') });
  });
  after(() => node.stop());
  beforeEach(async () => {
    [name, calls] = [`refund-${++serial}`, []];
    const options = { encryptionKey: randomBytes(32) };
    worker = await joinWith(node, `worker-${serial}`, undefined, options);
    checker = await joinWith(node, `checker-${serial}`, { admin: 'read', capabilities: ['*'] }, options);
  });
  afterEach(closeAgents);

  it('tells which deploys would stop or fail a task, and leaves the task as it was', async () => {
    const task = await open(refund());
    const record = JSON.stringify(task);
    const deploys: [Handler, RegExp][] = [
      [refund(), /^$/],
      [
        refund({ prompt: 'Judge it well.' }),
        /^stops: .* differs from LLM call 1 .*message 1 .* the tool pay/,
      ],
      [refund({ amount: 6 }), /^stops: The handler begins the tool pay with a new input.* has changed/],
      [async (one) => one.now().then(() => refund()(one)), /^$/],
      [
        async (one) => one.step('audit', effect('audit')).then(() => refund()(one)),
        /^unknown: The check cannot see past the step audit.* the step order/,
      ],
      [async (one) => Promise.all([one.step('audit', effect('audit')), refund()(one)]), /^$/],
      [async (one) => one.fetch('http://127.0.0.1/'), /^unknown: .*a new request/],
      [async (one) => one.subtask({ capability: name }, ''), /^unknown: .*a new subtask/],
      [async (one) => one.ask('Another?'), /^unknown: .*a new question/],
      [async (one) => one.headers.user ?? refund()(one), /^unknown: .*headers/],
      [async (one) => one.write('text').then(() => one.progress(1)), /^$/],
      [() => Promise.reject(new Error('No such field.')), /^fails: .*No such field/],
    ];
    const verdicts = await Promise.all(deploys.map(([handler]) => verdictsOf(handler)));
    for (const [at, [, expected]] of deploys.entries()) assert.match(verdicts[at], expected);
    assert.equal(JSON.stringify(await task.refresh()), record);
    assert.equal((await worker.tasks({ to: { capability: name } })).tasks.length, 1);

    await worker.work(name, refund(), DURABLE);
    await task.answer('yes');
    await task.result();
    assert.deepEqual([calls, task.attempts], [['mail'], 1]);
  });

  it('passes an edit of a named call, also from CommonJS', async () => {
    await open(refund({ conversation: 'judge' }));
    const required = createRequire(import.meta.url)('../../../ops/testing/index.cjs');
    const edited = refund({ conversation: 'judge', prompt: 'Judge it well.' });
    assert.deepEqual(await required.checkReplay(checker, name, edited), { checked: 1, problems: [] });
  });

  it('leaves a running task its lease, and runs no catch block', async () => {
    const step = Promise.withResolvers<void>();
    const handler: Handler = async (task) => {
      await task.step('order', effect('order'));
      await task.step('slow', () => Promise.all([calls.push('slow'), step.promise])).catch(effect('catch'));
    };
    await worker.work(name, handler, DURABLE);
    const task = await worker.task({ capability: name }, '');
    await until('the step', () => calls.length === 2);
    calls = [];
    assert.equal(await verdictsOf(handler), '');
    step.resolve();
    await task.result();
    const kinds = (await Array.fromAsync(task)).map(({ kind }) => kind);
    assert.deepEqual([kinds, calls], [['begin', 'checkpoint', 'checkpoint', 'done'], []]);
  });

  it('replays large checkpoints, sleeps, turns, subtasks and notes', async () => {
    const child = { capability: `${name}-child` };
    await worker.work(
      child.capability,
      (task) => (task.text() === 'asks' ? task.ask('Well?') : 'ended'),
      DURABLE,
    );
    const handler =
      (input: string): Handler =>
      async (task) => {
        const large = await task.step('large', () => String(calls.push('large')).padEnd(3_000_000));
        assert.equal(large.length, 3_000_000);
        await task.sleep('short', 1);
        await task.turns();
        await task.onCancel(child, 'undo');
        assert.equal((await (await task.subtask(child, input)).result()).text(), 'ended');
        const asking = await task.subtask(child, 'asks');
        await Promise.all([asking.result(), task.sleep('long', 86_400_000), Array.fromAsync(task.notes)]);
      };
    const task = await open(handler('ends'));
    const work = await worker.work(name, handler('ends'), DURABLE);
    await until('the wait for notes', async () =>
      JSON.stringify((await task.refresh()).suspended ?? '').includes('note'),
    );
    await work.stop();
    calls = [];
    const [same, changed] = await Promise.all(['ends', 'other'].map((input) => verdictsOf(handler(input))));
    assert.equal(same, '');
    assert.match(changed, /^stops: The handler begins a subtask/);
  });

  it('checks only the input of a task that has not begun', async () => {
    const task = await worker.task({ capability: name }, { amount: 'five' }, { waitForWorker: true });
    assert.equal(await verdictsOf(async () => calls.push('handler')), '');
    const declared = capability(name, { input: z.object({ amount: z.number() }) });
    const { problems } = await checkReplay(checker, declared, ({ data }) => data.amount.toFixed());
    assert.deepEqual([problems[0].address, problems[0].verdict], [task.address, 'fails']);
    assert.match(problems[0].reason, /input\.amount/);
  });

  it('refuses a capability that has never had a worker', async () => {
    await assert.rejects(checkReplay(checker, 'misspelt', refund()), { code: 'NO_MAILBOX' });
  });

  it('tells whether a retry would continue a stopped task', async () => {
    const task = await open(refund());
    await worker.work(name, refund({ amount: 6 }), DURABLE);
    await task.answer('yes');
    await assert.rejects(task.result(), /REPLAY_DIVERGED/);
    assert.equal((await checkReplay(checker, name, refund())).checked, 0);
    assert.equal(await verdictsOf(refund(), { stopped: true }), '');
    assert.match(await verdictsOf(refund({ amount: 6 }), { stopped: true }), /^stops/);
  });

  it('gives up on a handler that hangs', async () => {
    await open(refund());
    assert.match(await verdictsOf(() => new Promise(() => {}), { timeout: 100 }), /^unknown: .*100 ms/);
  });

  it('says which right or key it lacks', async () => {
    await open(refund());
    for (const [at, grant] of [{ admin: 'read' as const }, { capabilities: [name] }].entries())
      await assert.rejects(checkReplay(await joinWith(node, `lacking-${at}`, grant), name, refund()), {
        code: 'FORBIDDEN',
        message: /admin: "read"/,
      });
    checker = await joinWith(node, 'keyless', ADMIN);
    assert.match(await verdictsOf(refund()), /^unknown: The check cannot read.*encryptionKey/);
  });

  it('reads the tasks of another node (long)', async () => {
    const runs: Run[] = [];
    try {
      const [a, , c] = await startCluster(tempDir('check-replay-mesh'), runs);
      [worker, checker] = [await join(a.url), await join(c.url)];
      await open(refund());
      assert.equal(await verdictsOf(refund()), '');
      assert.match(await verdictsOf(refund({ amount: 6 })), /^stops/);
    } finally {
      await closeAgents();
      await endAll(runs);
    }
  });

  it('checks 1,000 tasks of ten checkpoints, half of which would stop (long)', async function () {
    this.timeout(180_000);
    let asked = 0;
    const handler =
      (isChanged: boolean): Handler =>
      async (task) => {
        for (let n = 0; n < 10; n++)
          await task.tool('pay', [n, isChanged && task.json<number>() % 2 === 1], effect('pay'));
        asked++;
        await task.ask('Done?');
      };
    const work = await worker.work(name, handler(false), DURABLE);
    await Promise.all(Array.from({ length: 1000 }, (_, n) => worker.task({ capability: name }, n)));
    await until('all questions', () => asked === 1000, { limit: 120_000 });
    await work.stop();
    calls = [];
    const began = performance.now();
    const { checked, problems } = await checkReplay(checker, name, handler(true));
    // One task after the other would take 1,000 s.
    assert.ok(performance.now() - began < 60_000);
    assert.deepEqual([checked, problems.length, calls], [1000, 500, []]);
    assert.ok(problems.every(({ verdict }) => verdict === 'stops'));
  });
});
