/** Holds docs/openapi.yaml against the source, and its routes for applications against a real node. */

import assert from 'node:assert/strict';
import { LETTER_KINDS } from '../../lib/dead-letter.js';
import { isErrorCode } from '../../lib/errors.js';
import { MAILBOX_KINDS } from '../../lib/mailbox.js';
import { ACTIVITY_STATES, TROUBLES } from '../../lib/telemetry/activity.js';
import { JOB_STATES } from '../../lib/telemetry/jobs.js';
import {
  ACTION_NAMES,
  ENTRY_KINDS,
  ENTRY_STATES,
  RECOVERY_MODES,
  SUBJECT_KINDS,
} from '../../lib/telemetry/recovery.js';
import { WORKER_STATES } from '../../lib/telemetry/supervision.js';
import { MISS_REASONS } from '../../lib/topics/route-report.js';
import { LANES } from '../../lib/wire/frame.js';
import { TASK_CAUSES, TASK_EVENT_KINDS, TASK_STATES, WAIT_KINDS, WAIT_REASONS } from '../../lib/wire/task.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { rowOf } from '../../shards/serving/connections/http/added-routes.js';
import { ROUTES } from '../../shards/serving/connections/http/routes.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { closeAgents, join, startBroker } from './broker/node.js';
import {
  API,
  ApiClient,
  assertValid,
  FOR_APPLICATIONS,
  type Json,
  OPERATIONS,
  queryOf,
  read,
  wordsOf,
} from './openapi-client.js';

/** The files of shards/serving/connections/http/ that name the parameters of these routes. */
const PARSERS =
  'tasks task-query task-bulk task-deletion sharing share-links schedules budgets promises state publish request payloads query'.split(
    ' ',
  );
const WAIT = 30_000;

