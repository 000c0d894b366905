/** Tasks over HTTP, on a node with four shards. test/chaos/task-http.test.ts has the outages. */
import assert from 'node:assert/strict';
import type { Grant } from '../../../lib/security/grant.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import type { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { ADMIN, ChangingFile, call, startSecured, tokenFor } from '../security/secured.js';
import { attempt, Curl, joinWorker } from './http-callers.js';
import { jobOf, succeed } from './raw-callers.js';

const FILE = {
  agents: { 'filed-*': { send: { capabilities: ['*'] } } },
  limits: { agents: { 'few-*': { connections: 2 } } },
};

describe('tasks over HTTP', () => {
  let node: RunningNode;
  let root: string;
  let curl: Curl;
  let serial = 0;
  let capability: string;
  let worker: JsonClient;

  const as = async (name: string, grant?: Grant) => new Curl(node, await tokenFor(name, grant));
  const ask = (query = '', by = curl, body = 'work') =>
    by.call(`POST ?capability=${capability}&${query}`, body);
  const ids = async (by: Curl, query = ''): Promise<string[]> =>
    (await by.call(`GET ?capability=${capability}&${query}`)).tasks.map(({ id }) => id).sort();

  async function untilStreams(count: number): Promise<void> {
    await until(`${count} streams`, async () => {
      const { text } = (await call(node, root, 'GET /metrics')).body as { text: string };
      const samples = [...text.matchAll(/^flowbus_streams\{.*\} (\d+)$/gm)];
      return samples.reduce((sum, [, value]) => sum + Number(value), 0) === count;
    });
  }

  before(async () => {
    const rightsFile = new ChangingFile(FILE).path;
    node = await startSecured({ dataDir: tempDir('task-http'), rightsFile, expiryGrace: 100 });
    root = await tokenFor('root', ADMIN);
    curl = new Curl(node, root);
  });
  beforeEach(async () => {
    capability = `review-${++serial}`;
    worker = await joinWorker(node, `worker-${serial}`, capability, await tokenFor(`worker-${serial}`));
  });
  afterEach(closeSockets);
  after(() => node.stop());

  it('asks, waits for a question, answers it, sends a note and waits for the result', async () => {
    const asked = ask('id=a%2F17&wait=60000', curl, '{"change":12345678901234567890}');
    const step = await attempt(worker);
    assert.match(
      (await curl.call('GET /a%2F17/input')).text,
      /"input":\{"data":\{"change":12345678901234567890\}/,
    );
    await step('question', 'Strict?');
    const { status, headers, task, question, result } = await asked;
    assert.deepEqual(
      [status, task.state, task.asker, question?.data, result],
      [202, 'asking', 'root', 'Strict?', null],
    );
    const path = headers.location!.replace('/v1/tasks', '');
    assert.equal((await curl.call(`POST ${path}/answer?question=1`, 'no')).code, 'NO_QUESTION');
    assert.equal((await curl.call(`POST ${path}/answer?question=2`, 'yes')).task.state, 'working');
    for (const duplicate of [undefined, true])
      assert.equal((await curl.call(`POST ${path}/note?id=n1`, 'hurry')).duplicate, duplicate);
    const early = await curl.call(`GET ${path}?wait=20`);
    assert.deepEqual(
      [early.status, early.task.state, early.question, early.result],
      [200, 'working', null, null],
    );

    const waited = curl.call(`GET ${path}?wait=60000`);
    await untilStreams(1);
    await step('done', { verdict: 'approve' });
    assert.deepEqual((await waited).result?.data, { verdict: 'approve' });
    const again = await ask('id=a%2F17', curl, '{ "change": 12345678901234567890 }');
    assert.deepEqual([again.status, again.duplicate, again.result?.kind], [200, true, 'done']);
    const { steps } = await curl.call(`GET ${path}/steps?after=2`);
    assert.deepEqual(
      steps.map(({ n, kind, from }) => `${n} ${kind} ${from}`),
      ['3 answer root', '4 note root', `5 done worker-${serial}`],
    );
  });

  it('passes every option on, and asks an agent that has no mailbox yet', async () => {
    const signature = 'ab'.repeat(72);
    const query = `priority=high&conversation=c&deadline=60000&header=a=b=c&header=d=&signature=${signature}`;
    const headers = { 'content-type': 'image/png', 'flowbus-key': 'k' };
    const { task } = await curl.call(
      `POST ?capability=${capability}&${query}&maxAttempts=2`,
      Buffer.of(255),
      headers,
    );
    const job = await jobOf(worker, task.address);
    assert.deepEqual(
      [job.data, job.encoding, job.priority, job.key, job.headers, job.signature],
      ['/w==', 'base64', 'high', 'k', { a: 'b=c', d: '' }, signature],
    );
    assert.deepEqual([task.conversation, task.deadlineAt! - task.createdAt], ['c', 60_000]);
    await (await attempt(worker))('failed', undefined, { failure: { message: 'once' } });
    assert.equal((await curl.call(`GET /${task.id}/steps`)).steps[1].kind, 'interrupted');

    assert.equal((await curl.call('POST ?agent=late', 'x')).code, 'NO_MAILBOX');
    const waiting = await curl.call('POST ?agent=late&waitForWorker=true&delay=60000', 'x');
    assert.deepEqual([waiting.status, waiting.task.to, waiting.task.state], [202, 'agent:late', 'waiting']);
  });

  it('shows a failure with its stack, runs the task again, and cancels it', async () => {
    await ask('id=flaky');
    assert.equal((await curl.call('POST /flaky/retry')).code, 'TASK_NOT_FAILED');
    await (await attempt(worker))('failed', undefined, { failure: { message: 'boom', stack: 'at work' } });
    const { result } = await curl.call('GET /flaky');
    assert.deepEqual(result?.data, { cause: 'error', message: 'boom', stack: 'at work' });
    assert.equal((await curl.call('POST /flaky/retry')).task.state, 'waiting');
    assert.equal((await curl.call('POST /flaky/cancel')).task.state, 'cancelled');
    assert.equal((await curl.call('GET /flaky')).result?.kind, 'cancelled');
    assert.equal((await curl.call('POST /flaky/note', 'late')).code, 'TASK_ENDED');
  });

  it('streams each step once, resumes behind an id, and answers 204 after the last', async () => {
    await ask('id=long');
    const first = await curl.follow('/long/events');
    const step = await attempt(worker);
    await step('text', 'a'.repeat(40_000));
    await until('two steps', () => first.events.length === 2);
    first.response.destroy();
    await untilStreams(0);
    await step('text', 'b'.repeat(40_000));
    const second = await new Curl(node).follow(`/long/events?after=0&access_token=${root}`, {
      'last-event-id': '2',
    });
    await step('progress', 1);
    await step('done', 'fine');
    assert.deepEqual(
      [...first.events, ...(await second.ended())],
      ['1 begin', '2 text', '3 text', '4 progress', '5 done'],
    );
    assert.deepEqual(await (await curl.follow('/long/events?only=progress')).ended(), [
      '4 progress',
      '5 done',
    ]);
    assert.equal((await curl.call('GET /long/events', undefined, { 'last-event-id': '5' })).status, 204);

    const page = await curl.call('GET /long/steps');
    const next = await curl.call(`GET /long/steps?after=${page.after}`);
    assert.deepEqual([page.after, next.steps.map(({ n }) => n), next.after], [2, [3, 4, 5], 5]);
  });

  it('lists by state and conversation, in pages, with counts', async () => {
    for (const id of ['p1', 'p2', 'p3']) await ask(`id=${id}&conversation=${id === 'p3' ? 'x' : 'y'}`);
    await curl.call('POST /p1/cancel');
    assert.deepEqual(await ids(curl, 'state=waiting,working'), ['p2', 'p3']);
    assert.deepEqual(await ids(curl, 'conversation=y&limit=500'), ['p1', 'p2']);
    const first = await curl.call(`GET ?capability=${capability}&limit=2`);
    assert.deepEqual([first.tasks.length, first.counts.waiting, first.counts.cancelled], [2, 2, 1]);
    const rest = await ids(curl, `cursor=${encodeURIComponent(first.cursor!)}`);
    assert.deepEqual([...first.tasks.map(({ id }) => id), ...rest].sort(), ['p1', 'p2', 'p3']);
  });

  it('refuses bad input with a typed error, and changes nothing', async () => {
    await ask('id=only');
    const to = `?capability=${capability}`;
    for (const [line, status, code, message, body = 'x'] of [
      ['POST', 400, 'BAD_OPTION', /"capability" or with "agent"/],
      [`POST ${to}&agent=a`, 400, 'BAD_OPTION', /cannot be combined/],
      ['POST ?capability=a*', 400, 'BAD_OPTION', /The target must be/],
      [`POST ${to}&deadline=5s`, 400, 'BAD_OPTION', /"deadline" must be a whole number/],
      [`POST ${to}&wait=3600001`, 400, 'BAD_OPTION', /"wait" must be/],
      [`POST ${to}&id=a%1Bb`, 400, 'BAD_OPTION', /"id" must be text without control/],
      ['POST /any/share?answer', 400, 'BAD_OPTION', /"answer" must be true or false/],
      [`POST ${to}&ttl=5`, 400, 'BAD_OPTION', /"ttl" is unknown/],
      ['POST /only/answer', 409, 'NO_QUESTION', /only is waiting/],
      ['GET ?state=lost', 400, 'BAD_OPTION', /"state" must be a list of some of waiting/],
      ['GET /only/steps?after=-1', 400, 'BAD_OPTION', /"after" must be/],
      ['GET /nothing', 404, 'UNKNOWN_TASK', /nothing/],
      ['GET /nothing/events', 404, 'UNKNOWN_TASK', /nothing/],
      ['GET /only/cancel', 405, 'METHOD_NOT_ALLOWED', /./],
    ] as const) {
      const answer = await curl.call(line, line.startsWith('POST') ? body : undefined);
      assert.deepEqual([answer.status, answer.code], [status, code], line);
      assert.match(answer.message!, message);
    }
    assert.deepEqual(await ids(curl), ['only']);
    assert.equal((await curl.call('GET /only')).task.steps, 0);
  });

  it('serves the pages of allowed origins only', async () => {
    const local = { origin: 'http://localhost:3000', 'access-control-request-method': 'POST' };
    const { status, headers } = await new Curl(node).call('OPTIONS /x/answer', undefined, local);
    assert.deepEqual([status, headers['access-control-allow-origin']], [204, local.origin]);
    assert.match(headers['access-control-allow-headers']!, /flowbus-deadline.*flowbus-question/);
    const foreign = await curl.call(`POST ?capability=${capability}`, 'x', {
      origin: 'https://other.example',
    });
    assert.equal(foreign.code, 'FORBIDDEN_ORIGIN');
  });

  it('keeps two teams apart, whether their tokens or the rights file limit them', async () => {
    const grant = { send: { capabilities: [capability] } };
    for (const [name, red, blue] of [
      ['red', await as('red', grant), await as('blue', grant)],
      ['filed-red', await as('filed-red'), await as('filed-blue')],
    ] as const) {
      const { task } = await ask('id=plan', red);
      assert.equal(task.asker, name);
      for (const path of ['plan', task.address]) {
        for (const rest of ['', '/steps', '/input', '/events'])
          assert.equal((await blue.call(`GET /${path}${rest}`)).code, 'UNKNOWN_TASK');
        for (const rest of ['answer', 'note', 'cancel'])
          assert.equal((await blue.call(`POST /${path}/${rest}`, 'x')).code, 'UNKNOWN_TASK');
      }
      assert.deepEqual([await ids(red), await ids(blue, `asker=${name}`)], [['plan'], []]);
      assert.equal((await red.call('POST /plan/cancel')).task.state, 'cancelled');
    }
    assert.equal((await ask('', await as('green', {}))).code, 'FORBIDDEN_TOPIC');
    assert.equal((await curl.call('GET /plan')).code, 'AMBIGUOUS_TASK');
  });

  it('shows the value of a checkpoint only to its worker, and to an admin who may read the mailbox', async () => {
    const red = await as('red', { send: { capabilities: [capability] }, admin: 'read' });
    const { task } = await ask('id=kept', red);
    await jobOf(worker, task.address);
    const own = { task: task.address, run: 'r' };
    await succeed(worker, { op: 'step', ...own, kind: 'begin', durable: true });
    await succeed(worker, {
      op: 'step',
      ...own,
      kind: 'checkpoint',
      checkpoint: { name: 'draft', ms: 7 },
      data: 'password',
    });
    const ofWorker = async (fields: object) =>
      (await succeed(worker, { op: 'read', ...fields })).steps[1].data;
    const ofHttp = async (by: Curl) => (await by.call('GET /kept/steps')).steps[1];
    assert.deepEqual(
      [await ofWorker(own), await ofWorker({ task: task.address, values: true })],
      ['password', ''],
    );
    assert.equal((await ofHttp(curl)).data, 'password');
    for (const other of [
      red,
      await as('red', { send: { capabilities: [capability] } }),
      await as('reader', { admin: 'read' }),
    ]) {
      const { data, checkpoint } = await ofHttp(other);
      assert.deepEqual([data, checkpoint], ['', { name: 'draft', ms: 7 }]);
    }
  });

  it('lets an admin reach the tasks of its topics, and hides what it may not read', async () => {
    await ask('id=secret', await as('red', { send: { capabilities: [capability] } }));
    await (await attempt(worker))('text', 'password');
    const reader = await as('reader', { admin: 'read' });
    const inside = await as('inside', { admin: [`_capability.${capability}`], capabilities: [capability] });
    const outside = await as('outside', { admin: ['_capability.other'] });
    assert.deepEqual(
      [await ids(reader), await ids(reader, 'mine=true'), await ids(outside)],
      [['secret'], [], []],
    );
    const seen = await reader.call('GET /secret/steps');
    assert.deepEqual([seen.hidden, seen.steps[1].data], [true, '']);
    assert.equal((await inside.call('GET /secret/steps')).steps[1].data, 'password');
    for (const other of [reader, outside])
      assert.ok((await other.call(`POST /${seen.task.address}/cancel`)).status >= 400);
    assert.equal((await curl.call('GET /secret')).task.state, 'working');
    assert.equal((await inside.call('POST /secret/cancel')).task.state, 'cancelled');
  });

  it('counts streams and waits as connections, and ends both with their token', async () => {
    const few = await as('few-1', { send: { capabilities: [capability] } });
    await ask('id=slow', few);
    const stream = await few.follow('/slow/events');
    const left = few.send('GET /slow?wait=60000');
    await untilStreams(2);
    assert.equal((await ask('id=third&wait=1', few)).code, 'LIMIT_REACHED');
    assert.deepEqual(await ids(few), ['slow']);
    const browser = await few.call('GET /slow/events', undefined, { accept: 'text/event-stream' });
    assert.deepEqual([browser.status, browser.headers['flowbus-error']], [200, 'LIMIT_REACHED']);
    left.destroy();
    await untilStreams(1);
    const waited = few.call('GET /slow?wait=60000');
    await untilStreams(2);
    await call(node, root, 'POST /v1/revocations/few-1');
    assert.deepEqual(await stream.ended(), ['goaway TOKEN_REVOKED']);
    assert.deepEqual([(await waited).status, (await waited).code], [401, 'TOKEN_REVOKED']);
  });
});
