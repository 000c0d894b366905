/** One attempt at a task, against an A2A agent whose replies are scripted. It recognizes no repeated message. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import { mock } from 'node:test';
import type { RunningTask } from '../../../../lib/client/index.js';
import { isAway, reach } from '../../../../ops/doors/attach/a2a-client.js';
import { RemoteTask } from '../../../../ops/doors/attach/a2a-task.js';
import { SessionIds } from '../../../../ops/doors/attach/session-ids.js';
import type { Worker } from '../../../../ops/doors/attach/worker.js';
import { tempDir } from '../../../support/temp-dir.js';

/** A result, the events of a stream, an HTTP status, or what happens in place of them. */
type Reply = object | object[] | number | 'breaks' | 'forgotten' | 'a minute passes';

const IDS = { taskId: 't', contextId: 'c' };
const taskIn = (state: string, said = state): object => ({
  id: 't',
  contextId: 'c',
  status: { state: `TASK_STATE_${state}`, message: { messageId: said, parts: [{ text: said }] } },
});
const [WORKING, ASKING, PAID] = [taskIn('WORKING'), taskIn('INPUT_REQUIRED'), taskIn('COMPLETED', 'Paid.')];
const chunk = (parts: object[], append: boolean) => ({
  ...IDS,
  append,
  artifact: { artifactId: 'a', parts },
});

