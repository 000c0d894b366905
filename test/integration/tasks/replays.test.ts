/** The order of a replay, tools, waits inside steps, and the ends of a waiting handler. */
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import type {
  Agent,
  RunningTask,
  Task,
  TaskHandler,
  TaskOptions,
  WorkOptions,
} from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';

describe('A durable handler', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let serial = 0;
  let agent: Agent;
  let seen: string[];

  async function start(
    handler: TaskHandler,
    work: WorkOptions = {},
    options: TaskOptions = {},
  ): Promise<Task> {
    await agent.work(`skill-${++serial}`, handler, { durable: true, suspendAfter: 0, ...work });
    return agent.task({ capability: `skill-${serial}` }, '', options);
  }

  /** Runs `work`, and then replays it. */
  async function twice(work: (task: RunningTask) => Promise<unknown>, options?: TaskOptions): Promise<Task> {
    const handler: TaskHandler = async (task) => {
      if (seen.push(`${await work(task)}`) === 1) await task.sleep('replay', 1e9);
    };
    const task = await start(handler, { suspendAfter: 60_000 }, options);
    await until('the first run', () => seen.length === 1);
    await task.cancel();
    await task.retry();
    await task.result();
    return task;
  }

  const child = async (task: RunningTask, ms: number): Promise<string> =>
    (await (await task.subtask({ capability: 'pause' }, `${ms}`)).result()).text();

  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('replays') });
    agent = (await join(node.url)).on('error', () => {});
    await agent.work('pause', (task) => pause(Number(task.text()), task.text()), { concurrency: 50 });
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });
  beforeEach(() => {
    seen = [];
  });

  describe('in a replay', () => {
    for (const seed of [1, 2, 3])
      it(`gets steps, subtasks, sleeps and answers in the order in which they first ended, with seed ${seed}`, async () => {
        const kinds = [
          (task: RunningTask, name: string, ms: number) => task.step(name, () => pause(ms)),
          (task: RunningTask, name: string, ms: number) =>
            task.step(name, () => pause(ms).then(() => Promise.reject(ms))).catch(() => {}),
          (task: RunningTask, name: string, ms: number) => task.sleep(name, ms),
          (task: RunningTask, name: string, ms: number) => child(task, ms + Number(name) / 100),
          (task: RunningTask, name: string) => task.ask(name),
        ];
        const handler: TaskHandler = async (task) => {
          const order: number[] = [];
          const branch = async (first: number): Promise<void> => {
            for (let n = first; n < first + 4; n++) {
              await kinds[(((n + 1) * 7919 * seed) % 11) % 5](task, `${n}`, ((n + seed) * 37) % 50);
              order.push(n);
            }
          };
          await Promise.all([0, 4, 8, 12, 16].map(branch));
          seen.push(`${order}`);
          await task.notes[Symbol.asyncIterator]().next();
        };
        const task = await start(handler, {}, { onQuestion: () => 'yes' });
        await until('the suspension', async () => (await task.refresh()).suspended?.for[0] === 'note');
        await task.send('');
        await task.result();
        assert.deepEqual(seen, [seen[0], seen[0]]);
      });

    it('has the same winner of a race, although the loser has ended too', async () => {
      await twice(async (task) => {
        const racers = [task.step('slow', () => pause(150, 'slow')), child(task, 1)];
        const winner = await Promise.race(racers);
        await Promise.all(racers);
        return winner;
      });
      assert.equal(seen[1], seen[0]);
    });

    it('waits for a branch that needs some turns between two steps', async () => {
      await twice(async (task) => {
        const quick = async (): Promise<string> => {
          await task.step('first', () => {});
          await pause(1);
          return task.step('second', () => 'quick');
        };
        const racers = [task.step('slow', () => pause(200, 'slow')), quick()];
        return (await Promise.all([Promise.race(racers), ...racers]))[0];
      });
      assert.equal(seen[1], seen[0]);
    });

    it('lets an answer win that has come before the end of a sleep, while no worker ran', async () => {
      const worker = await join(node.url);
      const handler: TaskHandler = (task) => Promise.race([task.sleep('limit', 1000), task.ask('Well?')]);
      await worker.work('race', handler, { durable: true });
      const task = await agent.task({ capability: 'race' }, '');
      await until('the question', async () => (await task.refresh()).question !== null);
      const end = Date.now() + 1000;
      await worker.drain();
      await task.answer('yes');
      const wasInTime = Date.now() < task.createdAt + 1000;
      await until('the end of the sleep', () => Date.now() > end);
      await agent.work('race', handler, { durable: true });
      assert.ok((await task.result()).text() === 'yes' || !wasInTime);
    });

    it('survives a stored error that comes before it is awaited', async () => {
      await start(async (task) => {
        const failing = task.step('picture', () =>
          until('the catch', () => seen.length > 0).then(() => Promise.reject(new Error('None.'))),
        );
        await pause(20);
        seen.push('awaits');
        await failing.catch(() => {});
        await task.sleep('pause', 300);
      }).then((task) => task.result());
      assert.deepEqual(seen, ['awaits', 'awaits']);
    });

    it('stores no order of subtasks if that can no longer matter', async () => {
      const task = await start((task) => Promise.all([1, 2, 3].map((ms) => child(task, ms))), {
        suspendAfter: 60_000,
      });
      for await (const { checkpoint } of task) assert.notEqual(checkpoint?.name, '@ended');
    });
  });

  describe('with tool()', () => {
    it('runs equal calls once each, with a key of their own, whatever their ids and the order of fields', async () => {
      const keys: string[] = [];
      await twice(async (task) => {
        const input =
          seen.length === 0 ? { order: 17, to: { a: 1, b: 2 } } : { to: { b: 2, a: 1 }, order: 17 };
        const refund = (id?: string) => task.tool('refund', input, (key) => keys.push(key), { id });
        return [
          await refund(`${Math.random()}`),
          await task.step('outer', () => refund()),
          await refund('same'),
          await refund('same'),
        ];
      });
      assert.deepEqual([seen, new Set(keys).size], [['1,2,3,4', '1,2,3,4'], 4]);
    });

    it('keeps its key in each try, and its result in each try of the enclosing step', async () => {
      const keys: string[] = [];
      const retry = { base: 1 };
      const task = await start((task) => {
        const flaky = (key: string) => assert.ok(keys.push(key) > 1);
        const outer = async (): Promise<void> => {
          await task.tool('refund', 17, flaky, { id: `${Math.random()}`, retry });
          assert.ok(seen.push('try') > 1);
        };
        return task.step('outer', outer, { retry });
      });
      await task.result();
      assert.deepEqual(keys, [keys[0], keys[0]]);
    });

    it('refuses wrong arguments', async () => {
      const task = await start(async (task) => {
        const none = () => {};
        for (const args of [
          ['@a', 1, none],
          ['a'.repeat(81), 1, none],
          ['a', 1n, none],
          ['a', none],
          ['a', 1, none, { id: 1 }],
          ['a', 1, none, { name: 1 }],
        ])
          await assert.rejects(task.tool(...(args as Parameters<RunningTask['tool']>)), {
            code: 'BAD_OPTION',
          });
      });
      await task.result();
    });
  });

  it('frees its slot and stops its clock while a step waits, and keeps its worker', async () => {
    const capability = `skill-${serial + 1}`;
    const inner = async (task: RunningTask): Promise<unknown> => [
      (await (await task.subtask({ capability }, 'child')).result()).text(),
      await task.ask('Delete it?'),
    ];
    const handler: TaskHandler = (task) =>
      task.text() || task.step('outer', () => task.step('inner', () => seen.push('ran') && inner(task)));
    const task = await start(handler, { timeout: 1000 });
    await until('the question', async () => (await task.refresh()).question !== null);
    await until('the end of the timeout', () => Date.now() > task.startedAt! + 1200);
    await task.answer('yes');
    assert.deepEqual([(await task.result()).json(), seen], [['child', 'yes'], ['ran']]);
  });

  for (const [end, code] of [
    ['cancel', 'TASK_CANCELLED'],
    ['deadline', 'TASK_FAILED'],
  ])
    it(`gets the ${end} while it waits`, async () => {
      const handler: TaskHandler = async (task) => {
        for (const wait of await Promise.allSettled([task.ask('Go on?'), task.sleep('pause', 1e9)]))
          seen.push((wait as PromiseRejectedResult).reason.code);
      };
      const task = await start(
        handler,
        { suspendAfter: 60_000 },
        { deadline: end === 'cancel' ? undefined : 1000 },
      );
      await until('the question', async () => (await task.refresh()).steps > 2);
      if (end === 'cancel') await task.cancel();
      await until('the end of the waits', () => seen.length === 2);
      assert.deepEqual(seen, [code, code]);
    });

  for (const [what, value] of [
    ['is no data', new Map()],
    ['is too large', 'x'.repeat(17 * 2 ** 20)],
  ])
    it(`is not tried again after a result that ${what}`, async () => {
      const retry = { base: 1 };
      const mail = () => seen.push('mail') && value;
      const task = await start(
        (task) => task.step('outer', () => task.step('mail', mail, { retry }), { retry }),
        {},
        { retry },
      );
      await assert.rejects(task.result(), { code: 'TASK_FAILED' });
      assert.deepEqual([seen, task.attempts], [['mail'], 1]);
    });
});
