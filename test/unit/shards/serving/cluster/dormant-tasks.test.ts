/** A new home whose background loading is held up, so that each test sees which tasks its calls load. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import type { AskCall, EventCall } from '../../../../../lib/wire/calls/tasks.js';
import { atOnce, type Strides } from '../../../../../shards/base/queues/chores.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { nodeOf } from '../../../../../shards/live/control/placement.js';
import { DormantTasks } from '../../../../../shards/stored/mailboxes/dormant-tasks.js';
import type { Home } from '../../../../../shards/stored/mailboxes/home.js';
import { jsonBody } from '../../../../../shards/tasks/life/messages.js';
import type { Node } from '../../cluster.js';
import {
  type Agent,
  answered,
  checkAfter,
  cluster,
  copiedSettingsOf,
  eachWithCluster,
  kill,
  open,
  runUntil,
  skipUntil,
} from './mailbox-cluster.js';
import { BODY, call, MAILBOX, openArchive, step, work } from './task-calls.js';

const SLEEPERS = 100;
const DAY = 86_400_000;

describe('the suspended tasks of a large mailbox, after a takeover', () => {
  eachWithCluster();
  /** The node of the copy, and later of the home. */
  let node: Node;
  let home: Home;
  let worker: Agent;
  let loading: Strides;

  const ask = async (id: string, options: Partial<AskCall> = {}) =>
    (await answered(call(node, 'boss', { call: 'ask', to: MAILBOX, id, body: BODY, lane: 2, ...options })))
      .task;
  const read = async (task: string) =>
    (await answered(call(node, 'boss', { call: 'read', task, after: 0 }))).task;

  const asWorker = (task: string, fields: Omit<EventCall, 'call' | 'task'>) =>
    answered(step(node, 'ann', { task, run: 'r', ...fields }));

  /** The task waits for an answer, or sleeps for `ms`. Resolves with its address. */
  async function suspend(id: string, options: Partial<AskCall> = {}, ms?: number): Promise<string> {
    const { address: task } = await ask(id, options);
    await asWorker(task, { kind: 'begin', seq: 1, durable: true });
    if (ms === undefined) await asWorker(task, { kind: 'question', seq: 2, body: BODY });
    await asWorker(task, {
      kind: 'suspended',
      seq: ms ? 2 : 3,
      ms,
      waits: [ms ? { for: 'time', name: 's' } : { for: 'answer', n: 2 }],
    });
    return task;
  }

  async function takeOver(): Promise<void> {
    for (const time of [3500, 0]) await checkAfter(time);
    const { loadAll } = DormantTasks.prototype;
    mock.method(DormantTasks.prototype, 'loadAll', function (this: DormantTasks) {
      loading = loadAll.call(this);
      return [].values();
    });
    await kill(home.notice.node);
    await skipUntil(() => node.shards[0].table.named(MAILBOX)?.home?.replica?.isWhole === true);
    home = node.shards[0].table.named(MAILBOX)!.home!;
    worker.sink.got.length = 0;
  }

  beforeEach(async () => {
    for (const name of 'abc') await cluster.add(name, 1, copiedSettingsOf(name), 0, 10_000_000);
    for (const [one, other] of ['ab', 'ac', 'bc']) cluster.link(one, other);
    cluster.nodes.forEach(openArchive);
    await cluster.run();
    await work(open(cluster.nodes[0], 0, 'first'), { prefetch: 0 });
    home = cluster.nodes.map(({ shards }) => shards[0].table.named(MAILBOX)!.home).find(Boolean)!;
    await runUntil(() => home.replica?.isWhole === true && home.notice.placement?.witness != null);
    node = cluster.named(nodeOf(home.notice.placement!.copy));
    worker = open(node, 0, 'ann');
    await work(worker, { prefetch: 2 * SLEEPERS });
    await Promise.all(Array.from({ length: SLEEPERS }, (_, n) => suspend(`sleeper-${n}`)));
  });

  it('stay unloaded while new tasks run, and count in the metrics', async () => {
    await takeOver();
    await ask('new');
    await runUntil(() => worker.sink.got.length === 1);
    assert.equal(home.dormant!.jobs, SLEEPERS);
    const gauges = () =>
      [C.tasksAsking, C.tasksSuspended].map((cell) => node.shards[0].exchange.counters[cell]);
    assert.deepEqual(gauges(), [SLEEPERS, SLEEPERS]);
    atOnce(loading);
    assert.deepEqual([home.dormant, ...gauges()], [null, SLEEPERS, SLEEPERS]);
  });

  it('are loaded one by one for a repeat of their id, an answer and a cancel', async () => {
    const [toAnswer, toCancel] = [await suspend('to-answer'), await suspend('to-cancel')];
    await takeOver();
    assert.equal((await ask('sleeper-7')).state, 'asking');
    await answered(step(node, 'boss', { task: toCancel, kind: 'cancelled' }));
    assert.equal((await read(toCancel)).state, 'cancelled');
    await answered(step(node, 'boss', { task: toAnswer, kind: 'answer', body: BODY }));
    await runUntil(() => worker.sink.got.length === 1);
    assert.equal(home.dormant!.jobs, SLEEPERS - 1);
  });

  it('hold their ordering keys', async () => {
    const holder = await suspend('holder', { key: 'k' });
    await takeOver();
    await ask('next', { key: 'k' });
    await checkAfter(1000);
    assert.deepEqual([worker.sink.got.length, home.dormant!.jobs], [0, SLEEPERS]);
    await answered(step(node, 'boss', { task: holder, kind: 'cancelled' }));
    await runUntil(() => worker.sink.got.length === 1);
  });

  it('leave a tenant the limit of its newest task, even if an older one is loaded first', async () => {
    const older = await suspend('older', { tenant: 't', tenantConcurrency: 5 });
    const other = await suspend('other', { tenant: 't', tenantConcurrency: 5 });
    await suspend('newest', { tenant: 't', tenantConcurrency: 1 });
    await takeOver();
    for (const task of [older, other])
      await answered(step(node, 'boss', { task, kind: 'answer', body: BODY }));
    await checkAfter(1000);
    assert.equal(worker.sink.got.length, 1);
  });

  it('are loaded first if their sleep or their deadline is over', async () => {
    await suspend('long-sleep', {}, DAY);
    await suspend('short-sleep', {}, 9000);
    const late = await suspend('late', { deadline: 9000 });
    await takeOver();
    for (let i = 0; i < 18; i++) await checkAfter(500);
    for (let i = 0; i < 2; i++) loading.next();
    await skipUntil(() => worker.sink.got.length === 1);
    assert.equal(home.dormant!.jobs, SLEEPERS + 1);
    assert.equal((await read(late)).state, 'failed');
  });

  it('leave a tenant the limit of a new task that has ended before they are loaded', async () => {
    const limit = (tenantConcurrency: number) => ({ tenant: 't', tenantConcurrency });
    const older = [await suspend('one', limit(5)), await suspend('other', limit(5))];
    await takeOver();
    const { address } = await ask('newest', limit(1));
    await asWorker(address, { kind: 'begin', seq: 1 });
    await asWorker(address, { kind: 'done', seq: 2 });
    await checkAfter(1000);
    worker.sink.got.length = 0;
    for (const task of older) await answered(step(node, 'boss', { task, kind: 'answer', body: BODY }));
    await checkAfter(1000);
    assert.equal(worker.sink.got.length, 1);
  });

  it('go out if they are loaded after their delay', async () => {
    await ask('delayed', { delay: 9000 });
    await takeOver();
    for (let i = 0; i < 18; i++) await checkAfter(500);
    loading.next();
    await runUntil(() => worker.sink.got.length === 1);
  });

  it('are loaded before those with a follower, if their promise is resolved', async () => {
    const { address: task } = await ask('approval');
    const name = '@promise ok 1';
    await asWorker(task, { kind: 'begin', seq: 1, durable: true });
    const body = jsonBody({ value: { name: 'ok', until: null } });
    await asWorker(task, { kind: 'checkpoint', seq: 2, checkpoint: { name, ms: 0 }, body });
    await asWorker(task, { kind: 'suspended', seq: 3, waits: [{ for: 'promise', name }] });
    const followed = await suspend('followed');
    await takeOver();
    call(node, 'boss', { call: 'read', task: followed, after: 0, follow: true }).catch(() => {});
    await cluster.run();
    const value = { encoding: BODY.encoding, data: 'eA==' };
    const query = {
      op: 'resolve',
      mailbox: MAILBOX,
      name: 'ok',
      owner: 'boss',
      token: 'k',
      ttl: DAY,
      body: value,
    };
    await answered(node.shards[0].tasks.answerQuery(query as never));
    loading.next();
    await skipUntil(() => worker.sink.got.length === 1);
  });

  it('make a list wait until all are loaded', async () => {
    await takeOver();
    const query = {
      op: 'task-list',
      filter: {},
      cursor: null,
      limit: 500,
      room: 2 ** 20,
      owner: null,
    } as const;
    let listed: number | undefined;
    void node.shards[0].queries.all(query).then((answer) => {
      listed = answer.op === 'task-list' ? answer.page.tasks.length : 0;
    });
    await cluster.run();
    assert.equal(listed, undefined);
    atOnce(loading);
    await runUntil(() => listed !== undefined);
    assert.equal(listed, SLEEPERS);
  });

  it('reach the next copy without being loaded, and survive a second takeover', async () => {
    const task = await suspend('twice');
    await takeOver();
    await cluster.add('d', 1, copiedSettingsOf('d'), 0, 10_000_000);
    for (const { name } of cluster.nodes.slice(0, 2)) cluster.link('d', name);
    await skipUntil(() => nodeOf(home.notice.placement!.witness!) === 'd' && home.replica!.isWhole);
    assert.equal(home.dormant!.jobs, SLEEPERS + 1);
    node = cluster.named(nodeOf(home.notice.placement!.copy));
    mock.restoreAll();
    await takeOver();
    assert.equal((await read(task)).state, 'asking');
  });
});
