/** `tenantConcurrency` on a node with two shards. chaos/tenant-concurrency.test.ts has the crashes. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Agent, RunningTask, Task, TaskOptions } from '../../../lib/client/index.js';
import { TaskLine } from '../../../lib/client/tasks/task-line.js';
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, fetchPage, join, startBroker } from '../broker/node.js';
import { Run } from '../cli/run.js';

const ONE = { tenant: 'acme', tenantConcurrency: 1 };
const STAYS = { suspendAfter: 60_000 };

describe('tenantConcurrency', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let serial = 0;
  let to: { capability: string };
  let asker: Agent;
  let worker: Agent;
  /** The ids of the tasks that have come to `hold`, and the functions that let them go on. */
  let held: Map<string, () => void>;

  const submit = (id: string, options: TaskOptions = ONE): Promise<Task> =>
    asker.task(to, '', { id, ...options });
  const hold = ({ id }: RunningTask): Promise<void> => new Promise((resolve) => held.set(id, resolve));
  const untilHeld = (id: string): Promise<void> => until(`the task ${id}`, () => held.has(id));
  const recordOf = async ({ address }: Task): Promise<TaskRecord> =>
    JSON.parse((await fetchPage(node, `/v1/tasks/${address}`)).body).task;
  const untilWaitsForTenant = (task: Task): Promise<void> =>
    until('the reason tenant', async () => (await recordOf(task)).waiting?.reason === 'tenant');

  /** Other tenants take turns with the limited one, so a task of that one would begin before these have ended. */
  async function runOtherTenant(): Promise<void> {
    for (const id of ['other-1', 'other-2']) await (await submit(id, { tenant: 'globex' })).result();
  }

  async function command(...words: string[]): Promise<string> {
    const run = new Run([...words, '--url', node.url]);
    await run.exit();
    return run.out + run.err;
  }

  before(async () => {
    node = await startBroker({ dataDir: tempDir('tenant-concurrency') });
  });
  after(() => node.stop());
  beforeEach(async () => {
    [to, held] = [{ capability: `job-${++serial}` }, new Map()];
    [asker, worker] = await Promise.all([join(node.url, `asker-${serial}`), join(node.url)]);
  });
  afterEach(async () => {
    mock.restoreAll();
    for (const release of held.values()) release();
    await closeAgents();
  });

  it("keeps a tenant's further tasks from the worker, says why, and lets other tenants pass", async () => {
    await worker.work(to.capability, (task) => (task.tenant === 'acme' ? hold(task) : 'ok'), {
      concurrency: 2,
    });
    const tasks = await Promise.all(['a', 'b', 'c'].map((id) => submit(id)));
    await untilHeld('a');
    await runOtherTenant();
    assert.deepEqual([...held.keys()], ['a']);
    const { waiting, tenantConcurrency } = await recordOf(tasks[1]);
    assert.deepEqual([waiting, tenantConcurrency], [{ reason: 'tenant', name: 'acme' }, 1]);
    const shown = await command('task', 'show', tasks[1].address);
    assert.match(shown, /the tenant acme runs as many tasks as tenantConcurrency allows/);
    assert.match(shown, /limit:? +1 task of its tenant at a time/);
    for (const id of ['a', 'b', 'c']) {
      await untilHeld(id);
      assert.equal([...held.keys()].at(-1), id);
      held.get(id)!();
    }
    await tasks[2].result();
  });

  for (const durable of [false, true])
    it(`lets ${durable ? 'durable' : 'plain'} parents await subtasks in their own mailbox, within the limit`, async () => {
      let [running, most] = [0, 0];
      const work = async (): Promise<void> => {
        most = Math.max(most, ++running);
        await until('two handlers at once', () => most >= 2);
        await sleep(10);
        running--;
      };
      const handler = async (task: RunningTask): Promise<void> => {
        await work();
        if (task.text() === 'child') return;
        const children = await Promise.all(['x', 'y'].map((id) => task.subtask(to, 'child', { id })));
        assert.equal(children[0].tenantConcurrency, 2);
        await Promise.all(children.map((child) => child.result()));
        await work();
      };
      await worker.work(to.capability, handler, { concurrency: 20, durable });
      const options = { tenant: 'acme', tenantConcurrency: 2 };
      await Promise.all([...'abcdefgh'].map(async (id) => (await submit(id, options)).result()));
      assert.equal(most, 2);
    });

  for (const durable of [false, true])
    it(`lets a ${durable ? 'durable' : 'plain'} handler go on only when a place is free, however long that takes`, async () => {
      const leaf = { capability: `leaf-${serial}` };
      await worker.work(leaf.capability, hold);
      const handler = async (task: RunningTask): Promise<void> => {
        if (task.id === 'asks') await task.ask('Go on?');
        if (task.id === 'parent') await (await task.subtask(leaf, '', { id: 'child' })).result();
        await hold(task);
      };
      await worker.work(to.capability, handler, { concurrency: 5, durable, ...(durable && STAYS) });
      const [asks, parent, busy] = await Promise.all(
        ['asks', 'parent', 'busy', 'new'].map((id) => submit(id)),
      );
      await Promise.all([untilHeld('busy'), untilHeld('child')]);
      held.get('child')!();
      await untilWaitsForTenant(parent);
      await asks.answer('yes');
      await untilWaitsForTenant(asks);
      // The home holds a read for some seconds, and then lets the worker read again. The place comes in between.
      const { call } = TaskLine.prototype;
      const { promise: hasBusyEnded, resolve: letRead } = Promise.withResolvers<void>();
      const reading = new Set<string>();
      mock.method(
        TaskLine.prototype,
        'call',
        async function (this: TaskLine, read: ReadCall, options?: object) {
          const { task } = read.parent ?? read;
          if ((read.wait || read.place) && [asks.address, parent.address].includes(task)) {
            reading.add(task);
            await hasBusyEnded;
          }
          return call.call(this, read, options);
        },
      );
      await until('further reads', () => reading.size === 2);
      held.get('busy')!();
      await busy.result();
      letRead();
      for (const id of ['parent', 'asks', 'new']) {
        await untilHeld(id);
        assert.equal([...held.keys()].filter((one) => one !== 'child').at(-1), id);
        held.get(id)!();
      }
    });

  it('frees the place of a task that waits for a promise inside a step', async () => {
    const handler = async (task: RunningTask): Promise<unknown> => {
      if (task.id === 'waits') return task.step('wait', () => task.promise('paid'));
      await worker.resolve(to, 'paid', 'value', { allTenants: true });
      await hold(task);
    };
    await worker.work(to.capability, handler, { concurrency: 5, durable: true, ...STAYS });
    const [waits] = await Promise.all(['waits', 'resolves'].map((id) => submit(id)));
    await untilHeld('resolves');
    await untilWaitsForTenant(waits);
    held.get('resolves')!();
    assert.equal((await waits.result()).text(), 'value');
  });

  it('counts a durable handler while one branch works and others wait', async () => {
    const handler = async (task: RunningTask): Promise<void> => {
      if (task.id === 'next') await hold(task);
      if (task.id !== 'branches') return;
      const child = await task.subtask({ capability: 'absent' }, '', { waitForWorker: true });
      await Promise.all([
        task.step('work', () => hold(task)),
        child.result(),
        task.promise('p'),
        task.ask('?'),
      ]);
    };
    await worker.work(to.capability, handler, { concurrency: 5, durable: true, ...STAYS });
    const [branches] = await Promise.all(['branches', 'next'].map((id) => submit(id)));
    await untilHeld('branches');
    await until('the question', async () => (await branches.refresh()).state === 'asking');
    await runOtherTenant();
    assert.deepEqual([...held.keys()], ['branches']);
    held.get('branches')!();
    await untilHeld('next');
  });

  it('counts a cancelled handler until it has ended', async () => {
    await worker.work(to.capability, (task) => (task.tenant === 'acme' ? hold(task) : 'ok'), {
      concurrency: 5,
    });
    const [cancelled] = await Promise.all(['cancelled', 'next'].map((id) => submit(id)));
    await untilHeld('cancelled');
    const since = performance.now();
    await cancelled.cancel();
    await runOtherTenant();
    // The home waits 5 s for a handler.
    assert.ok(!held.has('next') || performance.now() - since >= 5000);
    held.get('cancelled')!();
    await untilHeld('next');
  });

  it('lets a parent have the slot of a plain handler that asks', async () => {
    const leaf = { capability: `leaf-${serial}` };
    await worker.work(leaf.capability, hold);
    await worker.work(to.capability, async (task) => {
      if (task.id === 'asks') await task.ask('Go on?');
      else await (await task.subtask(leaf, '', { id: 'child' })).result().then(() => hold(task));
    });
    const [parent, asks] = await Promise.all(['parent', 'asks'].map((id) => submit(id)));
    await until('the question', async () => (await asks.refresh()).state === 'asking' && held.has('child'));
    held.get('child')!();
    await untilHeld('parent');
    await asks.answer('yes');
    await untilWaitsForTenant(asks);
    held.get('parent')!();
    await Promise.all([parent.result(), asks.result()]);
  });

  it("passes the tenant's latest limit to subtasks, and none to clean-ups or to another tenant", async () => {
    const leaf = { capability: `leaf-${serial}` };
    const limits: unknown[] = [];
    await worker.work(leaf.capability, () => {});
    await worker.work(to.capability, async (task) => {
      if (task.id !== 'parent') return;
      await hold(task);
      await task.onCancel(leaf, '', { id: 'undo' });
      for (const tenant of [undefined, 'globex'])
        limits.push((await task.subtask(leaf, '', { id: `for-${tenant}`, tenant })).tenantConcurrency);
      await task.ask('Cancel me');
    });
    const parent = await submit('parent', { ...ONE, tenantConcurrency: 9 });
    await untilHeld('parent');
    await submit('later', { ...ONE, tenantConcurrency: 2 });
    held.get('parent')!();
    await until('the question', async () => (await parent.refresh()).state === 'asking');
    await parent.cancel();
    const cleanUps = async (): Promise<TaskRecord[]> =>
      JSON.parse((await fetchPage(node, `/v1/tasks?parent=${parent.address}&id=undo`)).body).tasks;
    await until('the clean-up', async () => (await cleanUps()).length > 0);
    assert.deepEqual([...limits, (await cleanUps())[0].tenantConcurrency], [2, undefined, undefined]);
  });

  it('is an option of the command line and of schedules', async () => {
    await worker.work(to.capability, () => 'ok');
    const schedule = await asker.schedule('nightly', to, '', { every: 86_400_000, tenantConcurrency: 4 });
    assert.equal((await schedule.run()).tenantConcurrency, 4);
    assert.match(
      await command('task', 'run', to.capability, 'x', '--id=cli', '--tenant-concurrency=3'),
      /ok/,
    );
    assert.equal(JSON.parse((await fetchPage(node, '/v1/tasks/cli')).body).task.tenantConcurrency, 3);
  });

  it("refuses a bad value, and an agent's own mailbox", async () => {
    const refusal = { code: 'BAD_OPTION', message: /tenantConcurrency/ };
    for (const tenantConcurrency of [0, 1.5, 1_000_001, '3' as never])
      await assert.rejects(submit('bad', { tenantConcurrency }), refusal);
    await assert.rejects(asker.task(worker.agentId, '', ONE), refusal);
  });
});
