/** Workers whose tasks take long: after an outage, under a `timeout`, in a deploy, and at their own end. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import type { Agent, RunningTask, Task, TaskOptions } from '../../../lib/client/index.js';
import { LONG_TRIAL } from '../../../lib/queues/breaker.js';
import { sleep } from '../../../lib/repeating.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, nameOn, startBroker } from '../broker/node.js';

const PROGRAM = fileURLToPath(new URL('exiting-program.js', import.meta.url));
const forever = (): Promise<never> => new Promise(() => {});

describe('A worker of long tasks', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let asker: Agent;
  let capability: string;
  let serial = 0;

  const agent = async (): Promise<Agent> =>
    (await join(node.url, { agentId: nameOn(++serial % 2, `agent-${serial}`, 2) })).on('error', () => {});
  const submit = (options: TaskOptions = {}): Promise<Task> => asker.task({ capability }, '', options);

  before(async () => {
    node = await startBroker({ dataDir: tempDir('long-runs'), shards: 2 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    asker = await agent();
    capability = `research${++serial}`;
  });
  afterEach(closeAgents);

  it('fills its places after an outage on either shard, although no task ends or has an event', async () => {
    let running = 0;
    for (const worker of [await agent(), await agent()]) {
      let isDown = true;
      worker.on('breaker', () => (isDown = false));
      const handler = (): Promise<never> => {
        if (isDown) throw new Error('The provider is down.');
        running++;
        return forever();
      };
      await worker.work(capability, handler, { concurrency: 4, breaker: { failures: 2, coolDown: 100 } });
    }
    await Promise.all(Array.from({ length: 16 }, () => submit({ retry: { base: 1, maxAttempts: 9 } })));
    await until('8 running tasks', () => running === 8);
  });

  it('is back beside a healthy worker as soon as its probe has stored some steps', async () => {
    let isBusy = false;
    await (await agent()).work(capability, () => new Promise(() => (isBusy = true)));
    await submit();
    await until('a busy worker', () => isBusy);
    const states: string[] = [];
    let turns = 0;
    const handler = async (task: RunningTask): Promise<void> => {
      if (task.attempt === 1) throw new Error('The provider is down.');
      while (!states.includes('closed')) await task.step(`turn ${++turns}`, () => sleep(100));
    };
    const worker = (await agent()).on('breaker', ({ state }) => void states.push(state));
    await worker.work(capability, handler, { durable: true, breaker: { failures: 1, coolDown: 100 } });
    await (await submit({ retry: { base: 1 } })).result();
    assert.ok(turns < LONG_TRIAL / 100 - 10, `${turns} turns`);
  });

  it('counts the timeout of a durable handler from its last checkpoint', async () => {
    const handler = async (task: RunningTask): Promise<void> => {
      for (let turn = 0; turn < 10; turn++) await task.step(`turn ${turn}`, () => sleep(200));
      await task.step('hang', forever);
    };
    await (await agent()).work(capability, handler, { durable: true, timeout: 1500 });
    const task = await submit();
    await assert.rejects(
      task.result(),
      /neither ended nor stored a checkpoint within its timeout of 1500 ms/,
    );
    assert.equal(task.steps, 12);
  });

  it('names a failed task in its error event, and a subtask by its address too', async () => {
    const messages: string[] = [];
    let address: string | null = null;
    const worker = (await agent()).on('error', ({ message }) => void messages.push(message));
    await worker.work(capability, (task) => {
      if (task.id === 'trip')
        return task.subtask({ capability }, '', { id: 'room' }).then((one) => one.result());
      address = task.address;
      throw new Error('No bed.');
    });
    await assert.rejects((await submit({ id: 'trip' })).result());
    await until('both errors', () => messages.length === 2);
    assert.deepEqual(messages.sort(), [
      `An attempt of the task room (${address}) failed: No bed.`,
      'An attempt of the task trip failed: The task room has failed: No bed.',
    ]);
  });

  describe('that is not durable', () => {
    let charges: number;
    const plain = (): void => void charges++;
    const serveDurably = async (): Promise<Agent> => {
      const worker = await agent();
      const handler = async (task: RunningTask): Promise<unknown> => {
        await task.step('charge', plain);
        if (task.text() === 'fail') throw new Error('No truck.');
        return task.ask('Ship?');
      };
      await worker.work(capability, handler, { durable: true, suspendAfter: 0 });
      return worker;
    };

    beforeEach(() => {
      charges = 0;
    });

    it('leaves a task with checkpoints to a durable worker, which uses no attempt', async () => {
      const first = await serveDurably();
      const task = await submit({ key: 'ann' });
      await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
      await first.close();
      const old = await agent();
      await old.work(capability, plain, { concurrency: 8 });
      // The durable worker takes the task only after the plain one has had it.
      const accept = async (): Promise<boolean> => (await task.refresh()).worker === old.agentId;
      await (await agent()).work(
        capability,
        (one) => one.step('charge', plain).then(() => one.ask('Ship?')),
        {
          durable: true,
          accept,
        },
      );
      await task.answer('yes');
      assert.deepEqual([(await task.result()).text(), charges, task.attempts], ['yes', 1, 1]);
    });

    it('stops such a task if no worker is durable, until a fresh retry', async () => {
      const first = await serveDurably();
      const task = await asker.task({ capability }, 'fail');
      await assert.rejects(task.result(), /No truck/);
      await first.close();
      await (await agent()).work(capability, plain);
      await task.retry();
      await assert.rejects(task.result(), /REPLAY_DIVERGED: The task has checkpoints, but .* is not durable/);
      assert.equal(charges, 1);
      await task.retry({ fresh: true });
      await task.result();
      assert.equal(charges, 2);
    });
  });

  for (const way of ['checkReplay', 'drain'])
    it(`lets its process end after a suspension by ${way}(), and no handler or client goes on`, async () => {
      const { stdout } = await promisify(execFile)(process.execPath, [PROGRAM, node.url, way], {
        timeout: 50_000,
      });
      assert.equal(stdout, 'closed\n');
    });
});
