/** Whose a name is, what a subtask's id stands for, and which question an answer counts for. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent, RunningTask, Task } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { joinWith, startSecured } from '../security/secured.js';

const DURABLE = { durable: true };
const dataOf = async (task: Task | Promise<Task>) => (await (await task).result()).data;
const codeOf = (call: Promise<unknown>) => call.catch(({ code }) => code);

describe('idempotency', () => {
  let node: RunningNode;
  let worker: Agent;
  let asker: Agent;
  let to: { capability: string };
  let echo: { capability: string };
  let serial = 0;
  /** The inputs that `echo` has worked on. */
  let echoed: string[];

  async function post(url: string, body: string) {
    const headers = { 'content-type': 'application/json', connection: 'close' };
    const response = await fetch(new URL(url, node.url.replace('ws', 'http')), {
      method: 'POST',
      body,
      headers,
    });
    return { status: response.status, ...(await response.json()) };
  }

  const untilAsking = (task: Task) =>
    until('the question', async () => (await task.refresh()).state === 'asking');

  before(async () => {
    node = await startBroker({ shards: 2, dataDir: tempDir('idempotency') });
  });
  beforeEach(async () => {
    [to, echo] = [{ capability: `work-${++serial}` }, { capability: `echo-${serial}` }];
    [worker, asker] = await Promise.all([join(node.url), join(node.url)]);
    worker.on('error', () => {});
    echoed = [];
    await worker.work(echo.capability, (task) => echoed[echoed.push(task.text()) - 1]);
  });
  afterEach(closeAgents);
  after(() => node.stop());

  describe('of a program without a name', () => {
    it('finds its conversation, its budget and its schedule again', async () => {
      await worker.work(to.capability, async (task) => (await task.turns()).map(({ input }) => input));
      const budget = { name: to.capability, tokens: 100 };
      await dataOf(asker.task(to, 'one', { conversation: 'ann', budget }));
      await asker.schedule('nightly', echo, '', { every: 86_400_000 });
      const next = await join(node.url);
      assert.deepEqual(await dataOf(next.task(to, 'two', { conversation: 'ann' })), ['one']);
      assert.equal((await next.turns(to, 'ann')).length, 2);
      assert.equal((await next.budget(budget.name))?.tokens, 100);
      await (await next.schedule('nightly', echo, '', { every: 3_600_000 })).remove();
      assert.deepEqual(await asker.schedules({ to: echo }), []);
    });

    it('hides its tasks with generated ids from other such programs', async () => {
      await asker.task(echo, 'mine');
      assert.deepEqual((await (await join(node.url)).tasks({ to: echo })).tasks, []);
    });

    it("shares its ids with its token's subject, and with no other", async () => {
      const secured = await startSecured({ dataDir: tempDir('subjects'), manyAgents: true });
      try {
        await (await joinWith(secured, 'worker')).work(echo.capability, (task) => task.text());
        const submit = async (subject: string, input: string) => {
          const agentId = `cli-${randomBytes(4).toString('hex')}`;
          const agent = await joinWith(secured, subject, undefined, { agentId });
          return dataOf(agent.task(echo, input, { id: 'one' })).catch(({ code }) => code);
        };
        const outcomes = [await submit('shop', 'a'), await submit('shop', 'b'), await submit('bank', 'c')];
        assert.deepEqual(outcomes, ['a', 'TASK_ID_TAKEN', 'c']);
      } finally {
        await closeAgents();
        await secured.stop();
      }
    });
  });

  describe("of a subtask's id", () => {
    const subtask = (task: RunningTask, input: string) => dataOf(task.subtask(echo, input, { id: 'one' }));

    for (const durable of [false, true])
      it(`refuses another payload within a ${durable ? 'durable' : 'plain'} run`, async () => {
        await worker.work(
          to.capability,
          async (task) => [
            await subtask(task, 'a'),
            await subtask(task, 'a'),
            await codeOf(subtask(task, 'b')),
          ],
          { durable },
        );
        assert.deepEqual([await dataOf(asker.task(to, '')), echoed], [['a', 'a', 'TASK_ID_TAKEN'], ['a']]);
      });

    for (const [what, durable, retry, inputs, result] of [
      ['stays a name in a replay', true, {}, ['a'], 'a'],
      ['stays a name in a retry of failed steps', true, { failedSteps: true }, ['a'], 'a'],
      ['makes a new subtask after a fresh retry', true, { fresh: true }, ['a', 'b'], 'b'],
      ['makes a new subtask after a plain attempt', false, {}, ['a', 'b'], 'b'],
    ] as const)
      it(`${what}, where the payload differs`, async () => {
        let runs = 0;
        const handle = async (task: RunningTask) => {
          const value = await subtask(task, runs++ === 0 ? 'a' : 'b');
          if (runs < 3) throw new Error('Again.');
          return value;
        };
        await worker.work(to.capability, handle, { durable });
        const task = await asker.task(to, '');
        for (const options of [retry, {}]) {
          await assert.rejects(task.result());
          await task.retry(options);
        }
        assert.deepEqual([await dataOf(task), echoed], [result, inputs]);
      });

    it('makes a new subtask in the next try of a step, but not in another step', async () => {
      const handle = async (task: RunningTask) => {
        const tryOnce = async () => {
          if ((await subtask(task, `try ${echoed.length}`)) === 'try 0') throw new Error('Again.');
        };
        await task.step('first', tryOnce, { retry: { base: 1 } });
        return task.step('second', () => codeOf(subtask(task, 'other')));
      };
      await worker.work(to.capability, handle, DURABLE);
      assert.deepEqual([await dataOf(asker.task(to, '')), echoed], ['TASK_ID_TAKEN', ['try 0', 'try 1']]);
    });

    it('makes a new subtask if its payload came from an error that a retry has discarded', async () => {
      let runs = 0;
      const handle = async (task: RunningTask) => {
        const lookUp = () => (runs++ === 0 ? Promise.reject(new Error('Down.')) : 'found');
        const value = await subtask(task, await task.step('look up', lookUp).catch(() => 'guessed'));
        return value === 'found' ? value : task.fail(new Error('A guess.'));
      };
      await worker.work(to.capability, handle, DURABLE);
      const task = await asker.task(to, '');
      await assert.rejects(task.result());
      await task.retry({ failedSteps: true });
      assert.deepEqual([await dataOf(task), echoed], ['found', ['guessed', 'found']]);
    });

    it('differs from the id of a clean-up', async () => {
      await worker.work(to.capability, async (task) => {
        await subtask(task, 'do');
        await task.onCancel(echo, 'undo', { id: 'one' });
        await task.ask(String(await codeOf(task.onCancel(echo, 'other', { id: 'one' }))));
      });
      const task = await asker.task(to, '', { onQuestion: (question) => void echoed.push(question.text()) });
      await until('the question', () => echoed.length === 2);
      await task.cancel();
      await until('the clean-up', () => echoed.length === 3);
      assert.deepEqual(echoed, ['do', 'TASK_ID_TAKEN', 'undo']);
    });
  });

  it('compares encrypted messages and values', async () => {
    const agent = await join(node.url, { encryptionKey: randomBytes(32) });
    await agent.subscribe(to.capability, () => {}, { group: 'clerks' });
    for (const send of [
      (text: string) => agent.publish(to.capability, text, { assured: true, messageId: 'one' }),
      (text: string) => agent.resolve(echo, 'one', text),
    ]) {
      assert.ok(!(await send('a')).duplicate && (await send('a')).duplicate);
      await assert.rejects(send('b'), { code: 'NAME_TAKEN' });
    }
  });

  it('gives a task the same key in each attempt, and a later task with its id another', async () => {
    const keys: string[] = [];
    await worker.work(to.capability, (task) => {
      if (keys.push(task.idempotencyKey) === 1) throw new Error('Again.');
    });
    const first = await asker.task(to, '', { id: 'one', retry: { base: 1 } });
    await first.result();
    await fetch(`${node.url.replace('ws', 'http')}/v1/tasks/${first.address}`, { method: 'DELETE' });
    await dataOf(asker.task(to, '', { id: 'one' }));
    assert.deepEqual([keys.length, keys.lastIndexOf(keys[0])], [3, 1]);
  });

  it('keeps a raised budget through the runs of an earlier schedule', async () => {
    const name = to.capability;
    const schedule = await asker.schedule('s', echo, '', {
      every: 86_400_000,
      budget: { name, tokens: 5000 },
    });
    await dataOf(asker.task(echo, '', { budget: { name, tokens: 1_000_000 } }));
    await dataOf(schedule.run());
    assert.equal((await asker.budget(name))?.tokens, 1_000_000);
  });

  describe('of an answer', () => {
    const eventsOf = async (link: string) => (await fetch(`${link}/events?poll=true`)).text();

    it('lets a link answer only the question that it names, and shows it no other', async () => {
      const links: Record<string, string> = {};
      const handle = async (task: RunningTask) => {
        for (const question of ['9000?', '40?']) links[question] = await task.share({ question });
        return Promise.all([task.ask('9000?'), task.ask('40?')]);
      };
      await worker.work(to.capability, handle, DURABLE);
      const task = await asker.task(to, '');
      const answer = async (asked: string, text: string) =>
        (await post(`${links[asked]}/answer?question=${task.question}`, text)).status;
      await untilAsking(task);
      const first = task.question!;
      assert.deepEqual([await answer('40?', '"yes"'), await answer('9000?', '"no"')], [409, 200]);
      await until('the next question', async () => ((await task.refresh()).question ?? 0) > first);
      assert.deepEqual([await answer('9000?', '"no"'), await answer('40?', '"yes"')], [409, 200]);
      assert.deepEqual(await dataOf(task), ['no', 'yes']);
      assert.deepEqual((await eventsOf(links['40?'])).match(/\d+\?/g), ['40?']);
    });

    for (const [what, sharers] of [
      ['two links', 2],
      ['a link and two questions', 1],
    ] as const)
      it(`refuses ${what} at once, unless links name their questions`, async () => {
        const links: string[] = [];
        const approve = async (task: RunningTask, n: number) => {
          if (n < sharers)
            await task.step(`mail ${n}`, async () => void links.push(await task.share({ answer: true })));
          return task.ask(`${n}?`);
        };
        await worker.work(to.capability, (task) => Promise.all([0, 1].map((n) => approve(task, n))), DURABLE);
        await assert.rejects(dataOf(asker.task(to, '')), /share\(\{ question \}\)/);
      });

    it('refuses a link whose question two branches ask at once', async () => {
      const approve = async (task: RunningTask, name: string) => {
        await task.step(name, async () => void (await task.share({ question: 'Pay?' })));
        return task.ask('Pay?');
      };
      await worker.work(
        to.capability,
        (task) => Promise.all(['ann', 'bob'].map((name) => approve(task, name))),
        DURABLE,
      );
      await assert.rejects(dataOf(asker.task(to, '')), /let the questions differ/);
    });

    it('refuses an answer and a value after their timeouts, although no worker is there', async () => {
      const handle = (task: RunningTask) =>
        codeOf(
          task.text() === 'ask'
            ? task.ask('Buy?', { timeout: 1000 })
            : task.promise('paid', { timeout: 1000 }),
        );
      const serve = (agent: Agent) => agent.work(to.capability, handle, { durable: true, suspendAfter: 0 });
      await serve(worker);
      const tasks = [await asker.task(to, 'ask'), await asker.task(to, 'promise')];
      const hasBegun = async (task: Task) => (await task.refresh()).steps > 1;
      for (const task of tasks) await until('the wait', () => hasBegun(task));
      await until('the suspension', async () => (await tasks[1].refresh()).steps > 2);
      await worker.close();
      const end = Date.now() + 1100;
      await until('the timeouts', () => Date.now() > end);
      await assert.rejects(tasks[0].answer('yes', { question: 2 }), { code: 'NO_QUESTION' });
      await asker.resolve(to, 'paid', 'yes');
      await serve(await join(node.url));
      assert.deepEqual(await Promise.all(tasks.map(dataOf)), ['TIMEOUT', 'TIMEOUT']);
    });
  });
});
