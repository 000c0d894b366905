/** The same calls through each interface of flowbus: both SDKs, HTTP and the command line. */
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { connect } from '../../lib/client/index.js';
import { NAME } from './queue.js';

/** Each call resolves with a number that shows whether its answer was right. */
export interface Calls {
  /** Runs a task in this conversation, and gives its result. */
  turn(conversation: string): Promise<number>;
  /** Writes the value, and reads it back. */
  setAndGet(key: string, value: number): Promise<number>;
  /** Counts the entries of the state. */
  entries(): Promise<number>;
  /** Gives the result of the fork. */
  fork(task: string, before: number): Promise<number>;
  /** Counts the rows of one tenant, or of all. */
  usage(tenant: string | null): Promise<number>;
  close(): Promise<unknown>;
}

const TO = { capability: NAME };
const pathOf = (file: string): string => fileURLToPath(new URL(`../../../${file}`, import.meta.url));

async function typescript(url: string): Promise<Calls> {
  // Otherwise a call would wait for the broker of an interrupted bench.
  const agent = await connect(url, { reconnect: false });
  const state = agent.state(TO, NAME);
  return {
    turn: async (conversation) => (await (await agent.task(TO, '', { conversation })).result()).json(),
    setAndGet: (key, value) => state.set(key, value).then(async () => (await state.get<number>(key))!),
    entries: async () => (await state.entries()).size,
    async fork(id, before) {
      const [task] = (await agent.tasks({ id })).tasks;
      return (await (await task.fork({ before })).result()).json();
    },
    usage: async (tenant) => (await agent.usage({ all: true, tenant: tenant ?? undefined })).length,
    close: () => agent.close(),
  };
}

async function python(url: string, program: string): Promise<Calls> {
  const env = { ...process.env, PYTHONPATH: pathOf('lib/python'), PYTHONDONTWRITEBYTECODE: '1' };
  const child = spawn(program, [pathOf('bench/python/calls.py'), url, NAME], {
    env,
    stdio: ['pipe', 'pipe', 'inherit'],
  });
  await once(child, 'spawn');
  const closed = once(child, 'close');
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const answer = async (): Promise<number> => {
    const { done, value } = await lines.next();
    if (done) throw new Error(`${program} has ended. It needs websockets. Name another with --python.`);
    return Number(value);
  };
  const call =
    (name: string) =>
    (...args: unknown[]): Promise<number> => {
      child.stdin.write(`${JSON.stringify([name, ...args])}\n`);
      return answer();
    };
  await answer();
  return {
    turn: call('turn'),
    setAndGet: call('set_and_get'),
    entries: call('entries'),
    fork: call('fork'),
    usage: call('usage'),
    close: () => child.stdin.end() && closed,
  };
}

async function http(url: string): Promise<Calls> {
  async function ask(method: string, path: string, query: object, body?: string) {
    const search = new URLSearchParams({ ...query });
    const response = await fetch(`${url.replace(/^ws/, 'http')}/v1/${path}?${search}`, { method, body });
    if (!response.ok) throw new Error(await response.text());
    return JSON.parse(await response.text());
  }
  const [state, wait] = [`states/${NAME}`, 60_000];
  return {
    turn: async (conversation) => (await ask('POST', 'tasks', { ...TO, conversation, wait }, '')).result.data,
    async setAndGet(key, value) {
      await ask('POST', state, { ...TO, key }, String(value));
      return Number((await ask('GET', state, { ...TO, key })).data);
    },
    async entries() {
      let page = await ask('GET', state, TO);
      let count = page.entries.length;
      for (; page.hasMore; count += page.entries.length)
        page = await ask('GET', state, { ...TO, cursor: page.cursor });
      return count;
    },
    async fork(id, before) {
      const { task } = await ask('POST', `tasks/${id}/fork`, { before });
      return (await ask('GET', `tasks/${task.id}`, { wait })).result.data;
    },
    usage: async (tenant) => (await ask('GET', 'usage', tenant === null ? {} : { tenant })).usage.length,
    close: async () => {},
  };
}

async function commandLine(url: string): Promise<Calls> {
  async function run(...args: string[]): Promise<string[]> {
    const command = [pathOf('ops/flowbus.js'), ...args, '--url', url];
    const { stdout } = await promisify(execFile)(process.execPath, command, { maxBuffer: Infinity });
    return stdout.trimEnd().split('\n');
  }
  const place = ['--capability', NAME];
  return {
    turn: async (conversation) => Number(await run('task', 'run', NAME, '0', '--conversation', conversation)),
    async setAndGet(key, value) {
      await run('state', 'set', NAME, key, String(value), ...place);
      return Number(await run('state', 'get', NAME, key, ...place));
    },
    entries: async () => (await run('state', 'show', NAME, ...place)).length,
    async fork(id, before) {
      const [address] = await run('task', 'fork', id, '--before', String(before), '--yes');
      return Number(await run('task', 'follow', address));
    },
    // The first line has the titles.
    usage: async (tenant) =>
      (await run('usage', ...(tenant === null ? [] : ['--tenant', tenant]))).length - 1,
    close: async () => {},
  };
}

export const INTERFACES = { typescript, python, http, cli: commandLine } satisfies Record<
  string,
  (url: string, python: string) => Promise<Calls>
>;
