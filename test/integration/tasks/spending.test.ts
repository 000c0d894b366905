/** What the model calls of a task count towards its usage, its budget and its quotas. */
import assert from 'node:assert/strict';
import { createServer, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import Anthropic from '@anthropic-ai/sdk';
import OpenAI from 'openai';
import type { Agent, RunningTask, TaskHandler, TaskOptions, WorkOptions } from '../../../lib/client/index.js';
import { AWS_EVENTS, awsMessage } from '../../support/aws-events.js';
import bedrock from '../../support/bedrock-streams.json' with { type: 'json' };
import routes from '../../support/model-routes.json' with { type: 'json' };
import streamErrors from '../../support/stream-errors.json' with { type: 'json' };
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';

const JSON_TYPE = { 'content-type': 'application/json' };
const CLAUDE = { type: 'message', role: 'assistant', content: [] };
const FRAMES: Record<string, (event: string) => string> = {
  'text/event-stream': (event) => `data: ${event}\n\n`,
  'application/x-ndjson': (event) => `${event}\n`,
};

describe('The spending of a task', () => {
  let node: Awaited<ReturnType<typeof startBroker>>;
  let asker: Agent;
  let name: string;
  let serial = 0;
  let paid: number;
  let warnings: string[];
  let answer: (res: ServerResponse) => unknown;
  const model = createServer((req, res) => {
    paid++;
    req.resume().on('end', () => answer(res));
  });
  const modelUrl = () => `http://127.0.0.1:${(model.address() as AddressInfo).port}`;
  const uses = (usage: object) => (res: ServerResponse) =>
    res.writeHead(200, JSON_TYPE).end(JSON.stringify({ ...CLAUDE, usage }));
  const post = (fetch: RunningTask['fetch'], request: object = { model: 'm' }, path = '/messages') =>
    fetch(modelUrl() + path, { method: 'POST', body: JSON.stringify(request) });
  const submit = (options: TaskOptions = {}) => asker.task({ capability: name }, '', options);
  const metrics = async () => (await fetch(`${node.url.replace('ws', 'http')}/metrics`)).text();
  const counter = async (metric: string) =>
    Number(new RegExp(`^${metric}{.*} (\\d+)`, 'm').exec(await metrics())![1]);

  async function work(handler: TaskHandler, options: WorkOptions = {}): Promise<void> {
    const worker = await join(node.url);
    worker.on('warning', ({ code }) => warnings.push(code)).on('error', () => {});
    await worker.work(name, handler, { durable: true, ...options });
  }

  async function run(handler: TaskHandler) {
    await work(handler);
    const task = await submit();
    await task.result();
    return task;
  }

  before(async () => {
    model.listen(0, '127.0.0.1');
    node = await startBroker({ shards: 1, dataDir: tempDir('spending') });
  });
  after(() => {
    model.close().closeAllConnections();
    return node.stop();
  });
  beforeEach(async () => {
    [name, paid, warnings, asker] = [`skill-${++serial}`, 0, [], await join(node.url)];
  });
  afterEach(closeAgents);

  const stream = (res: ServerResponse) => res.writeHead(200, { 'content-type': 'text/event-stream' });
  const framed = (...events: object[]) =>
    events.map((event) => `data: ${JSON.stringify(event)}\n\n`).join('');

  for (const { title, status, wait, events } of streamErrors)
    it(`takes ${title} at the start of a stream as a ${status}, which is free`, async () => {
      answer = (res) => stream(res).end(framed(...events));
      const task = await run(async (task) => {
        const response = await post(task.fetchWith({ quota: { name } }));
        assert.deepEqual(
          [response.status, response.headers.get('retry-after-ms')],
          [status, wait ? `${wait}` : null],
        );
        assert.ok((await response.json()).error.message);
      });
      assert.deepEqual([paid, task.usage?.tokens ?? 0], [status === 429 ? 6 : 1, 0]);
    });

  it('pauses the quota for a rate limit in the middle of a stream, and counts the text before it', async () => {
    const error = { code: 429, message: 'Please try again in 0.5s.' };
    const arrivals: number[] = [];
    answer = (res) => {
      arrivals.push(performance.now());
      stream(res).end(framed({ choices: [{ delta: { content: 'Some words' } }] }, { error }));
    };
    const task = await run(async (task) => {
      for (const _ of [1, 2])
        await assert.rejects((await post(task.fetchWith({ quota: { name } }))).text(), /broke off/);
    });
    assert.ok(arrivals[1] - arrivals[0] >= 490);
    assert.equal(task.usage!.output, 6);
  });

  it("sends heartbeats that OpenAI's client accepts while it holds back a tool call", async () => {
    const chunk = (delta: object, finish_reason: string | null = null) =>
      framed({ id: 'c', object: 'chat.completion.chunk', choices: [{ index: 0, delta, finish_reason }] });
    const part = (text: string) => chunk({ tool_calls: [{ index: 0, function: { arguments: text } }] });
    const opening = { index: 0, id: 'a', type: 'function', function: { name: 'write', arguments: '' } };
    const deltas: object[] = [];
    answer = async (res) => {
      stream(res).write(chunk({ role: 'assistant', tool_calls: [opening] }) + part('{"a":'));
      for (; deltas.length < 3 && !res.destroyed; await sleep(50)) res.write(part(' '));
      res.end(part('1}') + chunk({}, 'tool_calls'));
    };
    await run(async (task) => {
      const openai = new OpenAI({ apiKey: 'unused', baseURL: modelUrl(), fetch: task.fetch });
      const events = openai.chat.completions.stream({ model: 'm', messages: [] });
      const { tool_calls } = await events
        .on('chunk', ({ choices }) => deltas.push(choices[0].delta))
        .finalMessage();
      assert.deepEqual(deltas.slice(1, 3), [{}, {}]);
      assert.match(JSON.stringify(tool_calls), /"write","arguments":"{\\"a\\": +1}"/);
    });
  });

  for (const { title, path, request, type, answer: events, usage, details } of routes)
    it(`${typeof usage === 'string' ? 'neither stores nor counts' : 'stores and counts'} ${title}`, async () => {
      const body = events.map((event) => (FRAMES[type] ?? String)(JSON.stringify(event))).join('');
      answer = (res) => res.writeHead(200, { 'content-type': type }).end(body);
      let runs = 0;
      const task = await run(async (task) => {
        assert.equal(await (await post(task.fetch, request, path)).text(), body);
        if (++runs === 1) await task.later(0);
      });
      const counted = Object.entries(task.usage?.models ?? {}).flatMap(([model, one]) => [
        model,
        one.input,
        one.output,
      ]);
      const expected = typeof usage === 'string' ? [2, []] : [1, usage];
      assert.deepEqual([paid, counted, warnings], [...expected, []]);
      const { cached, reasoning } = task.usage ?? {};
      assert.deepEqual({ cached, reasoning }, { cached: undefined, reasoning: undefined, ...details });
    });

  it("stores and counts Bedrock's stream, but not one that has failed", async () => {
    const [whole, failed] = [bedrock[0], bedrock.find(({ status }) => status === 500)!].map(({ events }) =>
      Buffer.concat(events.map(awsMessage)),
    );
    answer = (res) => res.writeHead(200, AWS_EVENTS).end(paid === 1 ? failed : whole);
    let runs = 0;
    await work(async (task) => {
      const response = await post(task.fetch, { messages: [] }, '/model/nova/converse-stream');
      runs++;
      assert.deepEqual(Buffer.from(await response.arrayBuffer()), whole);
      if (runs === 2) await task.later(0);
    });
    const task = await submit({ retry: { maxAttempts: 2, base: 1 } });
    await task.result();
    const { tokens, estimated } = task.usage!;
    assert.deepEqual([runs, paid, tokens - estimated], [3, 2, 600]);
  });

  describe('on a request that calls no model', () => {
    const order = (fetch: RunningTask['fetch'], what: string) => post(fetch, { what }, '/orders');
    beforeEach(() => {
      answer = (res) => res.writeHead(201, { location: `/orders/${paid}`, 'set-cookie': 'a=b' }).end();
    });

    /** Runs the handler twice, and resolves with the result or the error of the second run. */
    async function replayed(
      handler: (task: RunningTask, round: number) => Promise<unknown>,
    ): Promise<unknown> {
      let round = 0;
      await work(async (task) => {
        const result = await handler(task, ++round);
        return round === 1 ? task.later(0) : result;
      });
      return (await submit()).result().then(
        ({ data }) => data,
        ({ message }) => message,
      );
    }

    it('gives a replay the status and the headers, but no cookie', async () => {
      const seen = await replayed(async (task) => {
        const { status, headers } = await order(task.fetch, 'tea');
        return [status, headers.get('location'), headers.get('set-cookie')];
      });
      assert.deepEqual([seen, paid], [[201, '/orders/1', null], 1]);
    });

    it('stores no login, and goes on with a fresh token behind a stored 401', async () => {
      const orders: unknown[] = [];
      let logins = 0;
      answer = (res) => {
        if (res.req.url === '/login') return res.end(JSON.stringify({ token: `secret-${++logins}` }));
        const { authorization } = res.req.headers;
        orders.push(authorization);
        res.writeHead(authorization === 'secret-1' ? 401 : 201).end();
      };
      const seen = await replayed(async (task, round) => {
        const logIn = async () => (await (await post(task.fetch, { password: 'a' }, '/login')).json()).token;
        const buy = async (body: string, authorization: string) =>
          (await task.fetch(`${modelUrl()}/orders`, { method: 'POST', body, headers: { authorization } }))
            .status;
        const statuses = [await buy('tea', await logIn()), await buy('tea', await logIn())];
        return round === 1 ? statuses : [...statuses, await buy('milk', await logIn())];
      });
      assert.deepEqual(seen, [401, 201, 201]);
      assert.deepEqual(orders, ['secret-1', 'secret-2', 'secret-5']);
    });

    it('neither stores nor repeats another request that yields a credential', async () => {
      answer = (res) => res.end(JSON.stringify({ id: 1, api_key: 'secret-1' }));
      await work((task) =>
        order(task.fetch, 'key')
          .catch(() => order(task.fetch, 'key'))
          .then(() => 'done'),
      );
      const task = await submit({ retry: { maxAttempts: 3, base: 1 } });
      await assert.rejects(task.result(), /has a credential \(api_key\)/);
      const kinds = (await Array.fromAsync(task)).map(({ kind }) => kind);
      assert.deepEqual([paid, kinds.includes('checkpoint')], [1, false]);
    });

    it('finds the upload of a form again, whatever its boundary and the key in its query', async () => {
      await replayed(async (task, round) => {
        const body = new FormData();
        body.set('file', new Blob([Uint8Array.of(0, 255)]));
        await task.fetch(new Request(`${modelUrl()}/files?api_key=${round}`, { method: 'PUT', body }));
      });
      assert.equal(paid, 1);
    });

    it('stops the task instead of sending or skipping a changed request, even with a name', async () => {
      const error = await replayed((task, round) => order(task.fetchWith({ name: 'shop' }), `tea ${round}`));
      assert.match(`${error}`, /the tool POST 127.0.0.1:\d+ with a new input/);
      assert.equal(paid, 1);
    });

    it('sends a refused request again in the next attempt', async () => {
      answer = (res) => res.writeHead(paid === 1 ? 503 : 200, { 'retry-after': '3' }).end(`answer ${paid}`);
      const seen: unknown[] = [];
      await replayed(async (task) => {
        const response = await order(task.fetch, 'tea');
        seen.push([response.status, response.headers.get('retry-after'), await response.text()]);
      });
      assert.deepEqual(seen, [
        [503, '3', 'answer 1'],
        [200, '3', 'answer 2'],
      ]);
    });

    it('stops the task if a parameter that may be no secret has changed', async () => {
      const error = await replayed(
        async (task, round) => (await post(task.fetch, {}, `/issues?assignee=${round}&key=${round}`)).ok,
      );
      assert.match(`${error}`, /with a new input/);
    });

    it('gives every run all of a refusal, with its headers', async () => {
      const problems = Array.from({ length: 200 }, (_, n) => `The row ${n} has no price.`);
      answer = (res) => res.writeHead(422, { 'x-request-id': 'r1' }).end(JSON.stringify(problems));
      const seen: unknown[] = [];
      await replayed(async (task) => {
        const response = await order(task.fetch, 'tea');
        seen.push([response.headers.get('x-request-id'), await response.json().catch(String)]);
        await task.tool('report', '', () => {});
      });
      assert.deepEqual([seen, paid], [Array(2).fill(['r1', problems]), 1]);
    });

    it('lets no client repeat in a replay what its caller has aborted', async () => {
      const seen = await replayed(async (task, round) => {
        const caller = new AbortController();
        answer = () => setTimeout(() => caller.abort(), 1500);
        // That is longer than the client's pause and the replay's usual patience together.
        if (round === 2) setTimeout(() => caller.abort(), 3000);
        const openai = new OpenAI({ apiKey: 'none', baseURL: modelUrl(), fetch: task.fetch });
        await openai.vectorStores.create({}, { signal: caller.signal }).catch(() => {});
        return task.tool('report', '', () => round);
      });
      assert.deepEqual([seen, paid], [1, 1]);
    });

    it('sends a request that an earlier run has not stored, also before a finished tool', async () => {
      const seen = await replayed(async (task, round) => {
        await order(round === 1 ? fetch : task.fetch, 'tea');
        return task.tool('count', '', () => round);
      });
      assert.deepEqual([seen, paid], [1, 2]);
    });

    it('leaves a request inside a step to that step, whose next try sends it again', async () => {
      await run((task) =>
        task.step(
          'poll',
          async () => assert.equal((await order(task.fetch, 'tea')).headers.get('location'), '/orders/2'),
          { retry: { base: 1 } },
        ),
      );
      assert.equal(paid, 2);
    });

    for (const durable of [true, false])
      it(`ends at the budget, ${durable ? 'with' : 'without'} durable`, async () => {
        const handler = async (task: RunningTask) => {
          for (let n = 0; n < 20 && (await order(task.fetch, 'tea '.repeat(1000))).ok;) n++;
          await task.checkBudget();
        };
        await work(handler, { durable });
        const task = await submit({ budget: { tokens: 2500 } });
        await assert.rejects(task.result());
        assert.deepEqual([task.error?.cause, paid], ['budget', 3]);
      });
  });

  for (const depth of [0, 2])
    it(`stops 40 parallel calls at the budget, ${depth} levels below it`, async () => {
      answer = uses({ input_tokens: 1000, output_tokens: 50 });
      await work(async (task) => {
        const level = task.text().length;
        // The subtask's own budget is the larger one.
        if (level < depth)
          return void (await (
            await task.subtask({ capability: name }, 'x'.repeat(level + 1), { budget: { tokens: 1e6 } })
          ).result());
        const page = (n: number) => ({ model: 'm', max_tokens: 50, input: `${n} ${'word '.repeat(800)}` });
        await Promise.all(
          Array.from({ length: 40 }, async (_, n) => (await post(task.fetch, page(n))).text()),
        );
      });
      const before = [
        await counter('flowbus_budget_refusals_total'),
        await counter('flowbus_budget_failures_total'),
      ];
      const task = await submit({ budget: { tokens: 3000 } });
      await assert.rejects(task.result());
      assert.deepEqual([task.error?.cause, paid], ['budget', 3]);
      assert.ok((await counter('flowbus_budget_refusals_total')) > before[0]);
      assert.equal(await counter('flowbus_budget_failures_total'), before[1] + depth + 1);
    });

  it('stops parallel calls with short prompts and no limit of output tokens at the budget', async () => {
    answer = uses({ input_tokens: 10, output_tokens: 1000 });
    await work((task) =>
      Promise.all(
        Array.from({ length: 20 }, async (_, n) => (await post(task.fetch, { model: 'm', n })).text()),
      ),
    );
    await assert.rejects((await submit({ budget: { tokens: 3000 } })).result());
    assert.equal(paid, 3);
  });

  it('lets all parallel calls run whose estimates, but not their usage, exceed the budget', async () => {
    answer = uses({ input_tokens: 10, output_tokens: 10 });
    await work(async (task) => {
      const call = async (_: unknown, n: number) =>
        (await post(task.fetch, { model: 'm', max_tokens: 900, n })).text();
      await Promise.all(Array.from({ length: 10 }, call));
    });
    const task = await submit({ budget: { tokens: 1000 } });
    await task.result();
    assert.equal(task.usage?.tokens, 200);
  });

  for (const [title, headers, body] of [
    ['the request is too large', {}, '{"error":{"message":"Request too large for m"}}'],
    ['the provider advises against a retry', { 'x-should-retry': 'false' }, '{}'],
  ] as const)
    it(`neither repeats a 429 nor pauses the quota if ${title}`, async () => {
      answer = (res) => res.writeHead(429, { ...headers, 'retry-after': '200' }).end(body);
      await run(async (task) => {
        assert.equal((await post(task.fetchWith({ quota: { name } }))).status, 429);
        await task.withQuota({ name }, () => {});
      });
      assert.equal(paid, 1);
    });

  it('counts cache reads as usage, but not towards a quota', async () => {
    answer = uses({ input_tokens: 200, cache_read_input_tokens: 40_000, output_tokens: 100 });
    const task = await run(async (task) => {
      const fetch = task.fetchWith({ quota: { name, tokens: 10_000 } });
      for (let n = 0; n < 3; n++) await (await post(fetch, { model: 'm', n })).text();
    });
    assert.equal(task.usage?.tokens, 3 * 40_300);
  });

  for (const block of [{ type: 'tool_use', id: 'a', name: 'search' }, { type: 'text' }])
    it(`gives Anthropic's client the error that ends a stream in a block of ${block.type}`, async () => {
      const stream = [
        { type: 'message_start', message: CLAUDE },
        { type: 'content_block_start', index: 0, content_block: block },
        { type: 'error', error: { type: 'overloaded_error' } },
      ].map((event) => `event: ${event.type}\r\ndata: ${JSON.stringify(event)}\r\n\r\n`);
      answer = (res) => res.writeHead(200, { 'content-type': 'text/event-stream' }).end(stream.join(''));
      const seen: string[] = [];
      await run(async (task) => {
        const client = new Anthropic({ apiKey: 'none', baseURL: modelUrl(), fetch: task.fetch });
        const events = await client.messages.create({
          model: 'm',
          max_tokens: 5,
          messages: [],
          stream: true,
        });
        await until('the end of the call', async () => (await asker.tasks()).tasks[0].usage?.calls === 1);
        await assert.rejects(async () => {
          for await (const { type } of events) seen.push(type);
        }, /overloaded_error/);
      });
      assert.deepEqual(seen, ['message_start', ...(block.type === 'text' ? ['content_block_start'] : [])]);
    });

  for (const durable of [true, false])
    it(`frees its slot while it waits for a quota, ${durable ? 'with' : 'without'} durable`, async () => {
      let [open, most] = [0, 0];
      let release!: () => void;
      const held = new Promise<void>((resolve) => (release = resolve));
      await work(
        async (task) => {
          most = Math.max(most, ++open);
          const call = () => (task.tenant === 'large' ? held : undefined);
          await task.withQuota({ name: `${name}-${task.tenant}`, concurrency: 1 }, call);
          open--;
        },
        { durable, concurrency: 8 },
      );
      const large = () => Promise.all(Array.from({ length: 25 }, () => submit({ tenant: 'large' })));
      const tasks = await large();
      await (await submit({ tenant: 'small' })).result();

      tasks.push(...(await large()));
      const quota = `{quota="${name}-large"`;
      await until('a full queue', async () =>
        (await metrics()).includes(`flowbus_quota_waiting${quota}} 39\n`),
      );
      for (const metric of ['used', 'limit'])
        assert.ok((await metrics()).includes(`flowbus_quota_${metric}${quota},limit="concurrency"} 1\n`));
      release();
      await Promise.all(tasks.map((task) => task.result()));
      assert.ok(most <= 8 + 32 + 1, `${most} handlers were open`);
    });

  it('uses its ticket although a long task has taken its slot', async () => {
    let release!: () => void;
    const held = new Promise<void>((resolve) => (release = resolve));
    await work((task) => (task.tenant ? held : task.withQuota({ name, concurrency: 1 }, () => 'done')), {
      concurrency: 1,
    });
    const waiter = await asker.withQuota({ name, concurrency: 1 }, async () => {
      const [first, long] = [await submit(), await submit({ tenant: 'long' })];
      await until('the long task', async () => (await long.refresh()).state === 'working');
      return first;
    });
    await waiter.result();
    release();
  });
});
