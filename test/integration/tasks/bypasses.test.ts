/** A handler calls an LLM without `task.fetch`. */
import assert from 'node:assert/strict';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { Agent as LlmAgent, OpenAIProvider, Runner } from '@openai/agents';
import { createGateway, generateText, streamText } from 'ai';
import type { Agent, RunningTask, TaskHandler, TaskOptions } from '../../../lib/client/index.js';
import { callerOf } from '../../../lib/client/tasks/models/bypasses.js';
import cases from '../../support/bypasses.json' with { type: 'json' };
import { tempDir } from '../../support/temp-dir.js';
import { closeAgents, join, startBroker } from '../broker/node.js';

describe('A call that bypasses task.fetch', () => {
  let node: Awaited<ReturnType<typeof startBroker>>;
  let agent: Agent;
  let serial = 0;
  let paid: number;
  const model = createServer((req, res) => {
    paid++;
    req.resume().on('end', () => res.end('{}'));
  });
  const modelUrl = () => `http://127.0.0.1:${(model.address() as AddressInfo).port}/v1`;
  const post = async (send: typeof fetch, agent = 'node'): Promise<string> => {
    const init = { method: 'POST', body: '{"model":"m"}', headers: { 'user-agent': agent } };
    return (await send(`${modelUrl()}/responses`, init)).text();
  };

  /** Resolves with the message of the task's failure, or with null. */
  async function run(handler: TaskHandler, durable: boolean, options?: TaskOptions): Promise<string | null> {
    const capability = `skill-${++serial}`;
    await agent.work(capability, handler, { durable });
    const task = await agent.task({ capability }, '', options);
    return task.result().then(
      () => null,
      ({ message }) => message,
    );
  }

  before(async () => {
    model.listen(0, '127.0.0.1');
    node = await startBroker({ shards: 1, dataDir: tempDir('bypasses') });
    agent = (await join(node.url)).on('error', () => {});
  });
  after(async () => {
    model.close().closeAllConnections();
    await closeAgents();
    await node.stop();
  });
  beforeEach(() => {
    paid = 0;
  });

  for (const { caller, method = 'POST', path, headers = {} } of cases.requests)
    it(`is ${caller ? '' : 'not '}a ${method} to ${path} with ${Object.keys(headers).length} headers`, () => {
      const request = { method, origin: '', path, headers: Object.entries(headers).flat(), body: null };
      assert.equal(callerOf(request), caller);
    });

  for (const { title, fails, durable = false, step, framework, budget, checks, subtask } of cases.scenes)
    it(`${fails ? 'fails its task' : 'passes'}: ${title}`, async () => {
      const call = async (task: RunningTask): Promise<string> => {
        if (checks) await task.checkBudget();
        const text = await post(fetch, framework ? 'Agents/JavaScript' : undefined);
        // The broker answers this behind the question whether tokens are limited.
        if (subtask) await task.checkBudget();
        return text;
      };
      const failure = await run(
        async (task) => {
          if (subtask && task.text() === '')
            return (await (await task.subtask({ capability: `skill-${serial}` }, 'below')).result()).text();
          return step ? task.step('call', () => call(task)) : call(task);
        },
        durable,
        { budget },
      );
      if (fails) assert.match(failure!, new RegExp(`without task.fetch, so \\w+ ${fails}`));
      else assert.equal(failure, null);
      if (!subtask) assert.equal(paid, fails ? 0 : 1);
    });

  it('is not one of task.fetch, nor one of a plain handler that a durable one has started', async () => {
    const failure = await run(async (task) => {
      await post(task.fetch);
      assert.equal(await run(() => post(fetch), false), null);
    }, true);
    assert.deepEqual([failure, paid], [null, 2]);
  });

  describe('with a string as the model', () => {
    before(() => {
      globalThis.AI_SDK_DEFAULT_PROVIDER = createGateway({ baseURL: modelUrl(), apiKey: 'mock' });
    });
    after(() => {
      globalThis.AI_SDK_DEFAULT_PROVIDER = undefined;
    });
    const prompt = { model: 'openai/m', prompt: 'Why?', maxRetries: 0 };
    const calls: Record<string, () => PromiseLike<unknown>> = {
      generateText: () => generateText(prompt),
      streamText: () => streamText({ ...prompt, onError: () => {} }).text,
      'OpenAI Agents': () => {
        const modelProvider = new OpenAIProvider({ baseURL: modelUrl(), apiKey: 'mock' });
        const runner = new Runner({ modelProvider, tracingDisabled: true });
        return runner.run(new LlmAgent({ name: 'a', model: 'm' }), 'Why?');
      },
    };

    for (const [name, call] of Object.entries(calls))
      it(`pays nothing in ${name}, and is not retried`, async () => {
        const runs: Promise<unknown>[] = [];
        const handler: TaskHandler = (task) =>
          task.step('call', async () => {
            runs.push(Promise.resolve(call()).catch(() => undefined));
            await runs.at(-1);
          });
        const options = { budget: { tokens: 1000 }, retry: { maxAttempts: 2, base: 1 } };
        assert.match((await run(handler, true, options))!, /not from a string/);
        await Promise.all(runs);
        assert.deepEqual([paid, runs.length], [0, 1]);
      });
  });
});
