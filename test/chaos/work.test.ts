/** `GET /v1/work`, and the reasons why tasks wait. Each check asks both nodes, so one answer crosses the mesh. */
import assert from 'node:assert/strict';
import { isDeepStrictEqual } from 'node:util';
import type { Agent } from '../../lib/client/index.js';
import type { ActivityPage } from '../../lib/telemetry/activity.js';
import type { WorkPage, WorkRow } from '../../lib/telemetry/work.js';
import type { TaskPage, TaskRecord, Waiting } from '../../lib/wire/task.js';
import { FIRST_SHARD } from '../../ops/programs.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, pidOf } from '../integration/broker/node.js';
import { hold, untilQuota } from '../integration/broker/quota-users.js';
import { call, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('the summary of work, and why tasks wait', function () {
  this.timeout(60_000);
  const nodes: RunningNode[] = [];
  let root: string;
  let asker: Agent;
  let worker: Agent;

  before(async () => {
    const options = { routes: OPS_ROUTES, mesh: FIRST_SHARD };
    for (const node of ['a', 'b']) {
      const join = nodes[0]?.meshAddresses ?? [];
      nodes.push(
        await startSecured(
          { meshPort: 0, node, dataDir: tempDir(node), join, breakerCoolDown: 60_000 },
          options,
        ),
      );
    }
    root = await tokenFor('root', { admin: true, subscribe: ['_capability.*'] });
    [asker, worker] = await Promise.all([joinWith(nodes[0], 'asker'), joinWith(nodes[0], 'worker')]);
    worker.on('error', () => {});
  });
  after(async () => {
    await closeAgents();
    await Promise.all(nodes.map((node) => node.kill()));
  });

  const get = async <T>(path: string, node = nodes[0], token = root) =>
    (await call(node, token, `GET /v1/${path}`)).body as T;
  const submit = (capability: string, options = {}, input = '') =>
    asker.task({ capability }, input, { waitForWorker: true, ...options });
  const fail = (message: unknown): never => {
    throw new Error(String(message));
  };

  async function untilRow(capability: string, holds: (row: WorkRow) => unknown): Promise<WorkRow> {
    let row: WorkRow | undefined;
    for (const node of nodes)
      await until(
        () => `another row than ${JSON.stringify(row)}`,
        async () => {
          row = (await get<WorkPage>('work', node)).rows.find(({ to }) => to === `capability:${capability}`);
          return Boolean(row && holds(row));
        },
      );
    return row!;
  }

  const untilCause = (capability: string, wanted: Waiting['reason']) =>
    untilRow(capability, ({ causes }) => causes[0]?.reason === wanted);

  async function waits({ id }: { id: string }, reason: Waiting['reason']): Promise<Waiting> {
    let task: TaskRecord | undefined;
    for (const node of nodes)
      await until(
        () => `${reason} in ${JSON.stringify(task)}`,
        async () => {
          ({ task } = await get<{ task: TaskRecord }>(`tasks/${id}`, node));
          const [listed] = (await get<TaskPage>(`tasks?id=${id}`, node)).tasks;
          return task?.waiting?.reason === reason && listed?.waiting?.reason === reason;
        },
      );
    return task!.waiting!;
  }

  it('names a missing worker, but takes a delay for no trouble', async () => {
    const { until } = await waits(await submit('idle', { delay: 3_600_000 }), 'delay');
    assert.ok(Math.abs(until! - Date.now() - 3_600_000) < 60_000);
    await untilRow('idle', ({ causes }) => causes.length === 0);
    await waits(await submit('idle'), 'no-worker');
    assert.equal((await untilCause('idle', 'no-worker')).counts.waiting, 2);
  });

  it('names busy workers, a key and a pause', async () => {
    let finish!: () => void;
    const finished = new Promise<void>((resolve) => {
      finish = resolve;
    });
    await worker.work('slow', () => finished, { concurrency: 1 });
    await submit('slow', { key: 'k' });
    const blocked = await submit('slow', { key: 'k' });
    assert.equal((await waits(blocked, 'key')).name, 'k');
    const withoutPayloads = await tokenFor('viewer', { admin: 'read', subscribe: [] });
    const { task } = await get<{ task: TaskRecord }>(`tasks/${blocked.id}`, nodes[1], withoutPayloads);
    assert.deepEqual(task.waiting, { reason: 'key' });
    const last = await submit('slow');
    await waits(last, 'busy');
    await untilRow('slow', ({ counts, causes }) => counts.working === 1 && causes.length === 0);
    await until(
      'the order',
      async () =>
        (await call(nodes[0], root, 'POST /v1/recovery/route-around?mailbox=capability:slow')).status === 200,
    );
    await waits(last, 'pause');
    await untilCause('slow', 'pause');
    finish();
  });

  it('names a backoff and an open breaker, with the error, before any task has failed', async () => {
    await worker.work('search', () => fail('The model answered 500.'));
    const retry = { base: 3_600_000, cap: 3_600_000 };
    assert.ok((await waits(await submit('search', { retry }), 'backoff')).until! > Date.now());
    for (let i = 0; i < 10; i++) await submit('search', { retry });
    assert.equal((await waits(await submit('search'), 'breaker')).name, 'worker');
    assert.match((await untilCause('search', 'breaker')).lastError!, /answered 500/);
    const [agent] = (await get<ActivityPage>('activity?search=worker', nodes[1])).agents;
    assert.deepEqual(agent.openBreakers, ['capability:search']);
    await until('the entry', async () =>
      /its handler reported an error/.test(JSON.stringify(await get('recovery'))),
    );
  });

  it('names the quota for each of its waiters, and then gives durations and tokens', async () => {
    const quota = { name: 'model', concurrency: 1 };
    const release = await hold(asker, quota);
    await worker.work(
      'write',
      (task) => task.withQuota(quota, () => task.addUsage({ model: 'm', input: 30, output: 12 })),
      { concurrency: 20 },
    );
    await Promise.all(Array.from({ length: 20 }, () => submit('write')));
    await untilQuota(nodes[0], quota, 1, 20);
    for (const node of nodes)
      await until('20 reasons', async () => {
        const { tasks } = await get<TaskPage>('tasks?capability=write&state=working', node);
        return (
          tasks.filter(({ waiting }) => isDeepStrictEqual(waiting, { reason: 'quota', name: 'model' }))
            .length === 20
        );
      });
    await untilCause('write', 'quota');
    release();
    const { recent, causes } = await untilRow('write', ({ counts }) => counts.done === 20);
    assert.deepEqual([recent!.tokens, recent!.median > 0, causes], [42, true, []]);
  });

  it('groups errors as their lists do, in memory and in the archive, until a retry', async () => {
    let isDown = true;
    await worker.work('parse', (task) => isDown && fail(task.text()), { breaker: false });
    await worker.work('plan', (task) =>
      task.subtask({ capability: 'parse' }, task.text(), { id: 'child' }).then((one) => one.result()),
    );
    const first = await submit('parse', {}, 'Request req_8f3a failed after 1.5 s');
    await submit('parse', {}, 'Request req_77 failed after 20 s');
    await submit('plan', {}, 'Request 3b-ac failed after 3 s');
    await submit('parse', {}, `Request 4 failed after 3 s ${'é '.repeat(200)}`);
    const agrees = async (...sizes: number[]): Promise<void> => {
      const { errors, counts } = await untilRow('parse', (row) =>
        isDeepStrictEqual(
          row.errors!.map(({ count }) => count),
          sizes,
        ),
      );
      const failed = 'tasks?capability=parse&state=failed';
      assert.equal((await get<TaskPage>(failed)).tasks.length, counts.failed);
      for (const { filter, count } of errors!)
        assert.equal(
          (await get<TaskPage>(`${failed}&error=${encodeURIComponent(filter)}`)).tasks.length,
          count,
        );
    };
    await agrees(3, 1);
    await until('the archive', async () => {
      const { mailboxes } = await get<{ mailboxes: { name: string; bytes: number }[] }>('mailboxes');
      return mailboxes.find(({ name }) => name === 'capability:parse')?.bytes === 0;
    });
    await agrees(3, 1);
    await untilRow('parse', ({ failing }) => failing?.failed === 4);
    isDown = false;
    await call(nodes[0], root, `POST /v1/tasks/${first.id}/retry`);
    await agrees(2, 1);
  });

  it('shows an admin only its topics, and errors only with payloads', async () => {
    await worker.work('secret', (task) => fail(task.text()));
    for (let i = 0; i < 3; i++) await submit('secret', {}, 'classified');
    await untilRow('secret', ({ lastError }) => lastError);
    const page = await get<WorkPage>(
      'work',
      nodes[1],
      await tokenFor('team', { admin: ['_capability.secret'], subscribe: [] }),
    );
    assert.deepEqual([page.rows.length, page.totals.failed, page.rows[0].errors], [1, 3, null]);
    assert.doesNotMatch(JSON.stringify(page), /classified/);
    assert.equal(
      (await call(nodes[0], await tokenFor('user', { publish: ['a'] }), 'GET /v1/work')).status,
      403,
    );
  });

  it('names a shard that does not answer', async () => {
    process.kill(pidOf(nodes[1], 1), 'SIGKILL');
    await until('the gap', async () => (await get<WorkPage>('work')).missing.includes('1@b'));
  });
});
