/** `flowbus bridge` with the official clients, on a node with four shards. test/chaos/bridge.test.ts has the outages. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { request } from 'node:http';
import { ListTasksRequest, Role, type Task } from '@a2a-js/sdk';
import type { Client } from '@a2a-js/sdk/client';
import {
  discoverOAuthProtectedResourceMetadata,
  extractWWWAuthenticateParams,
  type Client as McpClient,
} from '@modelcontextprotocol/client';
import type { MessageSendParams, Task as OldTask } from 'a2a-sdk-0.3';
import { ClientFactory, JsonRpcTransportFactory } from 'a2a-sdk-0.3/client';
import type { Agent, RunningTask, TaskHandler } from '../../../lib/client/index.js';
import { cardOf } from '../../../ops/doors/bridge/a2a-card.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents } from '../broker/node.js';
import { Command, endAll } from '../cli/run.js';
import { ADMIN, call, joinWith, startSecured, tokenFor } from '../security/secured.js';
import { artifactsOf, BridgeRun, fetchWith, linesOf, message, send, statusOf } from './bridge-callers.js';

const SCHEMA = { type: 'object', required: ['change'] };
const CARD = '.well-known/agent-card.json';
const ISSUER = 'https://login.example/realms/acme';
const V1 = { 'a2a-version': '1.0' };

describe('flowbus bridge (long)', () => {
  let node: RunningNode;
  let bridge: BridgeRun;
  let worker: Agent;
  let root: string;
  /** It may only send, so it is no admin. */
  let ann: string;
  let serial = 0;

  /** Serves a new capability, and returns ann's client of it. */
  async function serve(handler: TaskHandler): Promise<{ capability: string; client: Client }> {
    const capability = `work-${++serial}`;
    await worker.work(capability, handler, {
      concurrency: 8,
      description: 'Reviews a change.',
      input: SCHEMA,
    });
    return { capability, client: await bridge.a2a(capability, ann) };
  }

  const asks = async (task: RunningTask): Promise<string> => `got ${await task.ask('Strict?')}`;
  const named = (id: string) => ({ id, tenant: '', metadata: undefined });
  const list = (client: Client, filter: object = {}) => client.listTasks(ListTasksRequest.fromJSON(filter));

  async function nextNote(task: RunningTask): Promise<string> {
    const notes: string[] = [];
    await until(
      'a note',
      async () => notes.push(...(await task.notes.take()).map((note) => note.text())) > 0,
    );
    return notes.join();
  }

  function post(path: string, token: string | undefined, body: object | string, headers: object = V1) {
    const text = typeof body === 'string' ? body : JSON.stringify({ jsonrpc: '2.0', id: 1, ...body });
    const init = { method: 'POST', body: text, headers: { 'content-type': 'application/json', ...headers } };
    return fetchWith(token)(bridge.url + path, init);
  }

  const sending = (parts: object[], method = 'SendMessage') => ({
    method,
    params: { message: { messageId: `m-${++serial}`, role: 'ROLE_USER', parts } },
  });

  async function untilStreams(count: number): Promise<void> {
    await until(`${count} streams`, async () => {
      const { text } = (await call(node, root, 'GET /metrics')).body as { text: string };
      return (
        [...text.matchAll(/^flowbus_streams\{.*\} (\d+)$/gm)].reduce((sum, [, n]) => sum + Number(n), 0) ===
        count
      );
    });
  }

  async function tool(client: McpClient, name: string, input: Record<string, unknown>): Promise<string> {
    const { content, isError } = await client.callTool({ name, arguments: input });
    return `${isError ? 'error: ' : ''}${content.map((part) => ('text' in part ? part.text : '')).join('\n')}`;
  }

  before(async () => {
    node = await startSecured({ dataDir: tempDir('bridge') });
    root = await tokenFor('root', ADMIN);
    ann = await tokenFor('ann', { send: { capabilities: ['*'] } });
    const options = ['--max-body', '1MiB', '--allowed-origins', 'https://app.example', '--issuer', ISSUER];
    bridge = await BridgeRun.start(node.url, options, { FLOWBUS_TOKEN: root });
    worker = await joinWith(node, 'worker');
    worker.on('error', () => {});
  });
  after(async () => {
    await endAll([bridge]);
    await closeAgents();
    await node.stop();
    assert.deepEqual([await bridge.exit(), bridge.err], [0, '']);
  });

  it('makes the card from the directory, in the version that the header names', async () => {
    const { capability, client } = await serve(asks);
    const url = `${bridge.url}/a2a/${capability}/`;
    const card = await (await fetchWith(ann)(url + CARD, { headers: V1 })).json();
    assert.deepEqual(
      [card.description, card.url, card.supportedInterfaces[0].url],
      ['Reviews a change.', undefined, url],
    );
    assert.ok(card.skills[0].description.endsWith(JSON.stringify(SCHEMA)));
    assert.equal(card.securitySchemes.flowbus.httpAuthSecurityScheme.scheme, 'Bearer');
    const old = await (await fetchWith(ann)(url + CARD)).json();
    assert.deepEqual(
      [old.description, old.url, old.protocolVersion, old.preferredTransport, old.security],
      ['Reviews a change.', url, '0.3', 'JSONRPC', [{ flowbus: [] }]],
    );
    assert.doesNotMatch(await (await fetch(url + CARD)).text(), /Reviews/);
    assert.equal((await client.getAgentCard()).description, 'Reviews a change.');
  });

  it('serves both versions with one card if no header names one, and lets clients cache it', async () => {
    const url = `${bridge.url}/a2a/${(await serve(asks)).capability}/`;
    const response = await fetch(url + CARD);
    const card = await response.json();
    assert.deepEqual(
      [card.url, card.supportedInterfaces[0].protocolVersion, card.securitySchemes.flowbus.type],
      [url, '1.0', 'http'],
    );
    assert.equal(card.securitySchemes.flowbus.httpAuthSecurityScheme.scheme, 'Bearer');
    assert.equal(response.headers.get('cache-control'), 'private, max-age=60');
    const headers = { 'if-none-match': response.headers.get('etag')! };
    assert.equal((await fetch(url + CARD, { headers })).status, 304);
    assert.equal((await fetchWith(ann)(url + CARD, { headers })).status, 200);
  });

  it('refuses a media type that the card does not name, and makes no task of it', async () => {
    const file = { raw: 'AP8=', mediaType: 'image/png' };
    const { capability, client } = await serve(() => 'fine');
    const refused = await (await post(`/a2a/${capability}/`, ann, sending([{ text: 'See' }, file]))).json();
    assert.deepEqual([refused.error.code, (await list(client)).totalSize], [-32005, 0]);
    for (const mediaType of ['application/json', 'Text/Plain; charset=utf-8'])
      assert.ok((await send(client, [{ text: '{}', mediaType }])).id);
    for (const input of [undefined, { properties: { parts: { type: 'array' } } }]) {
      const name = `files-${++serial}`;
      await worker.work(name, () => 'fine', { input });
      const taker = await bridge.a2a(name, ann);
      assert.ok((await taker.getAgentCard()).defaultInputModes.includes('*/*'));
      assert.ok((await send(taker, [file])).id);
    }
  });

  it('answers with a message in place of the task, if the worker returns one', async () => {
    const parts = [{ text: 'Hello.' }];
    const { capability, client } = await serve(() => ({ role: 'ROLE_AGENT', parts }));
    const request = sending([{ text: 'Hi' }]);
    const reply = async () => (await (await post(`/a2a/${capability}/`, ann, request)).json()).result;
    const first = await reply();
    const { role, messageId, contextId, taskId } = first.message;
    assert.deepEqual([role, first.message.parts, first.task], ['ROLE_AGENT', parts, undefined]);
    assert.ok(messageId && contextId);
    assert.deepEqual(await reply(), first);
    assert.equal((await client.getTask(named(taskId))).artifacts[0].parts[0].content?.value, 'Hello.');
  });

  it('declares the extended card, also on a bus without tokens', () => {
    assert.equal(cardOf('review', bridge.url, false).capabilities?.extendedAgentCard, true);
  });

  it('tells a client of MCP where to log in', async () => {
    const { resourceMetadataUrl } = extractWWWAuthenticateParams(await post('/mcp', undefined, {}));
    assert.ok(resourceMetadataUrl);
    for (const options of [{ resourceMetadataUrl }, {}]) {
      const found = await discoverOAuthProtectedResourceMetadata(`${bridge.url}/mcp`, options);
      assert.deepEqual([found.resource, found.authorization_servers], [`${bridge.url}/mcp`, [ISSUER]]);
    }
  });

  it('has the messages of a task as its history, up to historyLength', async () => {
    const { client } = await serve(
      async (task) => `${await task.ask('First?')} ${await task.ask('Second?')}`,
    );
    const historyOf = ({ history }: Task): string[] =>
      history.map(({ role, parts }) => `${role === Role.ROLE_USER ? '>' : '<'} ${parts[0].content?.value}`);
    const task = await send(client, 'Go', { messageId: 'one' });
    assert.deepEqual([historyOf(task), task.history[0].messageId], [['> Go', '< First?'], 'one']);
    const all = ['> Go', '< First?', '> a', '< Second?'];
    assert.deepEqual(historyOf(await send(client, 'a', { taskId: task.id })), all);
    const get = async (historyLength?: number) =>
      historyOf(await client.getTask({ ...named(task.id), historyLength }));
    assert.deepEqual([await get(), await get(2), await get(0)], [all, all.slice(2), []]);
    assert.deepEqual((await list(client, { historyLength: 1 })).tasks.map(historyOf), [all.slice(3)]);
    await assert.rejects(get(-1), /historyLength must be/);
    assert.deepEqual(historyOf(await send(client, 'x'.repeat(100_000))), ['< First?']);
  });

  it('lists first the task that has changed last', async () => {
    const { client } = await serve((task) => (task.text() === 'ask' ? asks(task) : 'fine'));
    const old = await send(client, 'ask');
    const later = Date.parse((await send(client, 'do')).status!.timestamp!) + 1;
    await until('a later time', () => Date.now() > later);
    await send(client, 'yes', { taskId: old.id });
    assert.equal((await list(client, { pageSize: 1 })).tasks[0].id, old.id);
    const { tasks, totalSize } = await list(client, {
      pageSize: 1,
      statusTimestampAfter: new Date(later).toISOString(),
    });
    assert.deepEqual([tasks[0].id, totalSize], [old.id, 1]);
  });

  it('carries text, data and files in both directions, also large ones', async () => {
    const { client } = await serve((task) =>
      task.encoding === 'json' ? task.json() : task.encoding === 'text' ? task.text() : task.payload,
    );
    const file = randomBytes(600_000);
    const long = 'é'.repeat(50_000);
    for (const [parts, values] of [
      [[{ text: '{"looks":"like JSON"}' }], ['{"looks":"like JSON"}']],
      [[{ text: long }], [long]],
      [[{ data: { change: 17 } }], [{ change: 17 }]],
      [[{ raw: 'AP8=' }], [Buffer.from([0, 255])]],
      [
        [{ text: 'See' }, { raw: file.toString('base64'), filename: 'a.png' }],
        ['See', file],
      ],
    ] as [object[], unknown[]][]) {
      const task = await send(client, parts);
      assert.deepEqual([statusOf(task), artifactsOf(task)], [['COMPLETED'], [['result', ...values]]]);
    }
  });

  it('takes a repeated messageId as the same task, and a repeated answer as no error', async () => {
    const seen: (string | null)[] = [];
    const { client } = await serve(async (task) => {
      seen.push(task.conversation);
      return `${await task.ask('First?')} ${await task.ask('Second?')}`;
    });
    const task = await send(client, 'Go', { messageId: 'one' });
    assert.deepEqual(statusOf(task), ['INPUT_REQUIRED', 'First?']);
    assert.deepEqual(await send(client, 'Go', { messageId: 'one' }), task);
    await assert.rejects(send(client, 'Stop', { messageId: 'one' }), /one exists with another input/);
    await assert.rejects(
      send(client, 'Go', { messageId: 'one', contextId: 'other' }),
      /another conversation/,
    );
    const answer = (text: string, metadata?: object) =>
      send(client, text, { messageId: text, taskId: task.id, contextId: task.contextId, metadata });
    for (const _ of [1, 2]) assert.deepEqual(statusOf(await answer('a')), ['INPUT_REQUIRED', 'Second?']);
    for (const stale of [undefined, task.status!.message!.metadata])
      await assert.rejects(answer('late', stale), /is open: .+Second\?.*flowbus\.question/);
    const { metadata } = (await client.getTask(named(task.id))).status!.message!;
    await assert.rejects(send(client, 'b', { taskId: task.id, contextId: 'other' }), /has the contextId/);
    for (const _ of [1, 2]) assert.deepEqual(artifactsOf(await answer('b', metadata)), [['result', 'a b']]);
    await assert.rejects(answer('c'), { reason: 'UNSUPPORTED_OPERATION' });
    await send(client, 'Go on', { contextId: task.contextId });
    assert.deepEqual(seen, [task.contextId, task.contextId]);
  });

  it('streams text in chunks, and starts it anew with a new attempt', async () => {
    let runs = 0;
    const { client } = await serve(async (task) => {
      task.write(++runs === 1 ? 'wrong' : 'one ');
      if (runs === 1) return task.later(1);
      task.progress('half');
      task.write('two');
      return 'one two';
    });
    const request = message('Go');
    assert.deepEqual(await linesOf(client.sendMessageStream(request)), [
      ...['task SUBMITTED', 'WORKING', 'text = wrong', 'SUBMITTED', 'text = ', 'WORKING'],
      ...['text = one ', 'WORKING half', 'text + two', 'text + .', 'COMPLETED'],
    ]);
    assert.deepEqual(await linesOf(client.sendMessageStream(request)), [
      'task COMPLETED text one two',
      'COMPLETED',
    ]);
  });

  it('resubscribes behind the text so far, and passes a message to a working task as a note', async () => {
    const { client } = await serve(async (task) => {
      task.write('so far');
      task.write(await nextNote(task));
      return 'fine';
    });
    const { id } = await send(client, 'Go', {}, true);
    await until('text', async () => (await client.getTask(named(id))).artifacts.length > 0);
    const events = client.resubscribeTask(named(id));
    assert.deepEqual(await linesOf(events, 1), ['task WORKING text so far']);
    const task = await send(client, ', hurry', { taskId: id });
    assert.deepEqual(artifactsOf(task), [
      ['text', 'so far, hurry'],
      ['result', 'fine'],
    ]);
    assert.deepEqual(await linesOf(events), ['text + , hurry', 'text + .', 'result = fine.', 'COMPLETED']);
    await assert.rejects(client.resubscribeTask(named(id)).next(), /has ended/);
  });

  it('cancels a task, and shows why another has failed', async () => {
    const { client } = await serve((task) =>
      task.text() === 'ask' ? asks(task) : Promise.reject(new Error('No such change.')),
    );
    const { id } = await send(client, 'ask');
    const events = client.resubscribeTask(named(id));
    assert.deepEqual(await linesOf(events, 1), ['task INPUT_REQUIRED Strict?']);
    for (const _ of [1, 2]) assert.deepEqual(statusOf(await client.cancelTask(named(id))), ['CANCELED']);
    assert.deepEqual(await linesOf(events), ['CANCELED']);
    const failed = await send(client, 'fail');
    assert.deepEqual(statusOf(failed), ['FAILED', 'No such change.']);
    await assert.rejects(client.cancelTask(named(failed.id)), { reason: 'TASK_NOT_CANCELABLE' });
  });

  it('lists in pages, by context, state and time', async () => {
    const { capability, client } = await serve((task) => (task.text() === 'ask' ? asks(task) : 'fine'));
    const first = await send(client, 'do', { contextId: 'talk' });
    const second = await send(client, 'ask', { contextId: 'talk' });
    await call(node, ann, `POST /v1/tasks?capability=${capability}&wait=60000`, 'do');
    const page = await list(client, { pageSize: 2 });
    const rest = await list(client, { pageSize: 2, pageToken: page.nextPageToken, includeArtifacts: true });
    assert.deepEqual(
      [page.totalSize, page.tasks[1].id, rest.tasks, rest.nextPageToken],
      [3, second.id, [{ ...first, history: [] }], ''],
    );
    const [foreign] = page.tasks;
    assert.deepEqual(
      [foreign.artifacts, foreign.contextId],
      [[], (await client.getTask(named(foreign.id))).contextId],
    );
    assert.notEqual(foreign.contextId, '');
    const done = await list(client, { contextId: 'talk', status: 'TASK_STATE_COMPLETED' });
    assert.deepEqual([done.totalSize, done.tasks.map(({ id }) => id)], [1, [first.id]]);
    assert.deepEqual((await list(client, { statusTimestampAfter: '2999-01-01T00:00:00Z' })).tasks, []);
    await assert.rejects(list(client, { pageSize: 101 }), /from 1 to 100/);
  });

  it('shows a caller only its own tasks of that capability, even an admin or the worker', async () => {
    const { capability, client } = await serve(asks);
    const tokens = [
      root,
      await tokenFor('worker'),
      await tokenFor('boss', { admin: true, send: { capabilities: ['*'] } }),
    ];
    const [owner, ...others] = await Promise.all(tokens.map((token) => bridge.a2a(capability, token)));
    const { id } = await send(owner, 'Go', { messageId: 'same' });
    for (const other of [...others, client, await bridge.a2a('elsewhere', root)]) {
      const unknown = { reason: 'TASK_NOT_FOUND' };
      await assert.rejects(other.getTask(named(id)), unknown);
      await assert.rejects(other.cancelTask(named(id)), unknown);
      await assert.rejects(send(other, 'yes', { taskId: id }), unknown);
      await assert.rejects(other.resubscribeTask(named(id)).next(), /no such task/);
      assert.deepEqual((await list(other)).tasks, []);
    }
    assert.notEqual((await send(others[0], 'Go', { messageId: 'same' })).id, id);
    const admin = await bridge.mcp(tokens[2]);
    for (const name of ['wait_for_task', 'answer_question', 'cancel_task'])
      assert.match(
        await tool(admin, name, { id, ...(name === 'answer_question' && { text: 'yes' }) }),
        /^error: .*UNKNOWN_TASK/,
      );
    await admin.close();
    assert.deepEqual(statusOf(await owner.getTask(named(id))), ['INPUT_REQUIRED', 'Strict?']);
  });

  it('serves the client of A2A 0.3', async () => {
    const { capability } = await serve(async (task) => {
      task.write('Reading');
      return {
        parts: [{ text: await asks(task) }, { data: task.json() }, { raw: 'AP8=', filename: 'a.bin' }],
      };
    });
    const transports = [new JsonRpcTransportFactory({ fetchImpl: fetchWith(ann) })];
    const client = await new ClientFactory({ transports }).createFromUrl(`${bridge.url}/a2a/${capability}/`);
    const saying = (messageId: string, taskId?: string): MessageSendParams => ({
      message: {
        kind: 'message',
        role: 'user',
        messageId,
        taskId,
        parts: [taskId ? { kind: 'text', text: 'yes' } : { kind: 'data', data: { change: 17 } }],
      },
    });
    const events: unknown[] = [];
    for await (const event of client.sendMessageStream(saying('one')))
      events.push(event.kind === 'status-update' ? [event.status.state, event.final] : event.kind);
    assert.deepEqual(events, ['task', ['working', false], 'artifact-update', ['input-required', true]]);
    const { id } = (await client.sendMessage(saying('one'))) as OldTask;
    assert.equal(((await client.sendMessage(saying('two', id))) as OldTask).status.state, 'completed');
    assert.deepEqual((await client.getTask({ id })).artifacts?.at(-1)?.parts, [
      { kind: 'text', text: 'got yes' },
      { kind: 'data', data: { change: 17 } },
      { kind: 'file', file: { bytes: 'AP8=', name: 'a.bin' } },
    ]);
    const other = (await client.sendMessage(saying('three'))) as OldTask;
    const again = client.resubscribeTask({ id: other.id });
    assert.equal((await again.next()).value?.kind, 'task');
    assert.equal((await client.cancelTask({ id: other.id })).status.state, 'canceled');
    assert.equal((await again.next()).value?.kind, 'status-update');
    assert.equal((await again.next()).done, true);
  });

  for (const mode of ['legacy', 'auto'] as const)
    it(`serves the asking tools of MCP (${mode} negotiation)`, async () => {
      const { capability } = await serve(asks);
      const client = await bridge.mcp(ann, { versionNegotiation: { mode } });
      assert.deepEqual(
        (await client.listTools()).tools.map(({ name }) => name),
        ['list_agents', 'give_task', 'wait_for_task', 'answer_question', 'cancel_task'],
      );
      assert.match(await tool(client, 'list_agents', { name: capability }), /Reviews a change/);
      for (const id of [mode, `${mode}-2`]) await tool(client, 'give_task', { capability, text: 'Go', id });
      assert.match(await tool(client, 'wait_for_task', { id: mode }), /"worker".*\nStrict\?/);
      assert.match(
        await tool(client, 'answer_question', { id: mode, text: 'yes', question: 1 }),
        /^error: NO_QUESTION.*\n.*"worker".*\nStrict\?/,
      );
      assert.match(await tool(client, 'give_task', { capability, text: 'Stop', id: mode }), /TASK_ID_TAKEN/);
      await tool(client, 'answer_question', { id: mode, text: 'yes' });
      assert.match(await tool(client, 'wait_for_task', { id: mode }), /got yes/);
      assert.match(await tool(client, 'cancel_task', { id: `${mode}-2` }), /cancelled/);
      assert.match(
        await tool(client, 'give_task', { capability: 'misspelt', text: 'Go' }),
        /^error: .*list_agents/,
      );
      await client.close();
    });

  it('answers 404 for an unknown capability, and takes tasks while the workers are away', async () => {
    for (const response of [
      await fetchWith(ann)(`${bridge.url}/a2a/misspelt/${CARD}`),
      await post('/a2a/misspelt/', ann, sending([{ text: 'Go' }])),
      await post('/a2a/misspelt/', ann, sending([{ text: 'Go' }], 'SendStreamingMessage')),
    ]) {
      assert.equal(response.status, 404);
      assert.match(await response.text(), /No worker has served the capability \\"misspelt/);
    }
    const gone = await joinWith(node, 'gone');
    await gone.work('away', () => 'early');
    await gone.close();
    assert.equal((await fetchWith(ann)(`${bridge.url}/a2a/away/${CARD}`)).status, 200);
    const events = (await bridge.a2a('away', ann)).sendMessageStream(message('Go'));
    assert.deepEqual(await linesOf(events, 1), ['task SUBMITTED']);
    await worker.work('away', () => 'late');
    assert.deepEqual(await linesOf(events), ['WORKING', 'result = late.', 'COMPLETED']);
  });

  it('serves a capability whose name has a slash', async () => {
    await worker.work('code/review', () => 'fine');
    for (const name of ['code/review', 'code%2Freview'])
      assert.deepEqual(artifactsOf(await send(await bridge.a2a(name, ann), 'Go')), [['result', 'fine']]);
    assert.equal((await fetch(`${bridge.url}/a2a/${CARD}`)).status, 404);
  });

  it('has no rights of its own', async () => {
    const { capability } = await serve(asks);
    const go = sending([{ text: 'Go' }]);
    for (const path of ['/mcp', `/a2a/${capability}/`]) {
      for (const token of [undefined, 'wrong']) {
        const { status, headers } = await post(path, token, go);
        assert.deepEqual([status, headers.get('www-authenticate')?.split(' ')[0]], [401, 'Bearer']);
      }
    }
    assert.equal((await post(`/a2a/${capability}/`, await tokenFor('mute', {}), go)).status, 403);
    const run = new Command(['bridge', '--token', root], node.url);
    assert.deepEqual([await run.exit(), /each caller sends its own token/.test(run.err)], [2, true]);
  });

  it('ends a stream with an error when its token is revoked', async () => {
    const { capability } = await serve(asks);
    const client = await bridge.a2a(capability, await tokenFor('leaver'));
    const events = client.resubscribeTask(named((await send(client, 'Go')).id));
    await events.next();
    await untilStreams(1);
    await call(node, root, 'POST /v1/revocations/leaver');
    await assert.rejects(events.next(), /revoked/);
  });

  it('refuses bad input and foreign pages, and says why', async () => {
    const path = `/a2a/${(await serve(asks)).capability}/`;
    const go = sending([{ text: 'Go' }]);
    for (const [response, status, text] of [
      [await post(path, ann, '{'), 400, /-32700/],
      [await post(path, ann, 'Go', { ...V1, 'content-type': 'text/plain' }), 400, /-32005/],
      [
        await post(path, ann, `{"params":${'['.repeat(20_000)}${']'.repeat(20_000)}}`),
        400,
        /-32600.*512 levels/,
      ],
      [await post('/mcp', ann, '['.repeat(20_000)), 400, /-32600.*512 levels/],
      [await post(path, ann, sending(Array(100_001).fill(0))), 200, /-32602.*100000 parts/],
      [await post(path, ann, sending([])), 200, /-32602.*needs a messageId/],
      [await post(path, ann, sending([{}], 'SendStreamingMessage')), 200, /-32602/],
      [await post(path, ann, { method: 'Dance', params: {} }), 200, /-32601/],
      [await post(path, ann, { method: 'message/send', params: {} }, {}), 200, /-32602/],
      [await post(path, ann, { method: 'CreateTaskPushNotificationConfig', params: {} }), 200, /-32003/],
      [await post(path, ann, go, {}), 200, /-32009.*needs the header A2A-Version/],
      [await post(path, ann, go, { 'a2a-version': '2.0' }), 200, /-32009.*1\.0 or 0\.3/],
      [await post(path, ann, sending([{ text: 'x'.repeat(1_100_000) }])), 413, /--max-body is 1 ?MiB/],
      [await post('/mcp', ann, go, { origin: 'https://other.example' }), 403, /FORBIDDEN_ORIGIN/],
      [await post('/v1/tasks', ann, go), 404, /The bridge serves/],
      [await fetch(`${bridge.url}/mcp`), 405, /Use POST/],
    ] as const) {
      assert.match(await response.text(), text);
      assert.equal(response.status, status, String(text));
    }
    const origin = 'https://app.example';
    const { status, headers } = await fetch(bridge.url + path, { method: 'OPTIONS', headers: { origin } });
    assert.deepEqual([status, headers.get('access-control-allow-origin')], [204, origin]);
  });

  it('frees the waits and streams of callers that leave, and their tasks go on', async () => {
    const { capability, client } = await serve(nextNote);
    const headers = { ...V1, authorization: `Bearer ${ann}` };
    const requests = ['SendMessage', 'SendStreamingMessage'].map((method) =>
      request(`${bridge.url}/a2a/${capability}/`, { method: 'POST', headers })
        .on('error', () => {})
        .end(JSON.stringify({ jsonrpc: '2.0', id: 1, ...sending([{ text: 'Go' }], method) })),
    );
    await once(requests[1], 'response');
    await untilStreams(2);
    const left = performance.now();
    for (const one of requests) one.destroy();
    await untilStreams(0);
    assert.ok(performance.now() - left < 9000, 'the wait ran until its own end');
    for (const { id } of (await list(client)).tasks)
      assert.deepEqual(artifactsOf(await send(client, 'end', { taskId: id })), [['result', 'end']]);
  });
});