describe('an attempt at a task of an A2A agent', () => {
  let card: object;
  let replies: Reply[];
  /** The status of a gateway in front of the agent, while that is down. */
  let outage: number | undefined;
  let calls: string[];
  let written: string[];

  function answer(response: ServerResponse, id: unknown): unknown {
    const reply = replies.shift() ?? 500;
    const json = { 'content-type': 'application/json' };
    const wrapped = (result: object): object => (id === undefined ? result : { jsonrpc: '2.0', id, result });
    if (reply === 'a minute passes') {
      const now = performance.now.bind(performance);
      mock.method(performance, 'now', () => now() + 60_000);
      return answer(response, id);
    }
    if (reply === 'breaks') return response.destroy();
    if (typeof reply === 'number') return response.writeHead(reply).end();
    if (reply === 'forgotten')
      return response
        .writeHead(200, json)
        .end(JSON.stringify({ jsonrpc: '2.0', id, error: { code: -32001, message: 'No.' } }));
    if (!Array.isArray(reply)) return response.writeHead(200, json).end(JSON.stringify(wrapped(reply)));
    response.writeHead(200, { 'content-type': 'text/event-stream' });
    // An event may have several lines.
    for (const event of reply)
      response.write(`${JSON.stringify(wrapped(event), null, 1).replace(/^/gm, 'data: ')}\n\n`);
    return response.end();
  }

  const server = createServer(async (request, response) => {
    const body = await text(request);
    if (outage !== undefined) return response.writeHead(outage).end();
    if (body === '') return response.end(JSON.stringify(card));
    const { id, method, params } = JSON.parse(body);
    calls.push(params?.message?.taskId ? 'answer' : method);
    return answer(response, id);
  });

  async function prepare(script: Reply[], protocolVersion = '1.0', binding = 'JSONRPC'): Promise<RemoteTask> {
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const capabilities = { streaming: Array.isArray(script[0]) };
    const about = { name: 'a', description: '', version: '1', skills: [], capabilities };
    const where =
      protocolVersion === '1.0'
        ? { supportedInterfaces: [{ url, protocolVersion, protocolBinding: binding }] }
        : { url, protocolVersion, preferredTransport: binding };
    card = { ...about, ...where, defaultInputModes: [], defaultOutputModes: [] };
    [replies, outage, calls, written] = [script, undefined, [], []];
    const task = {
      conversation: 'chat',
      signal: new AbortController().signal,
      encoding: 'text',
      payload: Buffer.from('Pay.'),
      write: (text: string) => text && written.push(text),
      progress: () => {},
      ask: async () => 'yes',
    } as unknown as RunningTask;
    const worker = { agent: { maxMessage: 100 }, note: () => {} } as unknown as Worker;
    return new RemoteTask(
      await reach(new URL(url), {}),
      task,
      worker,
      new SessionIds('a', '', tempDir('contexts')),
    );
  }

  const run = async (...given: Parameters<typeof prepare>): Promise<string> =>
    String((await (await prepare(...given)).run()).bytes);
  const isInDoubt = (error: Error): boolean => !isAway(error) && /may have done the work/.test(error.message);

  before(() => once(server.listen(0, '127.0.0.1'), 'listening'));
  afterEach(() => mock.reset());
  after(() => server.close().closeAllConnections());

  it('is put off if the agent refuses the message, or is down before it is sent', async () => {
    for (const status of [401, 429, 503]) await assert.rejects(run([status]), isAway);
    const task = await prepare([]);
    outage = 502;
    await assert.rejects(task.run(), isAway);
  });

  it('fails if the agent may have taken a message that got no reply', async () => {
    for (const reply of [502, 504, 'breaks', []] as Reply[]) {
      await assert.rejects(run([reply]), isInDoubt);
      assert.equal(calls.length, 1);
    }
  });

  it('fails if the agent has forgotten its task', async () => {
    await assert.rejects(run([{ task: WORKING }, 'forgotten']), isInDoubt);
    assert.deepEqual(calls, ['SendMessage', 'GetTask', 'CancelTask']);
  });

  it('waits for an agent that has the task, however long it is away', async () => {
    assert.equal(await run([{ task: WORKING }, 'a minute passes', 503, 'breaks', PAID]), 'Paid.');
  });

  it('sends a refused answer again, to the same task', async () => {
    assert.equal(await run([{ task: ASKING }, 429, { task: PAID }]), 'Paid.');
    assert.deepEqual(calls, ['SendMessage', 'answer', 'answer']);
  });

  it('never repeats an answer that may have arrived, which could approve the next question', async () => {
    assert.equal(await run([{ task: ASKING }, 504, ASKING, PAID]), 'Paid.');
    assert.deepEqual(calls, ['SendMessage', 'answer', 'GetTask', 'GetTask']);
    await assert.rejects(run([{ task: ASKING }, 'breaks', 'a minute passes', ASKING]), isInDoubt);
    assert.deepEqual(calls, ['SendMessage', 'answer', 'GetTask', 'CancelTask']);
  });

  it('passes over a part, an event and a state of an unknown kind', async () => {
    const events = [
      { hologramUpdate: IDS },
      { task: taskIn('DREAMING') },
      { artifactUpdate: chunk([{ text: 'One, ' }, { hologram: 1 }], false) },
      { artifactUpdate: chunk([{ text: 'two.' }], true) },
      { task: PAID },
    ];
    assert.equal(await run([events]), 'One, two.');
  });

  it('passes over them in version 0.3 too, and leaves data as it is', async () => {
    const data = { parts: [{ kind: 'screw' }] };
    const parts = [
      { kind: 'hologram', data: 1 },
      { kind: 'data', data },
    ];
    const done = {
      kind: 'task',
      id: 't',
      status: { state: 'completed' },
      artifacts: [{ artifactId: 'a', parts }],
    };
    for (const reply of [done, [{ kind: 'hologram-update' }, done]])
      assert.equal(await run([reply], '0.3.0'), JSON.stringify(data));
  });

  it('joins the chunks of version 0.3 over REST', async () => {
    const chunks = ['ha', 'ha', '!'].map((text, n) => ({ artifactUpdate: chunk([{ text }], n > 0) }));
    const end = { statusUpdate: { ...IDS, final: true, status: { state: 'TASK_STATE_COMPLETED' } } };
    assert.deepEqual(
      [await run([[...chunks, end]], '0.3.0', 'HTTP+JSON'), written],
      ['haha!', ['ha', 'ha', '!']],
    );
  });
});
