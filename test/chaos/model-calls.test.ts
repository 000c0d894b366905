/** `task.fetch` and its relatives, with a real broker and a mock model. integration/clients/ kills workers. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { readdirSync, readFileSync } from 'node:fs';
import type {
  Agent,
  ConnectOptions,
  RunningTask,
  Task,
  TaskHandler,
  TaskOptions,
  WorkOptions,
} from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { Reader } from '../integration/tasks/readers.js';
import { type Account, ModelServer } from '../support/model-server.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { untimed } from '../support/untimed.js';

const CHAT = 'chat/completions';
const STREAM = { stream: true, stream_options: { include_usage: true } };
const TOOLS = { tools: [{ name: 'act' }] };
const STREAMED = [CHAT, 'responses', 'messages', 'models/m:streamGenerateContent?alt=sse'];
const WHOLE = [CHAT, 'responses', 'messages', 'models/m:generateContent', 'models/m:streamGenerateContent'];
const retry = (maxAttempts: number) => ({ retry: { maxAttempts, base: 1, cap: 1 } });
const busy = (ms: number) => ({ status: 429, headers: { 'retry-after-ms': `${ms}` } });

describe('A model call', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let server: ModelServer;
  let dataDir: string;
  let serial = 0;
  let capability: string;
  let model: Account;
  let asker: Agent;
  /** The codes of the workers' errors and warnings. */
  let reports: string[];
  let seen: string[];

  type Caller = Pick<RunningTask, 'fetch'>;
  const post = ({ fetch }: Caller, fields = {}, path = CHAT, signal?: AbortSignal): Promise<Response> =>
    fetch(`${model.url}/${path}`, {
      method: 'POST',
      body: JSON.stringify({ model: 'm', ...fields }),
      signal,
    });
  const call = async (...args: Parameters<typeof post>): Promise<string> => (await post(...args)).text();
  const limited = (task: RunningTask, concurrency = 1): Caller => ({
    fetch: task.fetchWith({ quota: { name: capability, concurrency } }),
  });
  const submit = (options: TaskOptions = {}): Promise<Task> => asker.task({ capability }, '', options);
  /** Numbers the different answers in the order in which they were first seen. */
  const pattern = (): string => seen.map((answer) => [...new Set(seen)].indexOf(answer)).join('');

  async function work(
    handler: TaskHandler,
    options: WorkOptions = {},
    keys: ConnectOptions = {},
  ): Promise<Agent> {
    const worker = await join(node.url, { agentId: `worker-${++serial}`, ...keys });
    worker.on('error', ({ code }) => reports.push(code)).on('warning', ({ code }) => reports.push(code));
    await worker.work(capability, handler, { durable: true, suspendAfter: 0, ...options });
    return worker;
  }

  async function run(handler: TaskHandler, options: WorkOptions = {}): Promise<Task> {
    await work(handler, options);
    const task = await submit();
    await task.result();
    return task;
  }

  /** Lets the handler run to its end in two attempts. */
  function twice(handler: (task: RunningTask, round: number) => Promise<unknown>): Promise<Task> {
    let rounds = 0;
    return run(async (task) => {
      await handler(task, ++rounds);
      if (rounds === 1) await task.later(0);
    });
  }

  /** Takes the only ticket of the quota, and resolves with a function that returns it. */
  const occupy = (): Promise<() => void> =>
    new Promise(
      (taken) =>
        void asker.withQuota(
          { name: capability, concurrency: 1 },
          () => new Promise<void>((end) => taken(end)),
        ),
    );

  before(async () => {
    dataDir = tempDir('models');
    [node, server] = await Promise.all([startBroker({ shards: 2, dataDir }), ModelServer.start()]);
  });
  after(() => Promise.all([server.close(), node.stop()]));
  beforeEach(async () => {
    [capability, model, reports, seen] = [`skill-${++serial}`, server.account(), [], []];
    asker = await join(node.url, { agentId: `asker-${serial}` });
  });
  afterEach(closeAgents);

  describe('in a durable handler', () => {
    it('is paid and counted once in every format', async () => {
      const task = await twice(async (task) => {
        for (const path of WHOLE) seen.push(await call(task, {}, path));
        for (const path of STREAMED) seen.push(await call(task, STREAM, path));
      });
      assert.equal(pattern(), '012345678012345678');
      assert.deepEqual(untimed(task.usage?.models), {
        m: { calls: 9, input: 900, output: 180, cached: 540, reasoning: 15, estimated: 0 },
      });
      assert.deepEqual([model.paid, reports], [9, []]);
    });

    it('is the same call as a Request, as bytes or with another key, and stores no key or header', async () => {
      const body = '{"model":"m"}';
      await twice(async (task, round) => {
        const url = `${model.url}/${CHAT}?key=secret-key-${round}`;
        const init = { method: 'post', body, headers: { authorization: `secret-key-${round}` } };
        const forms: Parameters<typeof fetch>[] = [
          [new Request(url, init)],
          [new URL(url), { ...init, body: Buffer.from(body) }],
          [url, { ...init, body: new Blob([body]).stream() }],
        ];
        for (const form of forms) {
          const response = await (round === 1 ? task.fetch(...form) : task.fetch(url, init));
          assert.equal(response.headers.has('set-cookie'), round === 1);
          seen.push(await response.text());
        }
      });
      assert.equal(pattern(), '012012');
      const files = readdirSync(dataDir, { recursive: true, withFileTypes: true }).filter((file) =>
        file.isFile(),
      );
      const disk = Buffer.concat(files.map((file) => readFileSync(`${file.parentPath}/${file.name}`)));
      assert.deepEqual([disk.includes('@model '), disk.includes('secret-key')], [true, false]);
    });

    it('is found again after a refusal, and behind a step with an equal request', async () => {
      model.faults = [null, { status: 500 }];
      await twice(async (task, round) => {
        seen.push(await task.step('first', () => call(task)));
        assert.equal((await post(task)).status, 500);
        seen.push(await call(task));
        if (round === 2) seen.push(await call(task));
      });
      assert.deepEqual([pattern(), reports], ['01012', []]);
    });

    it('is found again after the rotation of a key', async () => {
      const [old, fresh] = [randomBytes(32), randomBytes(32)];
      const handler: TaskHandler = async (task) => {
        if (seen.push(await call(task)) === 1) throw new Error('Once more.');
      };
      asker = await join(node.url, { encryptionKey: [old, fresh] });
      const first = await work(handler, {}, { encryptionKey: [old] });
      const task = await submit();
      await assert.rejects(task.result());
      await first.close();
      await work(handler, {}, { encryptionKey: [fresh, old] });
      await task.retry();
      await task.result();
      assert.equal(pattern(), '00');
    });

    it('streams text as it arrives', () =>
      run(async (task) => {
        for (const path of STREAMED) {
          model.holdTail = true;
          const reader = (await post(task, STREAM, path)).body!.getReader();
          for (let text = ''; !text.includes('answer ');) text += Buffer.from((await reader.read()).value!);
          model.holdTail = false;
          while (!(await reader.read()).done);
        }
      }));

    for (const changes of [false, true])
      it(`gives followers the text once after ${changes ? 'an edited' : 'the same'} request`, async () => {
        const task = await twice(async (task, round) => {
          for (const name of ['a', 'b']) {
            seen.push(await call({ fetch: task.fetchWith({ name }) }, { ...STREAM, seed: changes && round }));
            task.write(seen.at(-1)!);
            await task.step(name, () => task.write(name));
          }
        });
        assert.equal(await new Reader(task).end, `${seen[2]}a${seen[3]}b`);
        assert.deepEqual([pattern(), reports], ['0101', []]);
      });

    it('delays a suspension until it is stored, even unread, and repeats no text after that', async () => {
      await work(async (task) => {
        task.write(seen[seen.push(await call(task)) - 1]);
        model.holdTail = seen.length === 1;
        const unread = await post(task, STREAM);
        await task.ask('Go on?');
        task.write(seen[seen.push(await unread.text()) - 1]);
      });
      const task = await submit();
      await until('the question', async () => (await task.refresh()).state === 'asking');
      model.holdTail = false;
      await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
      await task.answer('yes');
      assert.equal(await new Reader(task).end, seen[0] + seen[2]);
      assert.equal(model.paid, 2);
    });

    for (const barrier of ['step', 'question', 'subtask'] as const)
      it(`forgets the last bad answer, and then all since the last ${barrier}`, async () => {
        await asker.work(() => 'done');
        await work(
          async (task) => {
            seen.push(await call(task));
            if (barrier === 'step') await task.step('tool', () => 1);
            else await (barrier === 'question' ? task.ask('Well?') : task.subtask(asker.agentId, ''));
            seen.push(await call(task), await call(task));
            throw new Error('A bad answer.');
          },
          { suspendAfter: 60_000 },
        );
        await assert.rejects((await submit({ ...retry(5), onQuestion: () => 'yes' })).result());
        assert.equal(pattern(), ['012', '012', '013', '013', '045'].join(''));
      });

    it('forgets after fail() too, but not after an outage of the model', async () => {
      model.faults = [null, { status: 503 }];
      await work(async (task) => {
        if (seen.push(await call(task)) === 2) await call(task);
        await task.fail('No good.');
      });
      const task = await submit();
      for (let round = 0; round < 4; round++) {
        if (round > 0) await task.retry();
        await assert.rejects(task.result());
      }
      assert.equal(pattern(), '0001');
    });
  });

  describe('with bad input', () => {
    for (const fault of ['cut', 'reset', 'error'] as const)
      it(`fails a stream after "${fault}", shows no tool call, stores nothing and counts an estimate`, async () => {
        const task = await twice(async (task) => {
          for (const path of STREAMED) {
            model.faults = [fault];
            const write = (chunk: Uint8Array) => void seen.push(`${Buffer.from(chunk)}`);
            const { body } = await post(task, { ...STREAM, ...TOOLS }, path);
            await assert.rejects(body!.pipeTo(new WritableStream({ write })), TypeError);
          }
        });
        assert.doesNotMatch(seen.join(''), /"act"/);
        assert.equal(seen.join('').split('overloaded_error').length - 1, fault === 'error' ? 8 : 0);
        assert.deepEqual([model.paid, task.usage?.calls, task.usage?.estimated], [8, 8, task.usage?.tokens]);
      });

    it('counts a stream that is cancelled, aborted or left behind, and ends its request', async () => {
      model.holdTail = true;
      const task = await twice(async (task) => {
        await (await post(task, STREAM)).body!.cancel();
        const stop = new AbortController();
        const response = await post(task, STREAM, CHAT, stop.signal);
        stop.abort();
        await assert.rejects(response.text(), { name: 'AbortError' });
        await post(task, STREAM);
      });
      await until('the end of the requests', () => model.held === 0);
      assert.deepEqual([model.paid, task.usage?.calls], [6, 6]);
    });

    it('stores and estimates answers of any format, and passes a GET through', async () => {
      const answers = [
        ['application/json', '{"a":1}'],
        ['application/json', '{'],
        ['text/html', '<p>'],
        ['text/event-stream', 'data: hi\n\ndata: null\n\n'],
      ];
      const task = await twice(async (task) => {
        for (const [type, body] of answers) {
          model.faults = [{ status: 200, headers: { 'content-type': type }, body }];
          assert.equal(await call(task), body);
        }
        model.faults = [];
        assert.equal((await task.fetch(`${model.url}/search`)).status, 404);
      });
      assert.deepEqual([model.arrivals.length, task.usage?.calls, reports], [6, 4, []]);
    });

    it('refuses an answer that is too large to store, but passes it inside a step', async () => {
      const body = JSON.stringify({ choices: [{ text: 'x'.repeat(34_000_000) }] });
      model.faults = Array(2).fill({ status: 200, body });
      const task = await run(async (task) => {
        await assert.rejects(call(task), { code: 'PAYLOAD_TOO_LARGE', message: /inside task.step/ });
        await task.step('large', async () => assert.ok((await call(task)) === body));
      });
      assert.deepEqual([reports, task.usage?.calls], [['PAYLOAD_TOO_LARGE'], 2]);
    });

    it('refuses wrong options', () =>
      run(async (task) => {
        const refused = { code: 'BAD_OPTION' };
        for (const options of [null, { qouta: {} }, { fetch: 1 }, { quota: { name: 'a', atOnce: 1 } }])
          assert.throws(() => task.fetchWith(options as never), refused);
        for (const usage of [null, {}, { model: 'm', input: -1 }, { model: 'm', tokens: 1 }])
          assert.throws(() => task.addUsage(usage as never), refused);
        await assert.rejects(task.withQuota({ name: 'a' }, 1 as never), refused);
      }));
  });

  for (const durable of [true, false])
    describe(durable ? 'with durable' : 'without durable', () => {
      const mode = { durable, suspendAfter: undefined };

      it('adds up in the root by model, with estimates and usage of the handler', async () => {
        const { usage } = await run(async (task) => {
          await call(task, STREAM);
          if (task.text() === '') return void (await (await task.subtask({ capability }, 'child')).result());
          await call(task, {
            model: 'vision',
            stream: true,
            image: `data:image/png;base64,${'A'.repeat(400_000)}`,
          });
          task.addUsage({ model: 'own', input: 3, output: 4 });
        }, mode);
        const { m, own, vision } = usage!.models;
        assert.deepEqual(untimed(m), { calls: 2, input: 200, output: 40, cached: 120, estimated: 0 });
        assert.deepEqual(own, { calls: 1, input: 3, output: 4, estimated: 0 });
        assert.equal(vision.estimated, vision.input + vision.output);
        assert.ok(vision.input < 2000 && vision.output > 0);
      });

      it('asks OpenAI for the counts of a stream, and hides their event', async () => {
        const { usage } = await run(async (task) => {
          const fetch = task.fetchWith({
            fetch: (_, init) => globalThis.fetch(`${model.url}/${CHAT}`, init),
          });
          const body = JSON.stringify({ model: 'm', stream: true });
          const response = await fetch(`https://api.openai.com/v1/${CHAT}`, { method: 'POST', body });
          seen.push(await response.text());
        }, mode);
        assert.deepEqual([usage!.tokens, usage!.estimated], [120, 0]);
        assert.match(seen[0], /final .*\}\n\ndata: \[DONE\]\n\n$/s);
        assert.doesNotMatch(seen[0], /prompt_tokens/);
      });

      it('stops at the budget, and goes on after a retry with a larger one', async () => {
        await work(async (task) => {
          for (let turn = 0; turn < 3; turn++) {
            const response = await post(task, { turn });
            const { error } = await response.json();
            if (!error) continue;
            seen.push(`${response.status} ${error.code} ${response.headers.get('x-should-retry')}`);
            throw new Error(error.message);
          }
        }, mode);
        const task = await submit({ budget: { tokens: 200 }, ...retry(3) });
        await assert.rejects(task.result());
        assert.deepEqual([task.error?.cause, model.paid, seen], ['budget', 2, ['402 BUDGET_SPENT false']]);
        await task.retry();
        await assert.rejects(task.result());
        await task.retry({ budget: { tokens: 1000 } });
        await task.result();
        assert.equal(model.paid, durable ? 3 : 5);
      });

      it('stops at the budget with usage of the handler', async () => {
        await work(async (task) => {
          for (let turn = 0; turn < 9; turn++) {
            await task.checkBudget();
            task.addUsage({ model: 'own', input: 10 });
          }
        }, mode);
        const task = await submit({ budget: { tokens: 30 } });
        await assert.rejects(task.result());
        assert.deepEqual([task.error?.cause, task.usage?.tokens], ['budget', 30]);
      });

      it('pauses all workers after one 429, and their timeouts too', async () => {
        model.faults = [busy(2500)];
        const handler: TaskHandler = async (task) => assert.match(await call(limited(task)), /final answer/);
        for (let n = 0; n < 2; n++) await work(handler, { ...mode, timeout: 2000 });
        await Promise.all([submit(), submit()].map(async (task) => (await task).result()));
        const [refused, ...later] = model.arrivals;
        assert.deepEqual(
          later.map((at) => at - refused >= 2450),
          [true, true],
        );
      });
    });

  describe('with a quota', () => {
    it('repeats a 429 a few times, for any request, but not for want of credit', () =>
      run(async (task) => {
        model.faults = Array(9).fill(busy(1));
        assert.equal((await limited(task).fetch(new Request(`${model.url}/search`))).status, 429);
        assert.equal(model.arrivals.length, 6);
        model.faults = [{ status: 429, body: '{"error":{"code":"insufficient_quota"}}' }];
        assert.match(await call(limited(task)), /insufficient_quota/);
      }));

    it('runs although it is larger than the quota, through the fetch of the option', async () => {
      const own: typeof fetch = (input, init) => fetch(input, init).finally(() => seen.push('sent'));
      const quota = { name: capability, tokens: 100 };
      await run((task) => call({ fetch: task.fetchWith({ quota, fetch: own }) }, { max_tokens: 5000 }));
      assert.deepEqual([model.paid, seen], [1, ['sent']]);
    });

    it('keeps its place when a client repeats it after a timeout', async () => {
      const release = await occupy();
      await run(async (task) => {
        const first = call(limited(task), {}, CHAT, AbortSignal.timeout(900));
        await assert.rejects(call(limited(task), { other: 1 }, CHAT, AbortSignal.timeout(450)));
        const later = task.withQuota({ name: capability, concurrency: 1 }, () => model.paid);
        await assert.rejects(first, { name: 'TimeoutError' });
        const again = call(limited(task));
        await assert.rejects(call(limited(task), { other: 1 }, CHAT, AbortSignal.timeout(200)));
        release();
        assert.equal((await Promise.all([later, again]))[0], 1);
      });
    });

    it('leaves a draining worker while it waits, and goes on at another', async () => {
      const release = await occupy();
      const handler: TaskHandler = async (task) => {
        for (const caller of [task, limited(task)]) task.write(seen[seen.push(await call(caller)) - 1]);
      };
      const first = await work(handler);
      const task = await submit();
      await until('the first answer', () => seen.length === 1);
      await first.drain();
      release();
      await work(handler);
      assert.equal(await new Reader(task).end, seen[0] + seen[2]);
      assert.deepEqual([pattern(), task.attempts], ['001', 1]);
    });

    it('works for a plain job', async () => {
      model.faults = [busy(1)];
      await work(async (task) => void seen.push(`${task.address} ${await call(limited(task))}`));
      await asker.sendTo({ capability }, '', { assured: true });
      await until('the answer', () => seen.length === 1);
      assert.match(seen[0], /^null .*final answer/);
    });
  });
});
