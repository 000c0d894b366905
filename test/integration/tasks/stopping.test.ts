/** Tasks that are cancelled or failed for good, and workers that stop. Tests that take seconds are in chaos/task-waits. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { Agent, RunningTask, Task } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, nameOn, startBroker } from '../broker/node.js';

const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
const reaches = (task: Task, state: string): Promise<void> =>
  until(state, async () => (await task.refresh()).state === state);

describe('Tasks that stop', () => {
  let node: RunningNode;
  let serial = 0;
  let capability: string;
  let to: { capability: string };
  let asker: Agent;
  let worker: Agent;

  before(async () => {
    node = await startBroker({ dataDir: tempDir('stopping'), retryBase: 1 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    capability = `skill-${++serial}`;
    to = { capability };
    asker = await join(node.url, nameOn(0, `asker-${serial}`));
    worker = await join(node.url, nameOn(1, `worker-${serial}`));
  });
  afterEach(closeAgents);

  it('run again after a cancel, with their payload', async () => {
    const task = await asker.task(to, 'change 17', { waitForWorker: true });
    await task.cancel();
    await worker.work(capability, (one) => one.text());
    await task.retry();
    assert.equal(await textOf(task), 'change 17');
    for await (const step of task)
      if (step.kind === 'retry')
        assert.deepEqual(step.json(), { cause: 'cancelled', message: 'The task was cancelled.' });
  });

  it('end at fail() despite retry, with the message of a plain object', async () => {
    await worker.work(capability, (task) => task.fail({ status: 400, message: 'Bad prompt.' }));
    const task = await asker.task(to, '', { retry: true });
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /Bad prompt\.$/ });
    assert.equal(task.attempts, 1);
  });

  it('show a thrown object without a message as JSON', async () => {
    await worker.on('error', () => {}).work(capability, () => Promise.reject({ status: 400 }));
    await assert.rejects(textOf(asker.task(to, '')), /\{"status":400\}/);
  });

  it('free their key only when the cancelled handler has ended', async () => {
    const events: string[] = [];
    const handler = async (task: RunningTask): Promise<void> => {
      events.push(`${task.text()} begins`);
      if (task.text() !== 'first') return;
      await once(task.signal, 'abort');
      // The queue has reached a task behind the second one.
      await textOf(asker.task(to, 'keyless'));
      events.push('first ends');
    };
    await worker.work(capability, handler, { concurrency: 4 });
    const first = await asker.task(to, 'first', { key: 'chat' });
    await until('the handler runs', () => events.length > 0);
    const second = await asker.task(to, 'second', { key: 'chat' });
    await first.cancel();
    await second.result();
    assert.deepEqual(events, ['first begins', 'keyless begins', 'first ends', 'second begins']);
  });

  it('free their key only when a handler that called fail() has cleaned up', async () => {
    const events: string[] = [];
    const handler = async (task: RunningTask): Promise<void> => {
      events.push(`${task.text()} begins`);
      if (task.text() !== 'first') return;
      await task.fail('Bad prompt.').catch(() => assert.rejects(first.then(textOf)));
      await textOf(asker.task(to, 'keyless'));
      events.push('first ends');
    };
    const options = { key: 'chat', waitForWorker: true };
    const first = asker.task(to, 'first', options);
    const second = await asker.task(to, 'second', options);
    await worker.work(capability, handler, { concurrency: 4 });
    await second.result();
    assert.deepEqual(events, ['first begins', 'keyless begins', 'first ends', 'second begins']);
  });

  describe('with subtasks', () => {
    it('pass their priority on, unless the child has its own', async () => {
      await worker.work(capability, (task) => {
        if (task.text() === 'child') return task.job.priority;
        const children = [{}, { priority: 'low' } as const].map((options) =>
          task.subtask(to, 'child', options),
        );
        return Promise.all(children.map(textOf));
      });
      assert.equal(await textOf(asker.task(to, '', { priority: 'critical' })), '["critical","low"]');
    });

    for (const path of [['child'], ['middle', 'child']])
      it(`refuse to wait for a descendant at depth ${path.length} that has their key`, async () => {
        await worker
          .on('error', () => {})
          .work(capability, (task) => {
            const [next, ...rest] = task.json<string[]>();
            return next && textOf(task.subtask(to, rest, next === 'child' ? { key: 'customer' } : {}));
          });
        await assert.rejects(textOf(asker.task(to, path, { key: 'customer' })), /has the key of the task/);
      });

    it('leave a child with their key to run after them', async () => {
      const ended: string[] = [];
      await worker.work(capability, async (task) => {
        if (task.text() === 'parent') await task.subtask(to, 'child', { key: 'customer' });
        ended.push(task.text());
      });
      await asker.task(to, 'parent', { key: 'customer' });
      await until('both have run', () => ended.length === 2);
      assert.deepEqual(ended, ['parent', 'child']);
    });

    it('get their children served by a worker that drains, which takes nothing else', async () => {
      const stage = { capability: `${capability}-stage` };
      let foreign!: Task;
      await worker.work(stage.capability, async (task) => {
        // The mailbox has heard of the drain by now, because that came before the first child.
        foreign ??= await asker.task(stage, 'foreign');
        return textOf(task.subtask(worker.agentId, task.text()));
      });
      await worker.work((task) => task.text());
      await worker.work(capability, async (task) => {
        await task.ask('Begin?');
        const children = await Promise.all(
          ['a', 'b', 'c'].map((part) => task.subtask(stage, part, { key: 'k' })),
        );
        return (await Promise.all(children.map(textOf))).join('');
      });
      const task = await asker.task(to, '');
      await reaches(task, 'asking');
      const drained = worker.drain();
      await task.answer('yes');
      await drained;
      assert.deepEqual([await textOf(task), task.attempts], ['abc', 1]);
      assert.deepEqual([(await foreign.refresh()).state, foreign.attempts], ['waiting', 0]);
    });

    it('finish a recursion in stop()', async () => {
      const work = await worker.work(capability, async (task) => {
        const depth = task.json<number>();
        if (depth === 0) await task.ask('Begin?');
        return depth === 3 ? 'bottom' : textOf(task.subtask(to, depth + 1));
      });
      const task = await asker.task(to, 0);
      await reaches(task, 'asking');
      await Promise.all([work.stop(), task.answer('yes')]);
      assert.equal(await textOf(task), 'bottom');
    });
  });
});
