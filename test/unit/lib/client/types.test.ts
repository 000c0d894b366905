/** Checks the types as a user's compiler would, with every check on. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { tempDir } from '../../../support/temp-dir.js';

const ROOT = fileURLToPath(new URL('../../../../../', import.meta.url));

const PROGRAM = `
import { type Agent, type CapabilityTarget, connect, type ConnectOptions, type Payload, type WorkOptions } from '${ROOT}dist/cjs/lib/client/index.js';

interface Task { page: number; parts?: readonly string[] }
class Job { id = 1; run(): void {} }
declare const task: Task;
declare const record: Record<string, unknown>;
declare const any: object;

export const taken: Payload[] = [
  'text', 1, true, null, new Uint8Array(1), new ArrayBuffer(1), new DataView(new ArrayBuffer(1)),
  { page: 3 }, { a: { b: [1, { c: undefined }] } }, [1, task], task, new Job(), new Date(), record, any,
  { then: 'x', else: { if: 1 } }, { then: { page: 1 } }, { call: 1, apply: 2, bind: 3 },
];

export const refused: Payload[] = [
  // @ts-expect-error a function
  () => 1,
  // @ts-expect-error a promise
  Promise.resolve(1),
  // @ts-expect-error a function that returns one
  async () => 1,
  // @ts-expect-error a class
  Job,
  // @ts-expect-error
  undefined,
  // @ts-expect-error
  Symbol('s'),
  // @ts-expect-error
  1n,
];

declare const pair: CryptoKeyPair;
declare const jwk: JsonWebKey;
export const keys: ConnectOptions[] = [
  { signingKey: pair.privateKey, trustedKeys: [pair.publicKey, jwk, 'PEM', new Uint8Array(1)] },
  { signingKey: jwk, trustedKeys: { a: jwk, b: ['PEM', pair.publicKey] } },
  { signingKey: undefined, trustedKeys: new Map([['a', 'PEM']]) },
  // @ts-expect-error both keys
  { signingKey: pair },
];

export async function use(maybe: { n?: number; text?: string; token?: () => Promise<string> }): Promise<void> {
  const { n, text, token } = maybe;
  const options: ConnectOptions = {
    agentId: text, agentType: text, capabilities: undefined, metadata: undefined, token, priority: undefined,
    heartbeatInterval: n, connectTimeout: n, reconnect: { minDelay: n, maxDelay: n, attempts: n }, maxBuffered: n,
    maxInFlight: n,
  };
  const agent = await connect('ws://127.0.0.1:8081', options);
  const send = { priority: undefined, ttl: n, key: text, headers: undefined, traceparent: text };
  const more = { ...send, messageId: text, timeout: n, replyTo: text, correlation: undefined };
  const taken: boolean = agent.publish('a', 'x', { ...more, assured: undefined });
  const { stored } = await agent.publish('a', 'x', { ...more, assured: true });
  agent.send('b', task, send);
  agent.sendTo({ capability: 'c' }, { n }, send);
  const reply = await agent.request('b', [taken, stored], { ...send, timeout: n });
  reply.reply('x', { priority: undefined, ttl: n, headers: undefined });
  await agent.subscribe('a', () => 1, { group: text, replay: undefined, prefetch: n });
  const asked = await agent.task({ capability: 'c' }, task, {
    id: text, key: text, priority: undefined, delay: n, deadline: n ?? new Date(), conversation: text,
    retry: undefined, waitForWorker: undefined, onQuestion: async (question, { id }) => question.text() + id,
  });
  for await (const step of asked) if (step.kind === 'text') await asked.send(step.text.trim());
  const { page } = (await asked.result()).json<Task>();
  const { tasks, cursor } = await agent.tasks({ state: asked.state, to: text, limit: page });
  await agent.tasks({ state: tasks.map(({ state }) => state), cursor });
  const ask: Agent['task'] = (to, payload, more) => agent.task(to, payload, more);
  const serve = <Name extends string>(name: Name, options: WorkOptions) => agent.work(name, (job) => job.step('s', () => new Map()), options);
  const relay = <To extends CapabilityTarget>(to: To, ...[, payload]: Parameters<Agent['task']>) => ask(to, payload);
  await Promise.all([serve('c', {}), relay({ capability: 'c' }, 'b', 1), agent.schedule('n', 'b', 1, {})]);
  await agent.agents({ id: text, type: text, capability: text, online: undefined, limit: n });
}
`;

const DECLARED = `
import { z } from '${ROOT}node_modules/zod/index.js';
import { capability, connect, FlowbusError, type RunningTask, type TaskHandler } from '${ROOT}dist/cjs/lib/client/index.js';

const add = capability('add', { input: z.object({ a: z.number(), b: z.number().default(1) }), result: z.object({ sum: z.number() }) });
const chat = capability<string, 'yes' | 'no'>('chat');
const loose = capability('loose');
class Order { total(): number { return 1; } }
interface Row { id: number; at: Date; tags?: string[]; next: Row | null }
declare const row: Row;
declare function log(task: RunningTask): void;
const agent = await connect('ws://127.0.0.1:1');
const durable = { durable: true, concurrency: 2 } as const;

await agent.work(add, (task) => (log(task), { sum: task.data.a + task.data.b }));
const onChat: TaskHandler<typeof chat> = async (task) => {
  log(task);
  const earlier: { input: string; result: 'yes' | 'no' }[] = await task.turns();
  const stored: Row = await task.step('row', async () => row);
  await task.step('nothing', () => {});
  await task.step('parsed', () => JSON.parse('1'));
  const key: string = await task.tool('key', earlier, (key) => key);
  const { sum } = (await (await task.subtask(add, { a: stored.id })).result()).data;
  if (sum > 1) return task.fail(key);
  return sum > 0 ? 'yes' : 'no';
};
await agent.work(chat, onChat, durable);
await agent.work(chat, async (task) => (await task.sleep('day', 1), 'no' as const), { durable: true, accept: (offer) => offer.offset > 0 });
await agent.work(loose, () => {});
await agent.task(loose, { any: 'thing' });
await agent.schedule('n', add, { a: 1 }, { every: 1000 });
await agent.tasks({ to: add });
export const said: (string | undefined)[] = (await agent.turns(chat, 'c')).flatMap(({ input, result }) => [input, result]);
const task = await agent.task(add, { a: 1 });
export const sent: number = (await task.input()).data.a;
for await (const step of task) {
  if (step.kind === 'checkpoint') step.checkpoint.name.trim();
  if (step.kind === 'failed') step.data.message.trim();
  step.checkpoint?.name.trim();
}
try { await task.result(); } catch (error) { if (error instanceof FlowbusError) error.cause.message.trim(); }

// @ts-expect-error a step without durable
await agent.work(loose, (task) => task.step('x', () => 1));
// @ts-expect-error a durable handler without durable
await agent.work(chat, onChat);
// @ts-expect-error a misspelt capability
await agent.task(ad, { a: 1 });
// @ts-expect-error a wrong input
await agent.task(add, { b: 'wrong' });
// @ts-expect-error a wrong input of a subtask
await agent.work(loose, (task) => task.subtask(chat, 1));
// @ts-expect-error a wrong result at the asker
(await task.result()).data.total;
// @ts-expect-error a wrong result at the worker
await agent.work(add, () => ({ total: 1 }));
// @ts-expect-error a map in a step
await agent.work(loose, (task) => task.step('m', () => new Map([[1, 2]])), durable);
// @ts-expect-error an instance in a step
await agent.work(loose, (task) => task.step('c', async () => new Order()), durable);
// @ts-expect-error neither cron nor every
await agent.schedule('n', add, { a: 1 }, {});
// @ts-expect-error a function as payload
await agent.task(loose, () => 1);
`;

describe('the types of the SDK', () => {
  let dir: string;

  before(() => {
    dir = tempDir('types');
  });

  async function compile(program: string): Promise<void> {
    const file = join(dir, 'program.mts');
    writeFileSync(file, program);
    const flags = '--ignoreConfig --noEmit --strict --exactOptionalPropertyTypes --noUncheckedIndexedAccess';
    const target = '--target es2023 --module nodenext --moduleResolution nodenext --types';
    const args = [...flags.split(' '), ...target.split(' '), '', file];
    const tsc = spawn(process.execPath, [join(ROOT, 'node_modules/@typescript/native/bin/tsc'), ...args]);
    let out = '';
    tsc.stdout.setEncoding('utf8').on('data', (text: string) => {
      out += text;
    });
    const [code] = await once(tsc, 'close');
    assert.equal(code, 0, out);
  }

  it('accept undefined for every option, and refuse functions and promises as payloads', () =>
    compile(PROGRAM));

  it('lead from the worker of a declared capability to its asker, and catch the usual mistakes', () =>
    compile(DECLARED));

  // The compiler writes it for an inferred type. Annotate the member to avoid that.
  it('have no generic Uint8Array, which TypeScript refuses before 5.7', () => {
    const folder = join(ROOT, 'dist/cjs');
    const declarations = readdirSync(folder, { recursive: true, encoding: 'utf8' }).filter((file) =>
      file.endsWith('.d.ts'),
    );
    assert.ok(declarations.length > 0);
    assert.deepEqual(
      declarations.filter((file) => readFileSync(join(folder, file), 'utf8').includes('Uint8Array<')),
      [],
    );
  });
});
