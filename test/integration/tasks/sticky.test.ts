/** Sticky workers on a real broker. unit/shards/stored/mailbox-queue/hosts.test.ts has the routing, and the simulator the faults. */
import assert from 'node:assert/strict';
import { hostname } from 'node:os';
import type { Agent, RunningTask, Task, TaskOptions, WorkOptions } from '../../../lib/client/index.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';

type Handler = (task: RunningTask, host: string) => unknown;

const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
const isSuspended = (task: Task): Promise<void> =>
  until('a suspension', async () => (await task.refresh()).suspended !== undefined);

/** Returns its host, after a question that suspends it. */
const asks: Handler = async (task, host) => {
  if (task.text() === 'ask') await task.ask('Go on?');
  return host;
};

describe('Sticky workers', () => {
  const dataDir = tempDir('sticky');
  let node: RunningNode;
  let serial = 0;
  let capability: string;
  let asker: Agent;

  const submit = (text = '', options?: TaskOptions): Promise<Task> =>
    asker.task({ capability }, text, options);
  const http = (path: string, method = 'GET'): Promise<Response> =>
    fetch(`${node.url.replace('ws', 'http')}/v1/${path}`, { method });
  const read = async ({ address }: Task): Promise<TaskRecord> =>
    ((await (await http(`tasks/${encodeURIComponent(address)}`)).json()) as { task: TaskRecord }).task;
  const isArchived = (): Promise<void> =>
    until('the archive', async () => {
      const metrics = await (await fetch(`${node.url.replace('ws', 'http')}/metrics`)).text();
      const sum = (name: string): number =>
        metrics
          .matchAll(new RegExp(`^flowbus_${name}\\S* (\\d+)$`, 'gm'))
          .reduce((n, [, value]) => n + Number(value), 0);
      return sum('archive_tasks') > 0 && sum('task_records') === sum('archive_tasks');
    });

  async function worker(
    host: string,
    handler = asks,
    options: WorkOptions = {},
    name = capability,
  ): Promise<Agent> {
    const agent = await join(node.url, { agentId: `worker-${++serial}`, host });
    const usual = { sticky: true, durable: true, suspendAfter: 0 };
    await agent.on('error', () => {}).work(name, (task) => handler(task, host), { ...usual, ...options });
    return agent;
  }

  /** A task that has begun on the host `a`, and is due after that host has left. */
  async function stranded(options: WorkOptions = {}, taskOptions?: TaskOptions): Promise<Task> {
    const first = await worker('a', asks, options);
    const task = await submit('ask', taskOptions);
    await isSuspended(task);
    await first.close();
    await task.answer('yes');
    return task;
  }

  before(async () => {
    node = await startBroker({ dataDir, retryBase: 1 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    capability = `skill-${++serial}`;
    asker = await join(node.url, `asker-${serial}`);
  });

  it("run a task's fork on that task's host", async () => {
    await worker('a');
    const task = await submit();
    await task.result();
    await worker('b');
    const forks = await Promise.all([1, 2, 3, 4].map(() => task.fork({ before: 2 })));
    assert.deepEqual(await Promise.all(forks.map(textOf)), ['a', 'a', 'a', 'a']);
  });
  afterEach(closeAgents);

  it('keep a task through a deploy, and let it hold up only its own key', async () => {
    const task = await stranded({}, { key: 'k' });
    await worker('b');
    const sameKey = await submit('', { key: 'k' });
    assert.equal(await textOf(submit()), 'b');
    const { waiting, sticky } = await read(task);
    assert.partialDeepStrictEqual(
      { waiting, sticky },
      {
        waiting: { reason: 'host', name: 'a' },
        sticky: { host: 'a', wait: 600_000 },
      },
    );
    assert.ok(waiting!.until! > Date.now() + 500_000);
    assert.equal((await read(sameKey)).waiting?.reason, 'key');
    await worker('a');
    assert.equal(await textOf(task), 'a');
    await sameKey.result();
  });

  it('retry a failed attempt on its host', async () => {
    const hosts: string[] = [];
    const failsOften: Handler = (_, host) =>
      hosts.push(host) < 4 ? Promise.reject(new Error('Not yet.')) : host;
    for (const host of ['a', 'b'])
      await worker(host, failsOften, { durable: false, suspendAfter: undefined, breaker: false });
    await textOf(submit('', { retry: true }));
    assert.equal(new Set(hosts).size, 1);
  });

  it('get the subtasks and clean-ups of their host, also through workers that are not sticky', async () => {
    const [plan, shell] = [`${capability}-plan`, `${capability}-shell`];
    const hosts: string[] = [];
    for (const host of ['b', 'a']) await worker(host, () => void hosts.push(host), {}, shell);
    await worker('c', (task) => textOf(task.subtask({ capability: shell }, '')), { sticky: false }, plan);
    await worker('a', async (task) => {
      await task.onCancel({ capability: shell }, '');
      await Promise.all(
        [shell, plan, shell, plan].map((name, i) => textOf(task.subtask({ capability: name }, `${i}`))),
      );
      await task.ask('Go on?');
    });
    const task = await submit();
    await until('the question', async () => (await task.refresh()).state === 'asking');
    await task.cancel();
    await until('the clean-up', () => hosts.length === 5);
    assert.deepEqual(new Set(hosts), new Set(['a']));
  });

  it('keep a conversation, also if its first turns come at once, and from the archive', async () => {
    for (const host of ['a', 'b']) await worker(host, asks, { concurrency: 4 });
    const turns = (conversation: string): Promise<string[]> =>
      Promise.all([1, 2, 3, 4].map(() => textOf(submit('', { conversation }))));
    const [one, two] = await Promise.all([turns('one'), turns('two')]);
    await isArchived();
    assert.equal(new Set([...one, ...(await turns('one'))]).size, 1);
    assert.equal(new Set([...two, ...(await turns('two'))]).size, 1);
  });

  it('let a task stop when its host stays away, and move it and its conversation only when asked', async () => {
    const task = await stranded({ hostWait: 100 }, { conversation: 'chat' });
    const stop = { code: 'TASK_FAILED', message: /HOST_GONE: The host a has had no worker/ };
    await assert.rejects(task.result(), stop);
    await worker('b');
    await task.retry();
    await assert.rejects(task.result(), stop);
    await assert.rejects(textOf(submit('', { conversation: 'chat' })), stop);
    assert.equal(
      (await http(`tasks/${encodeURIComponent(task.address)}/retry?elsewhere=true`, 'POST')).status,
      200,
    );
    await until('the result', async () => (await task.refresh()).state === 'done');
    await worker('a');
    await isArchived();
    for (let i = 0; i < 3; i++) assert.equal(await textOf(submit('', { conversation: 'chat' })), 'b');
  });

  it('move a stopped subtask to the next host of its parent', async () => {
    const shell = `${capability}-shell`;
    const delegates: Handler = (task) => textOf(task.subtask({ capability: shell }, ''));
    for (const host of ['c', 'b']) await worker(host, asks, {}, shell);
    const first = await worker('a', delegates, { hostWait: 100, suspendAfter: 60_000 });
    const task = await submit();
    await assert.rejects(task.result(), /HOST_GONE: A subtask has stopped/);
    await first.close();
    await worker('b', delegates);
    await task.retry({ elsewhere: true });
    assert.equal(await textOf(task), 'b');
  });

  it('with "agent" keep a conversation to one agent of a host, and take subtasks from any host', async () => {
    const memory = `${capability}-memory`;
    for (const name of ['x', 'y']) await worker('b', () => name, { sticky: 'agent' }, memory);
    await worker(
      'a',
      async (task) => {
        let names = '';
        for (const i of [1, 2, 3])
          names += await textOf(task.subtask({ capability: memory }, `${i}`, { conversation: 'c' }));
        return names;
      },
      { suspendAfter: 60_000 },
    );
    assert.match(await textOf(submit()), /^(xxx|yyy)$/);
  });

  it("take the machine's name, and refuse bad options", async () => {
    const work = (options: object): Promise<unknown> => asker.work(capability, () => '', options);
    for (const options of [{ sticky: 'yes' }, { hostWait: 1000 }, { sticky: true, hostWait: 99 }])
      await assert.rejects(work(options), { code: 'BAD_OPTION' });
    await assert.rejects(
      asker.work(() => '', { sticky: true }),
      /sticky needs a capability/,
    );
    for (const host of ['', 'a\n', 'agent:ann', 'é'.repeat(128)])
      await assert.rejects(join(node.url, { host }), { code: 'BAD_OPTION' });
    await work({ sticky: true });
    const task = await submit();
    await task.result();
    assert.equal(task.sticky?.host, hostname());
  });

  it('keep their tasks through a restart of the broker', async () => {
    const task = await stranded();
    await closeAgents();
    await node.stop();
    node = await startBroker({ dataDir });
    asker = await join(node.url, 'asker');
    await worker('b', asks, { sticky: false });
    assert.equal(await textOf(submit()), 'b');
    assert.equal((await read(task)).waiting?.reason, 'host');
    await worker('a');
    await until('the result', async () => (await read(task)).state === 'done');
    assert.equal((await read(task)).sticky?.host, 'a');
  });
});