describe('docs/openapi.yaml', function () {
  this.timeout(60_000);
  let node: RunningNode;
  const client = new ApiClient(() => node);
  const { call, find } = client;

  before(async () => {
    node = await startBroker(
      { dataDir: tempDir('openapi'), shards: 1, history: ['past.*'] },
      { routes: OPS_ROUTES },
    );
    const worker = await join(node.url, 'worker');
    worker.on('error', () => {});
    await worker.work('echo', (task) => task.json());
    await worker.work('broken', () => Promise.reject(new Error('out of paper')));
    await worker.work(
      'review',
      async (task) => {
        await task.step('plan', () =>
          task.addUsage({ model: 'small', input: 3, output: 4, estimated: true }),
        );
        task.progress({ share: 0.5 });
        await (await task.subtask({ capability: 'echo' }, { part: 1 })).result();
        await task.ask('Strict?');
        await task.write('Looks good');
        await task.sleep('rest', 86_400_000);
        return { verdict: 'approve' };
      },
      { durable: true, suspendAfter: 1 },
    );
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it('has the version of the package', () => {
    assert.equal(API.info.version, JSON.parse(read('package.json')).version);
  });

  it('has every route, and says which take no token', () => {
    const served = [...ROUTES, ...OPS_ROUTES.map(rowOf)].flatMap((route) =>
      (['GET', 'POST', 'DELETE'] as const)
        .filter((method) => route[method])
        .map((method) => `${method} ${route.path.replace(/:\w+/, '*')} ${route.needs === 'nothing'}`),
    );
    const described = [...OPERATIONS.values()].map(
      ({ method, path, isOpen }) => `${method} ${path.replace(/{\w+}/, '*')} ${isOpen}`,
    );
    assert.deepEqual(described.sort(), served.sort());
  });

  it('gives each operation a known tag, and a summary that fits into a table', () => {
    const tags = API.tags.map(({ name }: Json) => name);
    for (const [id, { tag, summary }] of OPERATIONS) {
      assert.ok(tags.includes(tag), id);
      assert.ok(summary.split(' ').length <= 8, id);
    }
  });

  it('names only error codes that exist', () => {
    for (const [, code] of read('docs/openapi.yaml').matchAll(/`([A-Z]+(?:_[A-Z]+)+)`/g))
      assert.ok(isErrorCode(code), code);
  });

  // Inside braces, YAML takes the rest of such a description for a key without a value.
  it('has no description that an unquoted comma cuts short', () => {
    assert.equal(JSON.stringify(API).match(/"[^"]*":null/g), null);
  });

  it('has the enums of the source', () => {
    const enums = {
      TaskState: TASK_STATES,
      StepKind: TASK_EVENT_KINDS,
      FailureCause: TASK_CAUSES,
      WaitReason: WAIT_REASONS,
      WakeEvent: WAIT_KINDS,
      Priority: LANES,
      ActivityState: ACTIVITY_STATES,
      Trouble: TROUBLES,
      MissReason: MISS_REASONS,
      LetterKind: LETTER_KINDS,
      MailboxKind: MAILBOX_KINDS,
      JobState: JOB_STATES,
      WorkerState: WORKER_STATES,
      RecoveryMode: RECOVERY_MODES,
      EntryKind: ENTRY_KINDS,
      EntryState: ENTRY_STATES,
      SubjectKind: SUBJECT_KINDS,
      ActionName: ACTION_NAMES,
    };
    for (const [name, values] of Object.entries(enums))
      assert.deepEqual(API.components.schemas[name].enum, values, name);
  });

  it('leaves its schemas open for later fields, which only this test refuses', () => {
    assert.doesNotMatch(JSON.stringify(API), /"(additional|unevaluated)Properties":false/);
    const step = { n: 1, kind: 'begin', at: 1, from: 'worker', attempt: 1, data: '' };
    const { Step } = API.components.schemas;
    assertValid(Step, step);
    assert.throws(() => assertValid(Step, { ...step, later: 1 }), /unevaluated/);
    assert.throws(
      () => assertValid(Step, { ...step, checkpoint: { name: 'a', ms: 1, b: 1 } }),
      /unevaluated/,
    );
  });

  it('has exactly the query parameters that the router accepts', async () => {
    const words = wordsOf(PARSERS, FOR_APPLICATIONS);
    // The page of a link ignores parameters.
    for (const id of FOR_APPLICATIONS.filter((one) => one !== 'getLinkPage'))
      assert.deepEqual(await client.accepted(id, words), queryOf(id).sort(), id);
  });

  it('describes a task that waits, is cancelled and runs again', async () => {
    const task = 'idle';
    const options = { capability: 'nobody', id: task, waitForWorker: true, deadline: 60_000, key: 'k' };
    await call('submitTask', 202, { ...options, label: ['user=u-17', 'team=red'], tenant: 'acme' }, 'hello');
    assert.equal((await call('submitTask', 202, options, 'hello')).duplicate, true);
    assert.equal((await call('submitTask', 409, options, 'other')).code, 'TASK_ID_TAKEN');
    assert.equal((await call('getTask', 200, { task })).task.waiting.reason, 'no-worker');
    assert.equal((await call('getTaskInput', 200, { task })).input.data, 'hello');
    const { tasks } = await call('listTasks', 200, { state: 'waiting,asking', label: ['team=red'] });
    assert.equal(tasks.length, 1);
    await call('sendNote', 200, { task }, new Uint8Array([255]));
    const { path } = await call('shareTask', 200, { task, answer: true });
    await call('unshareTask', 200, { task }, path);
    await call('answerQuestion', 409, { task }, 'yes');
    await call('deleteTask', 409, { task });
    await call('wakeTask', 409, { task });
    await call('cancelTask', 200, { task });
    assert.equal((await call('cancelTask', 200, { task })).duplicate, true);
    await call('retryTask', 200, { task, fresh: true, budgetTokens: 10 });
    await call('listTaskSteps', 200, { task });
    const open = await call('selectTasksToCancel', 200, { id: task });
    assert.equal((await call('cancelTasks', 200, {}, { tasks: open.tasks })).changed, 1);
    const ended = await call('selectTasksToRetry', 200, { id: task, state: ['cancelled'] });
    assert.equal((await call('retryTasks', 200, { failedSteps: true }, { tasks: ended.tasks })).changed, 1);
    await call('retryTasks', 400, {}, { tasks: [{ address: task, createdAt: 1, steps: 1 }] });

    await call('submitTask', 202, { capability: 'echo', id: 'delayed', delay: 60_000 }, {});
    assert.ok((await call('getTask', 200, { task: 'delayed' })).task.waiting.until);
  });

  it('describes a durable task with a checkpoint, usage, a subtask and a question', async () => {
    const task = 'review-17';
    const options = { capability: 'review', id: task, wait: WAIT, budgetTokens: 100, budgetTasks: 5 };
    const { question } = await call('submitTask', 202, { ...options, conversation: 'c' }, { change: 17 });
    await until('suspended', async () => 'suspended' in (await call('getTask', 200, { task })).task);
    const events = await call('followTask', 200, { task, live: true });
    await call('answerQuestion', 200, { task, question: question.n }, 'yes');
    const kinds = new Set<string>();
    await until(
      'the sleep',
      async () => (await call('getTask', 200, { task })).task.suspended?.for[0] === 'time',
    );
    await call('wakeTask', 200, { task });
    for await (const { data } of events) kinds.add(data.kind);
    for (const kind of ['checkpoint', 'usage', 'child', 'question', 'suspended', 'resumed', 'text', 'done'])
      assert.ok(kinds.has(kind), kind);

    const { task: record, result } = await call('getTask', 200, { task });
    assert.deepEqual([result.data, record.usage.models.small.input], [{ verdict: 'approve' }, 3]);
    await call('listTaskSteps', 200, { task, only: 'checkpoint,usage' });
    await call('followTask', 204, { task, 'Last-Event-ID': String(record.steps) });
    await call('forkTask', 400, { task, before: record.steps + 1 });
    await call('forkTask', 409, { task, before: 1, id: task });
    await call('forkTask', 200, { task, before: record.steps, id: 'fork' });
    await call('listTaskSteps', 200, { task: 'fork' });
    assert.equal((await call('getTaskInput', 200, { task })).input, null);
    assert.equal((await call('listTasks', 200, { parent: record.address })).tasks[0].depth, 1);
  });

  it('describes a link that follows a task and answers its question', async () => {
    const task = 'shared';
    const { question } = await call('submitTask', 202, { capability: 'review', id: task, wait: WAIT }, {});
    const link = (await call('shareTask', 200, { task, answer: true })).path.split('/').at(-1);
    assert.match(await call('getLinkPage', 200, { link }), /^<!doctype html>/);
    const events = await call('followLink', 200, { link });
    const answer = { link, question: question.n };
    await call('answerByLink', 200, answer, 'yes');
    assert.equal((await call('answerByLink', 200, answer, 'yes')).duplicate, true);
    await call('answerByLink', 409, answer, 'no');
    await find('getTask', { task }, (found) => found.task.suspended?.for[0] === 'time');
    await call('wakeTask', 200, { task });
    const seen = new Set<string>();
    for await (const { event, data } of events) seen.add(data.kind ?? event);
    for (const kind of ['link', 'begin', 'question', 'answer', 'text', 'done'])
      assert.ok(seen.has(kind), kind);

    const { steps } = (await call('getTask', 200, { task })).task;
    await call('followLink', 204, { link, after: steps, poll: true });
    await call('unshareTask', 200, { task });
    await call('followLink', 404, { link });
  });

  it('describes a failed task, and deletions', async () => {
    const options = { capability: 'broken', wait: WAIT, maxAttempts: 2, retryBase: 1 };
    const { task, result } = await call('submitTask', 200, options);
    assertValid(API.components.schemas.TaskFailure, result.data);
    await call('listTaskSteps', 200, { task: task.address });
    assert.equal((await call('deleteTasks', 200, { all: true, dryRun: true })).cursor, undefined);
    assert.equal((await call('deleteTask', 200, { task: task.address })).deleted, 1);
    await call('deleteTasks', 200, { capability: 'broken' });
  });

  it('describes a large result and its download', async () => {
    const large = { text: 'x'.repeat(2_000_000) };
    const { result } = await call('submitTask', 200, { capability: 'echo', wait: WAIT }, large);
    assert.deepEqual(await call('downloadPayload', 200, { address: result.payload.address }), large);
  });

  it('describes shared state', async () => {
    const place = { capability: 'review', tenant: 'acme' };
    const entry = { ...place, name: 'board', key: 'plan' };
    await call('setStateEntry', 200, { ...entry, ttl: 60_000 }, { steps: 3 });
    await call('setStateEntry', 409, { ...entry, ifVersion: 0 }, {});
    assert.deepEqual((await call('showState', 200, entry)).data, { steps: 3 });
    await call('showState', 200, { ...place, name: 'board' });
    await call('listStates', 200, place);
    for (const _ of [1, 2]) await call('deleteStateEntry', 200, entry);
  });

  it('describes the value of a promise', async () => {
    const promise = { capability: 'review', name: 'paid/17', tenant: 'acme', ttl: 60_000 };
    assert.equal((await call('resolvePromise', 200, promise, { amount: 990 })).duplicate, false);
    assert.equal((await call('resolvePromise', 200, promise, { amount: 990 })).duplicate, true);
    await call('resolvePromise', 409, promise, { amount: 1 });
    await call('resolvePromise', 404, { ...promise, capability: 'nobody' }, {});
  });

  it('describes a named budget', async () => {
    const options = { capability: 'review', wait: WAIT, tenant: 'acme', budgetName: 'acme/2027-01' };
    await call('submitTask', 202, { ...options, budgetTokens: 100 }, {});
    assert.equal((await call('getBudget', 200, { name: 'acme/2027-01' })).budget.used, 7);
    assert.equal((await call('submitTask', 402, { ...options, budgetTokens: 7 }, {})).code, 'BUDGET_SPENT');
    assert.equal((await call('listBudgets', 200, { tenant: 'acme' })).budgets[0].used, 7);
    assert.equal((await call('getUsage', 200, { tenant: 'acme', by: 'tenant' })).usage[0].tokens, 7);
    await call('setBudget', 200, { name: 'acme/2027-01', tokens: 200 });
    await call('setBudget', 404, { name: 'acme/2027-02', tokens: 200 });
    await call('getBudget', 404, { name: 'acme/2027-02' });
  });

  it('describes schedules', async () => {
    const name = 'nightly';
    const target = { capability: 'nobody', waitForWorker: true };
    await call('setSchedule', 200, { name, ...target, cron: '0 3 1 1 *', timeZone: 'Europe/Berlin' }, {});
    await call('setSchedule', 200, { name: 'hourly', ...target, every: 3_600_000 });
    assert.equal((await call('pauseSchedule', 200, { name })).schedule.nextAt, null);
    assert.ok((await call('runSchedule', 200, { name })).task);
    await call('runSchedule', 409, { name });
    await call('resumeSchedule', 200, { name });
    assert.equal((await call('getSchedule', 200, { name })).schedule.runs.length, 1);
    assert.equal((await call('listSchedules', 200)).schedules.length, 2);
    await call('deleteSchedule', 200, { name });
    await call('getSchedule', 404, { name });
  });

  it('describes publishing and subscribing', async () => {
    const agent = await join(node.url, 'member');
    await agent.subscribe('jobs.*', () => {}, { group: 'crew' });
    await call('publishMessage', 200, { topic: 'jobs.a', assured: true, id: 'one' }, {});
    const options = { priority: 'low', ttl: WAIT, delay: 1, maxAttempts: 3, retryBase: 5, retryCap: 50 };
    await call('publishMessage', 200, { topic: 'jobs.a', assured: true, key: 'k', ...options }, {});
    await call('publishMessage', 202, { topic: 'jobs.a', priority: 'low', ttl: WAIT }, {});
    await call('publishMessage', 404, { topic: 'nobody.a', assured: true });
    await call('publishMessage', 202, { topic: 'news.a', retain: true, key: 'k' }, new Uint8Array([255]));
    const events = await call('subscribe', 200, { pattern: ['news.*', 'other.>'] });
    await agent.publish('news.b', 'hello', { headers: { unit: 'mm' } });
    // An id from another node's history gives a gap.
    const lastEventId = '0123456789abcdef.1';
    const replay = await call('subscribe', 200, { pattern: ['past.*'], replay: 1, lastEventId });
    const names: string[] = [];
    for await (const { event } of events) if (names.push(event) === 3) break;
    for await (const { event } of replay) if (names.push(event) === 4) break;
    assert.deepEqual(names.sort(), ['gap', 'message', 'message', 'warning']);
  });

  it('describes requests', async () => {
    const agent = 'translator';
    const replies: Json = { json: { a: 1 }, text: 'hallo', bytes: new Uint8Array([1]) };
    const translator = await join(node.url, agent);
    translator.on('error', () => {});
    translator.on('message', (message) => {
      if (message.text() === 'throw') throw new Error('no such word');
      if (message.text() in replies) message.reply(replies[message.text()]);
    });
    for (const kind of Object.keys(replies)) await call('sendRequest', 200, { agent, timeout: WAIT }, kind);
    await call('sendRequest', 502, { agent, timeout: WAIT }, 'throw');
    await call('sendRequest', 504, { agent, timeout: 1 }, 'ignore');
    await call('sendRequest', 404, { agent: 'absent' });
  });

  it('describes errors', async () => {
    await call('submitTask', 400);
    await call('submitTask', 404, { capability: 'unserved' });
    await call('getTask', 404, { task: 'absent' });
    await call('publishMessage', 413, { topic: 'a', retain: true }, 'x'.repeat(70_000));
    await call('publishMessage', 415, { topic: 'a', 'Content-Encoding': 'br' }, 'x');
    await call('subscribe', 501, { pattern: ['a'], replay: 1 });
  });

  it('describes the end of a stream when the node stops', async () => {
    const events = await call('subscribe', 200, { pattern: ['quiet.*'] });
    await closeAgents();
    await node.stop();
    assert.equal((await events.next()).value.event, 'goaway');
  });

  it('has no operation for applications that the tests above leave out', () => {
    assert.deepEqual(client.untested(FOR_APPLICATIONS), []);
  });
});
