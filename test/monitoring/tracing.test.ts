import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { setImmediate as turn } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import * as api from '@opentelemetry/api';
import {
  InMemorySpanExporter,
  NodeTracerProvider,
  type ReadableSpan,
  SimpleSpanProcessor,
} from '@opentelemetry/sdk-trace-node';
import {
  type Agent,
  type ConnectOptions,
  capability,
  connect,
  type Message,
} from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, nameOn, startBroker } from '../integration/broker/node.js';
import { ModelServer } from '../support/model-server.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const ROOT = fileURLToPath(new URL('../../../', import.meta.url));
const TRACE = '4bf92f3577b34da6a3ce929d0e0e4736';

const idOf = (span: ReadableSpan): string => span.spanContext().spanId;
const parentOf = (span: ReadableSpan): string | undefined => span.parentSpanContext?.spanId;
const linksOf = (span: ReadableSpan): string[] => span.links.map(({ context }) => context.spanId);
const failureOf = ({ status, attributes, events }: ReadableSpan) =>
  status.code === api.SpanStatusCode.ERROR
    ? [attributes['error.type'], ...events.map(({ name }) => name)]
    : [];

describe('OpenTelemetry spans', () => {
  let exporter: InMemorySpanExporter;
  let node: RunningNode;
  let alice: Agent;
  let bob: Agent;
  let agents = 0;

  before(async () => {
    node = await startBroker({ shards: 4, dataDir: tempDir('tracing'), retryBase: 10, breakerFailures: 0 });
  });
  beforeEach(async () => {
    exporter = new InMemorySpanExporter();
    new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
    alice = await traced(0);
    bob = await traced(3, { capabilities: [`ocr${agents}`] });
  });
  afterEach(async () => {
    await closeAgents();
    for (const part of [api.trace, api.context, api.propagation]) part.disable();
  });
  after(() => node.stop());

  async function traced(slot: number, options: ConnectOptions = {}): Promise<Agent> {
    const agentId = nameOn(slot, `agent${++agents}`, 4);
    return (await join(node.url, { agentId, openTelemetry: api, ...options })).on('error', () => {});
  }

  /** Waits for exactly `count` finished spans whose names begin with `start`. */
  async function spans(start: string, count = 1): Promise<ReadableSpan[]> {
    const found = () => exporter.getFinishedSpans().filter(({ name }) => name.startsWith(start));
    await until(`${count} spans "${start}"`, () => found().length >= count);
    assert.equal(found().length, count);
    return found();
  }

  it('show neither the key in an error, nor the error of an agent that encrypts', async () => {
    const careful = await traced(1, { encryptionKey: new Uint8Array(32) });
    for (const [agent, shown] of [
      [bob, /key=\*\*\* has failed/],
      [careful, /hidden, because the agent encrypts/],
    ] as const) {
      const topic = `leak-${agent.agentId}`;
      await agent.subscribe(topic, () => Promise.reject(new Error('https://llm.test/?key=hush has failed')));
      agent.publish(topic, '');
      const [{ status, events }] = await spans(`process ${topic}`);
      assert.match(status.message!, shown);
      assert.match(String(events[0].attributes!['exception.stacktrace']), shown);
      assert.doesNotMatch(JSON.stringify([status, events]), /hush/);
    }
  });

  it('follow a message through an async handler to the next agent', async () => {
    const tracer = api.trace.getTracer('test');
    await alice.subscribe('done', () => {});
    await bob.subscribe('orders.*', async () => {
      await turn();
      tracer.startSpan('query').end();
      bob.publish('done', '');
    });
    const result = tracer.startActiveSpan('checkout', (span) => {
      span.end();
      return alice.publish('orders.new', 'four', { priority: 'high' });
    });
    assert.equal(result, true);

    const names = ['checkout', 'publish orders.new', 'process orders.*', 'publish done', 'process done'];
    const chain = (await Promise.all(names.map((name) => spans(name)))).flat();
    assert.deepEqual(chain.map(parentOf), [undefined, ...chain.slice(0, -1).map(idOf)]);
    assert.equal(new Set(chain.map((span) => span.spanContext().traceId)).size, 1);
    const [, producer, consumer] = chain;
    assert.equal(parentOf((await spans('query'))[0]), idOf(consumer));
    assert.deepEqual([producer.kind, consumer.kind], [api.SpanKind.PRODUCER, api.SpanKind.CONSUMER]);
    assert.deepEqual(linksOf(consumer), [idOf(producer)]);
    assert.deepEqual(producer.attributes, {
      'messaging.system': 'flowbus',
      'messaging.client.id': alice.agentId,
      'messaging.operation.type': 'send',
      'messaging.operation.name': 'publish',
      'messaging.destination.name': 'orders.new',
    });
    assert.deepEqual(consumer.attributes, {
      'messaging.system': 'flowbus',
      'messaging.client.id': bob.agentId,
      'messaging.operation.type': 'process',
      'messaging.operation.name': 'process',
      'messaging.destination.name': 'orders.new',
      'messaging.destination.template': 'orders.*',
      'messaging.message.body.size': 4,
      'messaging.flowbus.sender': alice.agentId,
      'messaging.flowbus.priority': 'high',
    });
  });

  it('follow a task through its handler to a subtask', async () => {
    await alice.work((task) => task.text());
    await bob.work('plan', async (task) =>
      (await (await task.subtask(alice.agentId, 'part')).result()).text(),
    );
    assert.equal((await (await alice.task({ capability: 'plan' }, '')).result()).text(), 'part');
    const names = ['task _capability.plan', 'process _capability.plan', 'subtask _agent', 'process _agent'];
    const chain = (await Promise.all(names.map((name) => spans(name)))).flat();
    assert.deepEqual(chain.map(parentOf), [undefined, ...chain.slice(0, -1).map(idOf)]);
    assert.deepEqual(chain.flatMap(failureOf), []);
  });

  it('leave generated agentIds out of their names', async () => {
    const worker = await join(node.url, { openTelemetry: api });
    worker.on('message', () => {
      worker.publish(`status.${worker.agentId}.done`, '');
      return 'done';
    });
    await alice.request(worker.agentId, '');
    await spans('publish status.*.done');
    for (const name of ['request _agent.*', 'process _agent.*'])
      assert.equal(
        (await spans(name))[0].attributes['messaging.destination.name'],
        `_agent.${worker.agentId}`,
      );
  });

  it('give each call one producer span, also when it looks up a capability', async () => {
    const capability = `ocr${agents - 1}`;
    bob.on('message', (message) => (message.replyTo === null ? undefined : 'answer'));
    await until('the capability', async () => (await alice.agents({ capability })).length === 1);
    alice.sendTo({ capability }, '');
    alice.send(bob.agentId, '');
    await alice.request({ capability }, '');
    const reply = await alice.request(bob.agentId, '');

    const consumers = await spans(`process _agent.${bob.agentId}`, 4);
    const producers = exporter.getFinishedSpans().filter(({ kind }) => kind === api.SpanKind.PRODUCER);
    assert.deepEqual(
      producers.map(({ name }) => name),
      [
        `sendTo _capability.${capability}`,
        `send _agent.${bob.agentId}`,
        `request _capability.${capability}`,
        `request _agent.${bob.agentId}`,
      ],
    );
    assert.deepEqual(consumers.map(parentOf).sort(), producers.map(idOf).sort());
    assert.equal(reply.text(), 'answer');
    assert.equal(reply.traceparent, `00-${producers[3].spanContext().traceId}-${idOf(producers[3])}-01`);
  });

  it("give an ask a producer span, which becomes the parent of the worker's span", async () => {
    const capability = `review${agents}`;
    await assert.rejects(alice.task({ capability }, 'x'));
    await bob.work(capability, () => 'ok');
    await (await alice.task({ capability }, 'x')).result();
    const [refused, ask] = await spans(`task _capability.${capability}`, 2);
    assert.deepEqual(failureOf(refused), ['NO_MAILBOX', 'exception']);
    assert.equal(ask.kind, api.SpanKind.PRODUCER);
    assert.equal(parentOf((await spans('process'))[0]), idOf(ask));
  });

  it('record the errors of calls and handlers, and pass them on', async () => {
    bob.on('message', () => Promise.reject(new RangeError('too far')));
    await assert.rejects(alice.request(bob.agentId, ''), { code: 'HANDLER_FAILED', message: /too far/ });
    assert.throws(() => alice.publish('a..b', ''), { code: 'BAD_TOPIC' });
    await assert.rejects(alice.publish('void', '', { assured: true }), { code: 'NO_MAILBOX' });
    const failed = await Promise.all(
      ['process', 'request', 'publish a..b', 'publish void'].map((one) => spans(one)),
    );
    assert.deepEqual(
      failed.flat().map(failureOf),
      ['RangeError', 'HANDLER_FAILED', 'BAD_TOPIC', 'NO_MAILBOX'].map((type) => [type, 'exception']),
    );
    assert.equal(failed[0][0].status.message, 'too far');
  });

  it('link each redelivery to the producer and to the previous attempt', async () => {
    const handler = (message: Message) => {
      if (message.redelivered === 0) throw 'not an Error';
      if (message.redelivered === 1) return message.nack('not yet');
      return undefined;
    };
    await bob.subscribe('jobs', handler, { group: 'crew' });
    assert.deepEqual(await alice.publish('jobs', '', { assured: true, messageId: 'job-1' }), { stored: 1 });
    const attempts = await spans('process jobs', 3);
    const producer = idOf((await spans('publish jobs'))[0]);
    assert.deepEqual(attempts.map(parentOf), [producer, producer, producer]);
    assert.deepEqual(attempts.map(linksOf), [
      [producer],
      [producer, idOf(attempts[0])],
      [producer, idOf(attempts[1])],
    ]);
    assert.deepEqual(attempts.map(failureOf), [['_OTHER', 'exception'], ['nack'], []]);
    const names = ['flowbus.redelivered', 'message.id', 'consumer.group.name'];
    assert.deepEqual(
      names.map((name) => attempts[2].attributes[`messaging.${name}`]),
      [2, 'job-1', 'crew'],
    );
  });

  it('keep a job in its trace when it passes to another agent', async () => {
    await bob.subscribe('tasks', () => new Promise(() => void bob.close()), { group: 'crew' });
    await alice.publish('tasks', '', { assured: true });
    await until('the end of the first worker', () => !bob.connected);
    await (await traced(1)).subscribe('tasks', () => {}, { group: 'crew' });
    const [[producer], [second]] = await Promise.all([spans('publish tasks'), spans('process tasks')]);
    assert.deepEqual([parentOf(second), linksOf(second)], [idOf(producer), [idOf(producer)]]);
  });

  it('start a new trace for a last value, and for a missing or invalid traceparent', async () => {
    const plain = await join(node.url);
    let isStored = false;
    await plain.subscribe('state.kept', () => (isStored = true));
    alice.publish('state.kept', 'on', { retain: true });
    await until('the last value', () => isStored);
    await api.trace.getTracer('test').startActiveSpan('unrelated', async () => {
      await (await traced(2)).subscribe('state.*', () => {});
    });
    for (const traceparent of [undefined, 'x'.repeat(55), `00-${'0'.repeat(32)}-${'0'.repeat(16)}-01`])
      plain.publish('state.new', '', { traceparent });
    const consumers = await spans('process', 4);
    assert.deepEqual(consumers.map(parentOf), Array(4).fill(undefined));
    assert.deepEqual(consumers.flatMap(linksOf), (await spans('publish')).map(idOf));
  });

  it("leave the caller's traceparent alone, and pass on the decision not to sample", async () => {
    const got: (string | null)[] = [];
    await alice.subscribe('next', (message) => void got.push(message.traceparent));
    await bob.subscribe('first', (message) => {
      got.push(message.traceparent);
      bob.publish('next', '');
    });
    const traceparent = `00-${TRACE}-00f067aa0ba902b7-00`;
    alice.publish('first', '', { traceparent });
    await until('both messages', () => got.length === 2);
    assert.equal(got[0], traceparent);
    assert.match(got[1]!, new RegExp(`^00-${TRACE}-[0-9a-f]{16}-00$`));
    assert.deepEqual(exporter.getFinishedSpans(), []);
  });

  it('are off without the option, and without a provider', async () => {
    const [plain, other] = [await join(node.url), await join(node.url)];
    other.on('message', (message) => String(message.traceparent));
    const ask = async (agent: Agent) => (await agent.request(other.agentId, '')).text();
    assert.equal(await api.trace.getTracer('test').startActiveSpan('open', () => ask(plain)), 'null');
    assert.deepEqual(exporter.getFinishedSpans(), []);
    api.trace.disable();
    assert.equal(await ask(await traced(1)), 'null');
  });

  it('keep off(), once(), drain() in a handler and the checks of arguments working', async () => {
    const calls: string[] = [];
    const removed = () => void calls.push('removed');
    bob.on('message', removed).off('message', removed);
    bob.once('message', () => void calls.push('once'));
    bob.on('message', async (message) => {
      if (message.text() === 'drain') await bob.drain();
      calls.push(message.text());
    });
    for (const text of ['first', 'drain']) alice.send(bob.agentId, text);
    await until('the drained handler', () => calls.includes('drain'));
    assert.deepEqual(calls, ['once', 'first', 'drain']);

    for (const options of [null, 'high', { typo: 1 }])
      assert.throws(() => alice.publish('a', '', options as never), { code: 'BAD_OPTION' });
    await assert.rejects(alice.subscribe('a', 'handler' as never), { code: 'BAD_OPTION' });
    await assert.rejects(alice.request(null as never, ''), { code: 'BAD_OPTION' });
    for (const openTelemetry of [true, null, {}, api.trace, api.trace.getTracer('mine')] as never[])
      await assert.rejects(connect(node.url, { openTelemetry }), {
        code: 'BAD_OPTION',
        message: /^openTelemetry must be the whole module.*import/,
      });
  });

  it('cover each run of a durable task up to its suspension, and only the steps and model calls that run', async () => {
    const model = await ModelServer.start();
    const account = model.account();
    const draft = capability<string, string>(`draft${agents}`);
    const request = { method: 'POST', body: JSON.stringify({ model: 'gpt-x', messages: [] }) };
    account.faults.push({ status: 400 });
    await bob.work(
      draft,
      async (task) => {
        const call = async () => (await task.fetch(`${account.url}/v1/chat/completions`, request)).text();
        await task.step('refused', call);
        await call();
        const vector = {
          object: 'list',
          model: 'gpt-x-0125',
          data: [{ embedding: [1] }],
          usage: { prompt_tokens: 5 },
        };
        const embed = task.fetchWith({ fetch: async () => Response.json(vector) });
        await (await embed(`${account.url}/v1/embeddings`, request)).text();
        await task.tool('search', 'x', () => api.trace.getTracer('test').startSpan('query').end());
        return task.ask<string>('Publish?');
      },
      { durable: true, suspendAfter: 0 },
    );
    try {
      const task = await alice.task(draft, '');
      const [first] = await spans('process');
      await task.answer('yes');
      await task.result();
      const runs = await spans(`process _capability.${draft.capability}`, 2);
      assert.deepEqual(
        runs.map(({ attributes }) => [
          attributes['flowbus.task.address'],
          attributes['flowbus.task.suspended'],
        ]),
        [
          [task.address, true],
          [task.address, undefined],
        ],
      );
      assert.deepEqual(runs.flatMap(failureOf), []);
      const [[step], [tool], [query], [refused, paid]] = await Promise.all([
        spans('step'),
        spans('execute_tool search'),
        spans('query'),
        spans('chat gpt-x', 2),
      ]);
      assert.deepEqual(
        [step, tool, paid, refused, query].map(parentOf),
        [first, first, first, step, tool].map(idOf),
      );
      assert.equal(step.attributes['flowbus.step.name'], 'refused');
      const [embedding] = await spans('embeddings gpt-x');
      assert.deepEqual(
        [tool, paid, embedding].map(({ attributes }) => attributes['gen_ai.operation.name']),
        ['execute_tool', 'chat', 'embeddings'],
      );
      assert.equal(paid.attributes['gen_ai.provider.name'], 'openai');
      assert.equal(embedding.attributes['gen_ai.response.model'], 'gpt-x-0125');
      assert.deepEqual(failureOf(refused), ['_OTHER', 'exception']);
      const { 'gen_ai.usage.input_tokens': input, 'gen_ai.usage.output_tokens': output } = paid.attributes;
      assert.deepEqual([input, output, failureOf(paid)], [100, 20, []]);
    } finally {
      model.close();
    }
  });

  it('appear as the example of the manual says', async () => {
    const [, program] = /```js\n(.*?)```/s.exec(readFileSync(`${ROOT}docs/guides/tracing.md`, 'utf8'))!;
    const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program], {
      cwd: ROOT,
      env: { ...process.env, FLOWBUS_URL: node.url, FORCE_COLOR: '0' },
    });
    const all = (field: string) =>
      [...stdout.matchAll(new RegExp(`^  ${field}: '(.*)'`, 'gm'))].map(([, value]) => value);
    assert.deepEqual(all('name'), ['publish stock.reserved', 'process _agent.stock', 'request _agent.stock']);
    assert.equal(new Set(all('traceId')).size, 1);
  });
});
