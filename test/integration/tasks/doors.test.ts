/** Tasks over the JSON protocol and over raw frames, on a node with four shards. */
import assert from 'node:assert/strict';
import type { Grant } from '../../../lib/security/grant.js';
import { Encoding } from '../../../lib/wire/frame.js';
import type { TaskAnswer, TaskPage, TaskRecord } from '../../../lib/wire/task.js';
import { TASK_EXTENSION } from '../../../lib/wire/task-mark.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import type { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { nameOn } from '../broker/node.js';
import { jsonWith, startSecured, tokenFor } from '../security/secured.js';
import { BinaryCaller, begin, jobOf, succeed } from './raw-callers.js';

describe('tasks without the SDK', () => {
  let node: RunningNode;
  let serial = 0;
  let capability: string;
  let asker: JsonClient;
  let worker: JsonClient;

  /** Each agent joins the shard after that of the previous one. */
  const fresh = (name: string): string => nameOn(++serial % 4, `${name}-${serial}`, 4);
  const joinAs = (name: string, grant?: Grant, hello = {}) => jsonWith(node, fresh(name), grant, hello);

  async function joinWorker(options = {}): Promise<JsonClient> {
    const client = await joinAs('worker', undefined, { capabilities: [capability] });
    await client.ask({ op: 'subscribe', capability, ...options }, 'consuming');
    return client;
  }

  const nameOf = (client: JsonClient): string => client.all('welcome')[0].agentId as string;
  const asking = (fields = {}) => ({ op: 'task', to: { capability }, data: 1, ...fields });
  const ask = async (fields = {}): Promise<string> => (await succeed(asker, asking(fields))).task.address;
  const read = (task: string, fields = {}) => succeed(asker, { op: 'read', task, ...fields });
  const codeOf = async (client: JsonClient, operation: Record<string, unknown>) =>
    (await client.ask(operation)).code;
  const listed = async (client: JsonClient, fields = {}): Promise<string[]> =>
    ((await succeed(client, { op: 'tasks', ...fields })).tasks as TaskRecord[]).map(({ id }) => id);

  before(async () => {
    node = await startSecured({ dataDir: tempDir('task-doors'), retryBase: 1, retryCap: 20 });
  });
  beforeEach(async () => {
    capability = `review-${++serial}`;
    [asker, worker] = await Promise.all([joinAs('asker'), joinWorker()]);
  });
  afterEach(closeSockets);
  after(() => node.stop());

  it('runs a whole life over JSON: progress, text, a question, a note and the result', async () => {
    const options = { id: 'r-17', key: 'k', conversation: 'c', headers: { a: 'b' }, priority: 'high' };
    const task = await ask({ ...options, data: { change: 17 } });
    const job = await jobOf(worker, task);
    assert.deepEqual(
      [job.data, job.key, job.headers, job.priority],
      [{ change: 17 }, 'k', { a: 'b' }, 'high'],
    );
    assert.deepEqual([job.task.id, job.task.asker, job.task.conversation], ['r-17', nameOf(asker), 'c']);

    const first = read('r-17', { wait: 10_000 });
    const step = await begin(worker, task);
    assert.equal((await first).task.state, 'working');
    await succeed(worker, { ...step, kind: 'progress', data: { file: 'a.ts' } });
    await succeed(worker, { ...step, kind: 'text', data: 'Looks ' });
    const question = await succeed(worker, { ...step, kind: 'question', data: 'Strict?' });
    assert.deepEqual([question.n, question.task.state], [4, 'asking']);
    const heard = succeed(worker, { ...step, op: 'read', after: 4, only: ['answer', 'note'], wait: 10_000 });
    await succeed(asker, { op: 'step', task, kind: 'answer', question: 4, data: 'yes' });
    assert.equal((await heard).steps[0].data, 'yes');
    await succeed(asker, { op: 'step', task, kind: 'note', data: 'hurry' });
    await succeed(worker, { ...step, kind: 'done', data: { verdict: 'approve' } });

    const all = await read(task);
    assert.deepEqual([all.task.state, all.task.worker, all.after], ['done', nameOf(worker), 7]);
    assert.deepEqual(
      all.steps.map(({ n, kind, data }) => [n, kind, data]),
      [
        [1, 'begin', ''],
        [2, 'progress', { file: 'a.ts' }],
        [3, 'text', 'Looks '],
        [4, 'question', 'Strict?'],
        [5, 'answer', 'yes'],
        [6, 'note', 'hurry'],
        [7, 'done', { verdict: 'approve' }],
      ],
    );
  });

  it('carries out a repeated ask, step or note once', async () => {
    const task = await ask({ id: 'once' });
    const again = await succeed(asker, asking({ id: 'once' }));
    assert.deepEqual([again.task.address, again.duplicate], [task, true]);
    const text = { ...(await begin(worker, task)), kind: 'text', seq: 1, data: 'a' };
    const note = { op: 'step', task, kind: 'note', token: 't', data: 'b' };
    for (const duplicate of [undefined, true]) {
      assert.equal((await succeed(worker, text)).duplicate, duplicate);
      assert.equal((await succeed(asker, note)).duplicate, duplicate);
    }
    assert.equal((await read(task)).task.steps, 3);
  });

  it('asks an agent by name, with an id of its own making and the priority of the hello', async () => {
    await worker.ask({ op: 'subscribe', mailbox: true }, 'consuming');
    const low = await joinAs('low', undefined, { priority: 'low' });
    const one = await succeed(low, asking({ to: nameOf(worker) }));
    const two = await succeed(low, asking({ to: nameOf(worker) }));
    assert.notEqual(one.task.id, two.task.id);
    assert.equal((await jobOf(worker, one.task.address)).priority, 'low');
  });

  it('fails, retries, postpones, cancels and lists', async () => {
    const task = await ask({ id: 'flaky', data: 'input' });
    await succeed(worker, {
      ...(await begin(worker, task)),
      kind: 'failed',
      failure: { message: 'no paper' },
    });
    const failed = await read(task, { input: true });
    assert.deepEqual([failed.task.error?.message, failed.input], ['no paper', { data: 'input' }]);
    await succeed(asker, { op: 'step', task, kind: 'retry' });
    await until('the second job', () => worker.messages.length === 2);
    const later = await succeed(worker, { ...(await begin(worker, task)), kind: 'later', ms: 60_000 });
    assert.equal(later.task.state, 'waiting');
    await ask({ id: 'other', delay: 60_000 });
    await succeed(asker, { op: 'step', task: 'flaky', kind: 'cancelled' });

    assert.deepEqual(await listed(asker, { states: ['cancelled'], to: { capability } }), ['flaky']);
    assert.deepEqual(await listed(asker, { to: 'nobody' }), []);
    const { cursor } = await succeed(asker, { op: 'tasks', limit: 1 });
    assert.deepEqual(await listed(asker, { cursor }), ['flaky']);
  });

  it('lets a worker ask for a subtask and read it', async () => {
    const { task, run } = await begin(worker, await ask());
    const parent = { task, run };
    const child = (await succeed(worker, asking({ id: 'part', parent }))).task;
    assert.deepEqual([child.parent, child.depth], [task, 1]);
    const result = succeed(worker, { op: 'read', task: child.address, parent, only: [], wait: 10_000 });
    await succeed(worker, { ...(await begin(worker, child.address)), kind: 'done', data: 5 });
    assert.equal((await result).steps[0].data, 5);
  });

  it('keeps bytes, signatures and long numbers between the two protocols', async () => {
    const caller = await BinaryCaller.join(node.url, `binary-${serial}`, await tokenFor(`binary-${serial}`));
    const signature = 'ab'.repeat(64);
    const body = { encoding: Encoding.bytes, data: Uint8Array.of(0, 1, 255), signature };
    const to = `capability:${capability}`;
    const task = (await caller.succeed({ call: 'ask', to, id: 'b', lane: 2, body })).task.address;
    const job = await jobOf(worker, task);
    assert.deepEqual([job.data, job.encoding, job.signature], ['AAH/', 'base64', signature]);
    const step = await begin(worker, task);
    await succeed(worker, { ...step, kind: 'progress', data: 'AAH/', encoding: 'base64', signature });
    const last = caller.call({ call: 'read', task: 'b', after: 2, wait: 10_000 });
    worker.send(`${JSON.stringify({ ...step, kind: 'done' }).slice(0, -1)},"data":1234567890123456789}`);
    assert.equal(Buffer.from(((await last) as TaskAnswer).steps[0].data).toString(), '1234567890123456789');

    const [progress] = (await caller.succeed({ call: 'read', task, after: 1 })).steps;
    assert.deepEqual(
      [progress.encoding, [...progress.data], progress.signature],
      [0, [0, 1, 255], signature],
    );
    const page = (await caller.call({ call: 'list', filter: {}, cursor: null, limit: 9 })) as TaskPage;
    assert.deepEqual([page.tasks.length, page.counts.done], [1, 1]);
    assert.equal(await caller.call({ call: 'read', task: 'nothing', after: 0 }), 'UNKNOWN_TASK');
    assert.equal(await caller.call({ call: 'read', task: '', after: 0 }), 'BAD_CONTROL');
  });

  it('keeps an answer full of escapes within the documented size', async () => {
    const caller = await BinaryCaller.join(node.url, `binary-${serial}`, await tokenFor(`binary-${serial}`));
    const body = { encoding: Encoding.text, data: new Uint8Array(61_000) };
    const to = `capability:${capability}`;
    const task = (await caller.succeed({ call: 'ask', to, id: 'b', lane: 2, body })).task.address;
    const step = await begin(worker, task);
    await caller.succeed({ call: 'step', task, kind: 'note', body });
    const { steps } = await succeed(worker, { ...step, op: 'read', only: ['note'] });
    assert.equal(steps[0].data, '\0'.repeat(61_000));
    assert.ok(worker.texts.every((text) => text.length <= 6 * 65_536 + 1024));
  });

  it('refuses the steps of a worker that has lost its task', async () => {
    const task = await ask({ retry: { maxAttempts: 3 } });
    const stale = await begin(worker, task);
    const watching = codeOf(worker, { ...stale, op: 'read', only: ['note'], wait: 10_000 });
    await worker.ask({ op: 'unsubscribe', capability }, 'ack');
    const heir = await joinWorker();
    const step = await begin(heir, task);
    assert.equal(await watching, 'TASK_LOST');
    const before = await read(task);
    for (const kind of ['text', 'done'])
      assert.equal(await codeOf(worker, { ...stale, kind, data: 'old' }), 'TASK_LOST');
    assert.equal(await codeOf(worker, { op: 'step', task, kind: 'begin' }), 'TASK_LOST');
    assert.deepEqual((await read(task)).task, before.task);
    await succeed(heir, { ...step, kind: 'done', data: 'new' });
    assert.equal((await read(task, { only: [] })).steps[0].data, 'new');
  });

  it('answers bad input with a typed error, and changes nothing', async () => {
    const task = await ask({ id: 'mine' });
    const step = await begin(worker, task);
    const stranger = await joinAs('stranger');
    const before = await read(task);
    const large = 'x'.repeat(62_000);
    const cases: [JsonClient, Record<string, unknown>, string][] = [
      [worker, { ...step, kind: 'text', data: large }, 'PAYLOAD_TOO_LARGE'],
      [asker, { op: 'step', task, kind: 'answer', data: 'yes' }, 'NO_QUESTION'],
      [asker, { op: 'step', task, kind: 'retry' }, 'TASK_NOT_FAILED'],
      [asker, { op: 'read', task: 'unknown' }, 'UNKNOWN_TASK'],
      [asker, { op: 'step', task: task.replace(/^\w+/, '0'.repeat(20)), kind: 'cancelled' }, 'UNKNOWN_TASK'],
      [asker, asking({ to: { capability: 'never-served' } }), 'NO_MAILBOX'],
      [stranger, { op: 'read', task }, 'UNKNOWN_TASK'],
      [stranger, { op: 'read', task: 'mine' }, 'UNKNOWN_TASK'],
      [stranger, { op: 'step', task, kind: 'cancelled' }, 'UNKNOWN_TASK'],
      [stranger, { op: 'step', task, kind: 'note', data: 1 }, 'UNKNOWN_TASK'],
      [asker, asking({ to: 7 }), 'BAD_JSON'],
      [asker, asking({ data: undefined }), 'BAD_JSON'],
      [asker, asking({ id: task }), 'BAD_JSON'],
      [worker, { ...step, kind: 'text' }, 'BAD_JSON'],
      [worker, { ...step, kind: 'done', run: undefined }, 'BAD_JSON'],
    ];
    for (const [client, operation, code] of cases)
      assert.equal(await codeOf(client, operation), code, JSON.stringify(operation).slice(0, 200));
    // Not even the run lets another agent write.
    assert.match(String(await codeOf(stranger, { ...step, kind: 'done' })), /^(UNKNOWN_TASK|TASK_LOST)$/);
    const after = await read(task);
    assert.deepEqual([after.task, after.steps], [before.task, before.steps]);
    assert.deepEqual([await listed(asker), await listed(stranger)], [['mine'], []]);
  });

  it('refuses a task for a full mailbox, and still lets its tasks end', async () => {
    await worker.ask({ op: 'subscribe', capability, maxMessages: 10 }, 'consuming');
    const step = await begin(worker, await ask());
    let stored = 1;
    let code: string | undefined;
    while (code === undefined && stored <= 10) {
      code = await codeOf(asker, asking());
      if (code === undefined) stored++;
    }
    assert.equal(code, 'MAILBOX_FULL');
    assert.equal((await listed(asker)).length, stored);
    assert.equal((await succeed(worker, { ...step, kind: 'done' })).task.state, 'done');
  });

  it('does not show a job as a task if a client has written its mark', async () => {
    const from = `binary-${serial}`;
    const { agent } = await BinaryCaller.join(node.url, from, await tokenFor(from));
    const { task } = await read(await ask({ delay: 60_000 }));
    const frame = new FrameWriter(65_536).publish({
      topic: `_capability.${capability}`,
      sender: agent.welcome!.sender,
      from,
      lane: 2,
      encoding: Encoding.bytes,
      payload: Buffer.of(1),
      assured: true,
      extensions: { messageId: 'forged' },
      ignorable: { type: TASK_EXTENSION, value: Buffer.from(JSON.stringify({ task })) },
    });
    agent.socket.send(frame);
    const job = await worker.next('message');
    assert.deepEqual([job.id, job.task], ['forged', undefined]);
  });

  it('needs the right to send to the target', async () => {
    const allowed = await joinAs('allowed', { send: { capabilities: [capability] } });
    const denied = await joinAs('denied', { send: { capabilities: ['other'] } });
    await succeed(allowed, asking());
    assert.equal(await codeOf(denied, asking()), 'FORBIDDEN_TOPIC');
    assert.equal(await codeOf(allowed, asking({ to: nameOf(asker) })), 'FORBIDDEN_TOPIC');
    assert.deepEqual(await listed(denied), []);
  });

  it('refuses asks beyond the rate of the agent', async () => {
    const slow = await joinAs('slow', { send: { capabilities: [capability] }, rate: 1 });
    const codes = await Promise.all(Array.from({ length: 50 }, () => codeOf(slow, asking())));
    assert.deepEqual(new Set(codes), new Set([undefined, 'RATE_LIMITED']));
    assert.equal((await listed(slow)).length, codes.filter((code) => code === undefined).length);
  });
});
