/** Every run of a durable handler takes the same branch, after errors, timeouts, races and calls that have failed. */
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import OpenAI from 'openai';
import type { Agent, RunningTask, Task, TaskHandler, TaskOptions } from '../../../lib/client/index.js';
import { FlowbusError } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { ModelServer } from '../../support/model-server.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';

describe('Each run of a durable handler', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let server: ModelServer;
  let agent: Agent;
  let serial = 0;
  let did: string[];

  const act = (task: RunningTask, name: string) => task.step(name, () => void did.push(name));
  const fail = (message: string) => () => Promise.reject(new Error(message));
  const openWorker = async (): Promise<Agent> => (await join(node.url)).on('error', () => {});
  const never = () => new Promise<never>(() => {});

  async function start(handler: TaskHandler, options: TaskOptions = {}, worker = agent): Promise<Task> {
    await worker.work(`skill-${++serial}`, handler, { durable: true, suspendAfter: 0 });
    return agent.task({ capability: `skill-${serial}` }, '', options);
  }

  /** Resolves with what `work` has returned in the first run, and in a replay after a suspension. */
  async function inTwoRuns(work: (task: RunningTask, run: number) => Promise<unknown>): Promise<unknown[]> {
    const results: unknown[] = [];
    const task = await start(async (task) => {
      results.push(await work(task, results.length + 1));
      await task.ask('Go on?');
    });
    await until('a suspension', async () => Boolean((await task.refresh()).suspended && task.question));
    await task.answer('yes', { question: task.question! });
    await task.result();
    return results;
  }

  before(async () => {
    [node, server] = await Promise.all([
      startBroker({ shards: 1, dataDir: tempDir('branches') }),
      ModelServer.start(),
    ]);
    agent = (await join(node.url)).on('error', () => {}).on('warning', () => {});
  });
  after(async () => {
    await closeAgents();
    await Promise.all([server.close(), node.stop()]);
  });
  beforeEach(() => {
    did = [];
  });

  describe('gets a caught error', () => {
    it('in its stored form, with the name of its class', async () => {
      class CardDeclined extends Error {
        reason = 'stolen';
      }
      const runs = await inTwoRuns(async (task) => {
        const error = await task
          .step('charge', () => Promise.reject(new CardDeclined('No.')))
          .catch((error) => error);
        return [error instanceof CardDeclined, error instanceof Error, error.name, error.reason];
      });
      assert.deepEqual(runs, Array(2).fill([false, true, 'CardDeclined', 'stolen']));
    });

    it('with its class, if that is built in', async () => {
      const runs = await inTwoRuns((task) =>
        task.step('parse', () => JSON.parse('{')).catch((error) => error instanceof SyntaxError),
      );
      assert.deepEqual(runs, [true, true]);
    });
  });

  describe('with a timeout on a step', () => {
    it('gets TIMEOUT, and the function gets a signal and begins no further step', async () => {
      const runs = await inTwoRuns(async (task) => {
        const book = async (signal: AbortSignal) => {
          await pause(60_000, null, { signal }).catch(() => did.push('aborted'));
          await act(task, 'confirm').catch(({ code }) => did.push(code));
        };
        return task
          .step('book', book, { timeout: 20 })
          .catch((error) => error instanceof FlowbusError && error.code);
      });
      assert.deepEqual(
        [runs, did],
        [
          ['TIMEOUT', 'TIMEOUT'],
          ['aborted', 'TIMEOUT'],
        ],
      );
    });

    it('gives each try of a tool its own time', async () => {
      const options = { timeout: 20, retry: { base: 1 } };
      const runs = await inTwoRuns((task) =>
        task.tool('book', 17, () => (did.push('try') < 3 ? never() : 'booked'), options),
      );
      assert.deepEqual([runs, did.length], [['booked', 'booked'], 3]);
    });

    it('begins no further try of a step inside it, and withdraws its question', async () => {
      const task = await start(
        async (task) => {
          const retry = { base: 20, cap: 20, maxAttempts: 100 };
          const charge = (signal: AbortSignal) =>
            task.step('charge', () => assert.fail(`${signal.aborted && did.push('late try')}`), { retry });
          await task
            .step('book', (signal) => Promise.all([charge(signal), task.ask('The clerk?')]), { timeout: 200 })
            .catch(() => pause(2 * retry.cap));
          return task.ask('The boss?');
        },
        { onQuestion: (question) => (question.text() === 'The boss?' ? 'yes' : undefined) },
      );
      assert.equal((await task.result()).text(), 'yes');
      assert.deepEqual(did, []);
    });

    it('refuses a timeout that is no time', async () => {
      const task = await start((task) => task.step('book', () => {}, { timeout: 0 }));
      await assert.rejects(task.result(), /timeout is 0, but must be/);
    });
  });

  describe('that races a timer of its own', () => {
    it('lets the timer win again, although the step has ended since', async () => {
      const runs = await inTwoRuns(async (task) => {
        const slow = task.step('first carrier', () => until('the fallback', () => did.length > 0));
        const winner = await Promise.race([slow.then(() => 'first'), pause(200, 'second')]);
        await act(task, `confirm ${winner}`);
        return winner;
      });
      assert.deepEqual([runs, did], [['second', 'second'], ['confirm second']]);
    });

    it('lets the timer win again, although the process has stalled until it was due', async () => {
      const runs = await inTwoRuns(async (task) => {
        const slow = task.step('first carrier', () => until('the fallback', () => did.length > 0));
        const race = Promise.race([slow.then(() => 'first'), pause(100, 'second')]);
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 120);
        const winner = await race;
        await act(task, `confirm ${winner}`);
        await slow;
        return winner;
      });
      assert.deepEqual([runs, did], [['second', 'second'], ['confirm second']]);
    });

    async function book(task: RunningTask): Promise<string> {
      const slow = task.step('first carrier', () => until('the fallback', () => did.length > 0));
      const winner = await Promise.race([slow.then(() => 'first'), pause(200, 'second')]);
      await act(task, `confirm ${winner}`);
      await slow;
      return winner;
    }

    it('lets the timer win again, although other branches get results all the time', async () => {
      let count = Infinity;
      const runs = await inTwoRuns(async (task) => {
        const pack = async (): Promise<void> => {
          for (let n = 0; n < count; n++)
            if (await task.step(`pack ${n}`, () => did.length > 0)) count = n + 1;
        };
        return (await Promise.all([book(task), pack()]))[0];
      });
      assert.deepEqual([runs, did], [['second', 'second'], ['confirm second']]);
    });

    for (const next of ['try', 'attempt'])
      it(`lets the timer win again inside a step, in its next ${next}`, async () => {
        const winners: string[] = [];
        const retry = { retry: { base: 1, cap: 1 } };
        const ship = async (task: RunningTask) => assert.equal(winners.push(await book(task)), 2);
        const task = await start(
          (task) => task.step('ship', () => ship(task), next === 'try' ? retry : {}),
          retry,
        );
        await task.result();
        assert.deepEqual([winners, did], [['second', 'second'], ['confirm second']]);
      });

    it('does not wait for the timer of a step that has ended, or that finds its work done', async () => {
      const task = await start(
        async (task) => {
          await task.step('ship', () => task.attempt > 1 || book(task).then(fail('Cut off.')));
          await task.step('other', () => task.attempt > 2 || fail('Cut off.')());
        },
        { retry: { base: 1, cap: 1 } },
      );
      await task.result();
      assert.deepEqual(did, ['confirm second']);
    });

    it('lets the timer win again if the handler then reads the clock', async () => {
      const runs = await inTwoRuns(async (task) => {
        const slow = task.step('first carrier', () => until('the fallback', () => did.length > 0));
        const winner = await Promise.race([slow.then(() => 'first'), pause(200, 'second')]);
        await task.now();
        await act(task, `confirm ${winner}`);
        return winner;
      });
      assert.deepEqual([runs, did], [['second', 'second'], ['confirm second']]);
    });

    it('lets the timer win again, although the subtask has ended since', async () => {
      await agent.work('late', () => until('the fallback', () => did.length > 0));
      const winners: string[] = [];
      await agent.work(
        'impatient',
        async (task) => {
          const result = (await task.subtask({ capability: 'late' }, '')).result();
          winners.push(await Promise.race([result.then(() => 'subtask'), pause(200, 'timer')]));
          await act(task, winners.at(-1)!);
          await result;
          if (winners.length === 1) throw new Error('Once more.');
        },
        { durable: true },
      );
      await (await agent.task({ capability: 'impatient' }, '', { retry: { base: 1 } })).result();
      assert.deepEqual([winners, did], [['timer', 'timer'], ['timer']]);
    });

    it('stops before the branch of the loser if the timer is gone', async () => {
      const stop = inTwoRuns(async (task, run) => {
        const slow = task.step('first carrier', () => until('the fallback', () => did.length > 0));
        await act(
          task,
          await Promise.race([slow.then(() => 'first'), run === 1 ? pause(200, 'second') : never()]),
        );
      });
      await assert.rejects(stop, /REPLAY_DIVERGED.*timer.*the step second.*option timeout/);
      assert.deepEqual(did, ['second']);
    });

    for (const [kind, expected] of [
      ['race', ['slow', 'late']],
      ['all', ['slow', 'late', 'slow']],
    ] as const)
      it(`runs a step that a crash has cut off ${kind === 'all' ? 'if it awaits that' : 'no more if that has lost'}`, async () => {
        let hasStored = false;
        const handler: TaskHandler = async (task) => {
          const slow = task.step('slow', () => (did.push('slow') === 1 ? never() : undefined));
          const late = pause(200).then(() => act(task, 'late').then(() => (hasStored = true)));
          await (kind === 'all' ? Promise.all([slow, late]) : Promise.race([slow, late]));
          if (task.attempt === 1) await never();
        };
        const crashing = await openWorker();
        const task = await start(handler, {}, crashing);
        await until('the late step', () => hasStored);
        await crashing.close();
        await agent.work(`skill-${serial}`, handler, { durable: true });
        await task.result();
        assert.deepEqual(did, expected);
      });

    it('does not hold back an answer that has come before the timer', async () => {
      const task = await start(
        async (task) => {
          const answer = await task.ask<string>('Which?');
          await Promise.all([task.step('slow', () => pause(400)), pause(100).then(() => act(task, answer))]);
          if (task.attempt === 1) throw new Error('Once more.');
        },
        { retry: { base: 1 }, onQuestion: () => 'this' },
      );
      await task.result();
      assert.deepEqual(did, ['this']);
    });
  });

  describe('after a failed attempt', () => {
    const saga: TaskHandler = async (task) => {
      await act(task, 'reserve');
      await task
        .step('charge', () => (task.attempt === 1 ? fail('503')() : did.push('charge')))
        .catch(async (error) => {
          await act(task, 'release');
          throw error;
        });
    };

    it('gets the error again on which it has acted', async () => {
      const task = await start(saga, { retry: { base: 1, maxAttempts: 2 } });
      await assert.rejects(task.result(), /503/);
      await task.retry();
      await assert.rejects(task.result(), /503/);
      assert.deepEqual(did, ['reserve', 'release']);
    });

    it('does not run a failed tool again after other code has done its work', async () => {
      const handler = async (task: RunningTask) => {
        if (task.attempt !== 2) return task.tool('pay', 'old', () => assert.ok(did.push('old') > 1));
        await task.tool('pay', 'new', () => did.push('new'));
        throw new Error('503');
      };
      const task = await start(handler, { retry: { base: 1, maxAttempts: 3 } });
      await assert.rejects(task.result(), /could repeat a later tool/);
      assert.deepEqual(did, ['old', 'new']);
    });

    it('asks again in the next try of a step that has caught an error before', async () => {
      let tries = 0;
      const task = await start((task) => {
        const work = async () => {
          await task.step('look', fail('404')).catch(() => {});
          await task.ask('Go on?');
          await act(task, 'book');
          assert.ok(++tries > 1);
        };
        return task.step('outer', work, { retry: { base: 1 } });
      });
      for await (const { kind, n } of task)
        if (kind === 'question') await task.answer('yes', { question: n });
      await task.result();
      assert.deepEqual(did, ['book']);
    });

    it('runs a failed branch again, although the other pauses before its step', async () => {
      const task = await start(
        async (task) => {
          const shaky = task.step('shaky', () => assert.ok(task.attempt > 1));
          await Promise.allSettled([shaky, pause(150).then(() => act(task, 'sibling'))]);
          await shaky;
        },
        { retry: { base: 1, maxAttempts: 2 } },
      );
      await task.result();
    });

    it('runs the caught failures of a loop again with failedSteps', async () => {
      const task = await start(async (task) => {
        const errors: unknown[] = [];
        for (const item of ['a', 'b'])
          await task
            .step(`load ${item}`, () => assert.ok(item === 'b' || did.length > 0))
            .then(
              () => task.tool('mail', item, () => did.push(item)),
              (error) => errors.push(error),
            );
        if (errors.length > 0) throw errors[0];
      });
      await assert.rejects(task.result());
      await task.retry();
      await assert.rejects(task.result());
      await task.retry({ failedSteps: true });
      await task.result();
      assert.deepEqual(did, ['b', 'a']);
    });

    for (const [what, isCaught] of [
      ['again if nothing has depended on its failure', false],
      ['no more if the handler has acted on its failure', true],
    ] as const)
      it(`runs a subtask ${what}`, async () => {
        const capability = `shaky-${isCaught}`;
        await agent.work(capability, () => assert.ok(did.push('subtask') > 1));
        const task = await start(async (task) => {
          const result = (await task.subtask({ capability }, '')).result();
          const sibling = task.step('wait', () =>
            until('the failure', () => did.length > 0).then(() => pause(100)),
          );
          const [first] = await Promise.allSettled([result, sibling]);
          if (isCaught && first.status === 'rejected') await act(task, 'undo');
          if (first.status === 'rejected') throw first.reason;
        });
        await assert.rejects(task.result());
        await task.retry();
        await (isCaught ? assert.rejects(task.result()) : task.result());
        assert.deepEqual(did, ['subtask', isCaught ? 'undo' : 'subtask']);
      });
  });

  describe('with tools inside a step', () => {
    const tool = (task: RunningTask, name: string): Promise<void> =>
      task.tool(name, 17, () => void did.push(name));

    it('runs none twice that a branch of a failed try comes to beside the next try', async () => {
      let tries = 0;
      const order = (task: RunningTask) =>
        Promise.all([
          ++tries === 1 && fail('503')(),
          task.tool('quote', 17, () => until('the next try', () => tries > 1)).then(() => tool(task, 'pay')),
        ]);
      await inTwoRuns((task) => task.step('order', () => order(task), { retry: { base: 1 } }));
      assert.deepEqual(did, ['pay']);
    });

    for (const [what, inside] of Object.entries({
      'its last try has not come to': (task: RunningTask): unknown =>
        did.length === 0 && tool(task, 'book').then(fail('503')),
      'a branch begins after its end': (task: RunningTask): unknown =>
        void pause(20).then(() => tool(task, 'book')),
    }))
      it(`does not stop for one that ${what}`, async () => {
        await inTwoRuns(async (task, run) => {
          await task.step('order', () => inside(task), { retry: { base: 1 } });
          await until('the booking', () => did.length > 0);
          await tool(task, 'mail');
          if (run > 1) await tool(task, 'close');
        });
        assert.deepEqual(did, ['book', 'mail', 'close']);
      });

    it('does not wait for one that such a branch begins while another step runs', async () => {
      await inTwoRuns(async (task) => {
        await task.step('order', () => void pause(100).then(() => tool(task, 'book')));
        await task.step('wait', () => until('the booking', () => did.length > 0));
        await tool(task, 'mail');
      });
      assert.deepEqual(did, ['book', 'mail']);
    });
  });

  describe('finds', () => {
    it('the tools and subtasks of a step in its next try, and submits a failed subtask anew', async () => {
      await agent.work('bank', (task) => assert.ok(did.push(task.text()) !== 3));
      const pay = async (task: RunningTask, what: string) =>
        (await task.subtask({ capability: 'bank' }, what)).result();
      await inTwoRuns((task) =>
        task.step(
          'settle',
          async () => {
            await task.tool('mail', 17, () => did.push('mail'));
            await pay(task, 'fee');
            await pay(task, 'refund');
          },
          { retry: { base: 1 } },
        ),
      );
      assert.deepEqual(did, ['mail', 'fee', 'refund', 'refund']);
    });

    it('its own subtask, although a finished step has had an equal one', async () => {
      await agent.work('count', () => did.push('count'));
      const count = async (task: RunningTask) =>
        (await (await task.subtask({ capability: 'count' }, '')).result()).json();
      const runs = await inTwoRuns(async (task) => [
        await task.step('first', () => count(task)),
        await count(task),
      ]);
      assert.deepEqual(runs, [
        [1, 2],
        [1, 2],
      ]);
    });

    it('the same times with task.now(), also behind a step that has read the clock', async () => {
      const [first, replay] = await inTwoRuns(async (task) => [
        await task.now(),
        await task.step('inside', () => pause(20).then(() => task.now())),
        await pause(20).then(() => task.now()),
      ]);
      assert.deepEqual(replay, first);
      assert.equal(new Set((first as Date[]).map((date) => date.getTime())).size, 3);
    });

    it('the same times behind long waits of its own, although a replay skips those', async () => {
      const [first, replay] = await inTwoRuns(async (task, run) => [
        await task.now(),
        await pause(run === 1 ? 150 : 0).then(() => task.now()),
      ]);
      assert.deepEqual(replay, first);
    });

    it('a stop in place of the time of another branch', async () => {
      const runs = inTwoRuns((task, run) => {
        const quick = pause(1).then(() => task.now());
        const slow = run === 1 ? quick.then(() => pause(150)) : Promise.resolve();
        return Promise.all([quick, slow.then(() => task.now())]);
      });
      await assert.rejects(runs, /REPLAY_DIVERGED: Parallel branches call task.now\(\) together/);
    });
  });

  describe("with OpenAI's client", () => {
    const request = { model: 'm', messages: [{ role: 'user' as const, content: 'Hello.' }] };
    const clientOf = (task: RunningTask, url: string, options = {}) =>
      new OpenAI({ apiKey: 'none', baseURL: `${url}/v1`, fetch: task.fetch, maxRetries: 0, ...options }).chat
        .completions;
    const classOf = (error: Error) => error.constructor.name;

    it('gets the same class of error for a refusal and for a timeout, and sends neither request again', async () => {
      const refusing = Object.assign(server.account(), { faults: [{ status: 400 }] });
      const silent = Object.assign(server.account(), { hold: 1 });
      const runs = await inTwoRuns(async (task) => [
        await clientOf(task, refusing.url).create(request).catch(classOf),
        await clientOf(task, silent.url, { timeout: 1000 }).create(request).catch(classOf),
      ]);
      assert.deepEqual(runs, Array(2).fill(['BadRequestError', 'APIConnectionTimeoutError']));
      assert.equal(refusing.arrivals.length, 1);
      assert.ok(silent.arrivals.length <= 1);
    });

    it('does not send a request again that its signal has aborted', async () => {
      const model = Object.assign(server.account(), { hold: 1 });
      const runs = await inTwoRuns(async (task) => {
        const client = clientOf(task, model.url, { maxRetries: 2 });
        const outcome = await client.create(request, { signal: AbortSignal.timeout(1500) }).catch(classOf);
        model.hold = 0;
        return outcome;
      });
      assert.deepEqual([runs, model.paid], [Array(2).fill('APIUserAbortError'), 0]);
    });

    it('gives equal requests their own answers if two transcripts share a name and change places', async () => {
      const { url } = server.account();
      const [first, replay] = await inTwoRuns(async (task, run) => {
        const client = clientOf(task, url, { fetch: task.fetchWith({ name: 'judge' }) });
        const verdicts = {} as Record<string, unknown>;
        for (const content of run === 1 ? ['A', 'B'] : ['B', 'A'])
          verdicts[content] = (
            await client.create({ ...request, messages: [{ role: 'assistant', content }] })
          ).choices;
        return verdicts;
      });
      assert.deepEqual(replay, first);
    });

    it('keeps the name of a conversation in which the model says the same twice', async () => {
      const model = server.account();
      await inTwoRuns(async (task, run) => {
        const client = clientOf(task, model.url, { fetch: task.fetchWith({ name: 'notes' }) });
        for (const count of [1, 2, 3]) {
          const messages = Array(count).fill({ role: 'assistant', content: 'Noted.' });
          await client.create({ ...request, messages, user: `run ${run}` });
        }
      });
      assert.equal(model.paid, 3);
    });

    it('gets the same start of a stream that it leaves early', async () => {
      const model = Object.assign(server.account(), { holdTail: true });
      const [first, replay] = await inTwoRuns(async (task) => {
        let text = '';
        for await (const { choices } of await clientOf(task, model.url).create({
          ...request,
          stream: true,
        })) {
          text += choices[0].delta.content ?? '';
          if (/final answer \w+/.test(text)) return text;
        }
        return assert.fail('The stream has ended.');
      });
      assert.deepEqual([replay, model.paid], [first, 1]);
    });

    it("is warned once of today's date in a request without a name", async () => {
      const warnings: string[] = [];
      const worker = (await openWorker()).on('warning', ({ code }) => warnings.push(code));
      const dated = { ...request, user: `Today is ${new Date().toISOString()}` };
      const { url } = server.account();
      const task = await start(
        async (task) => {
          await clientOf(task, url, { fetch: task.fetchWith({ name: 'report' }) }).create(dated);
          assert.deepEqual(warnings, []);
          for (const n of [1, 2]) await clientOf(task, url).create({ ...dated, n });
        },
        {},
        worker,
      );
      await task.result();
      assert.deepEqual(warnings, ['DATED_PROMPT']);
    });
  });
});
