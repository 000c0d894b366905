/** Checks the types as a user's compiler would, with every check on. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { tempDir } from '../../../support/temp-dir.js';

const ROOT = fileURLToPath(new URL('../../../../../', import.meta.url));

const PROGRAM = `
import { connect, type ConnectOptions, type Payload } from '${ROOT}dist/lib/client/index.js';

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
  await agent.agents({ id: text, type: text, capability: text, online: undefined, limit: n });
}
`;

describe('the types of the SDK', () => {
  let dir: string;

  before(() => {
    dir = tempDir('types');
  });

  it('accept undefined for every option, and refuse functions and promises as payloads', async () => {
    const file = join(dir, 'program.mts');
    writeFileSync(file, PROGRAM);
    const flags = '--ignoreConfig --noEmit --strict --exactOptionalPropertyTypes --noUncheckedIndexedAccess';
    const target = '--target es2023 --module nodenext --moduleResolution nodenext --types';
    const args = [...flags.split(' '), ...target.split(' '), '', file];
    const tsc = spawn(process.execPath, [join(ROOT, 'node_modules/typescript/bin/tsc'), ...args]);
    let out = '';
    tsc.stdout.setEncoding('utf8').on('data', (text: string) => {
      out += text;
    });
    const [code] = await once(tsc, 'close');
    assert.equal(code, 0, out);
  });
});
