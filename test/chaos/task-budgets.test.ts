/** Usage and budgets of whole trees, on four shards and on three nodes, while brokers die. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import type { Agent, RunningTask, Task, TaskOptions } from '../../lib/client/index.js';
import { closeAgents, join, metric } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { untimed } from '../support/untimed.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const CALL = { model: 'large', input: 100, output: 20 };

async function connect(url: string, agentId: string): Promise<Agent> {
  const agent = await join(url, { agentId, reconnect: { minDelay: 10, maxDelay: 100 } });
  return agent.on('error', () => {}).on('disconnect', () => {});
}

async function callModel(task: RunningTask, model = CALL.model): Promise<void> {
  await task.checkBudget();
  await task.addUsage({ ...CALL, model });
}

async function delegate(
  task: RunningTask,
  capability: string,
  id: string,
  options?: TaskOptions,
): Promise<void> {
  await (await task.subtask({ capability }, 'x', { id, ...options })).result();
}

async function failsByBudget(task: Task, message: RegExp): Promise<void> {
  await assert.rejects(task.result(), { code: 'TASK_FAILED', message });
  assert.equal(task.error?.cause, 'budget');
}

/** Each of 30 leaves calls a model twice, and waits for `between` in the middle. Resolves with the root. */
async function startTree(agent: Agent, between: Promise<void>, options: TaskOptions): Promise<Task> {
  const fanOut = (capability: string, length: number) => async (task: RunningTask) => {
    await Promise.all(Array.from({ length }, (_, i) => delegate(task, capability, `part-${i}`)));
  };
  const leaf = async (task: RunningTask): Promise<void> => {
    await task.step('first', () => callModel(task));
    await between;
    await task.step('second', () => callModel(task, 'small'));
  };
  await agent.work('trunk', fanOut('branch', 3), { durable: true });
  await agent.work('branch', fanOut('leaf', 10), { durable: true });
  await agent.work('leaf', leaf, { durable: true, concurrency: 30 });
  const root = await agent.task({ capability: 'trunk' }, 'x', options);
  await until('the first calls', async () => (await root.refresh()).usage?.calls === 30, PATIENT);
  return root;
}

function gate(): [Promise<void>, () => void] {
  let open!: () => void;
  return [new Promise((resolve) => (open = resolve)), () => open()];
}

describe('Usage and budgets', () => {
  let broker: Broker;
  let agent: Agent;

  before(async () => {
    broker = await Broker.start({ dataDir: tempDir('budgets'), shards: 4, minShards: 4 });
  });
  beforeEach(async () => {
    agent = await connect(broker.url, 'ann');
  });
  afterEach(closeAgents);
  after(() => broker.stop());

  const inMemory = async (): Promise<number> =>
    (await metric(broker, 'flowbus_task_records')) - (await metric(broker, 'flowbus_archive_tasks'));
  const untilArchived = (): Promise<void> =>
    until('no finished task in memory', async () => (await inMemory()) === 0);

  async function flowbus(line: string, exit = 0): Promise<string> {
    const command = new Command(line.split(' '), broker.url);
    assert.equal(await command.exit(), exit, command.err);
    return command.out + command.err;
  }

  it('adds up by model in the task, its root, the metrics and the command line, without durable', async () => {
    let child!: Task;
    await agent.work('count', async (task) => {
      void task.addUsage({ model: 'guessed', input: 7, output: 3, estimated: true });
      await callModel(task, 'exact');
      if (task.id === 'below') return;
      child = await task.subtask({ capability: 'count' }, 'x', { id: 'below' });
      await child.result();
    });
    const root = await agent.task({ capability: 'count' }, 'x', { id: 'counted' });
    await root.result();
    const models = {
      guessed: { calls: 2, input: 14, output: 6, estimated: 20 },
      exact: { calls: 2, input: 200, output: 40, estimated: 0 },
    };
    const usage = { tokens: 260, calls: 4, input: 214, output: 46, estimated: 20, models };
    assert.deepEqual([untimed(root.usage), child.usage?.tokens], [usage, 130]);
    await until(
      'the metric',
      async () => (await metric(broker, 'flowbus_model_input_tokens_total', 'model="exact"')) === 200,
    );
    await untilArchived();
    assert.deepEqual((await agent.tasks({ id: 'counted' })).tasks[0].usage, root.usage);
    const shown = await flowbus('task show counted');
    assert.match(shown, /usage +260 tokens in 4 calls .* 20 of them estimated/);
    assert.match(shown, /exact +240 tokens in 2 calls/);
    assert.match(shown, /guessed, 7 input and 3 output tokens \(estimated\)/);
  });

  it('keeps a record small, whatever the models are called', async () => {
    await agent.work('many', async (task) => {
      await callModel(task, '__proto__');
      for (let i = 0; i < 11; i++) await callModel(task, `${'"\n'.repeat(100)}${i}`);
    });
    const task = await agent.task({ capability: 'many' }, 'x');
    await task.result();
    assert.deepEqual([task.usage?.calls, task.usage?.models.other.calls], [12, 4]);
    assert.ok(JSON.stringify(task.usage).length < 1200);
  });

  it('stops a tree that delegates without end at exactly its budget, and makes no further attempt', async () => {
    for (const [own, next] of [
      ['ping', 'pong'],
      ['pong', 'ping'],
    ])
      await agent.work(own, async (task) => {
        const parts = await Promise.allSettled(['a', 'b', 'c'].map((id) => delegate(task, next, id)));
        for (const part of parts) if (part.status === 'rejected') throw part.reason;
      });
    const before = await metric(broker, 'flowbus_tasks_asked_total');
    const root = await agent.task({ capability: 'ping' }, 'x', {
      id: 'endless',
      budget: { tasks: 50 },
      retry: { base: 1 },
    });
    await failsByBudget(root, /budget of 50 subtasks is spent. Retry the task endless /);
    assert.deepEqual([root.usage?.tasks, root.attempts], [50, 1]);
    assert.equal((await metric(broker, 'flowbus_tasks_asked_total')) - before, 51);
  });

  it('holds for subtasks that outlive their root, also through a restart', async () => {
    const [later, open] = gate();
    let refused = 0;
    await agent.work('relay', async (task) => {
      const depth = Number(task.text());
      if (depth === 2) await later;
      await task.subtask({ capability: 'relay' }, `${depth + 1}`).catch(({ code }) => {
        if (code === 'BUDGET_SPENT') refused = depth;
      });
    });
    const root = await agent.task({ capability: 'relay' }, '0', { budget: { tasks: 5 } });
    await until('two subtasks', async () => (await root.refresh()).usage?.tasks === 2);
    // The root stays in memory while its budget is needed.
    await until('only the root in memory', async () => (await inMemory()) === 1);
    await broker.kill();
    await broker.begin();
    open();
    await until('a refusal', () => refused > 0);
    assert.deepEqual([refused, (await root.refresh()).usage?.tasks], [5, 5]);
  });

  it('goes on from the checkpoints with a larger budget, also from the archive', async () => {
    let paid = 0;
    const think = async (task: RunningTask): Promise<void> => {
      for (let turn = 0; turn < 5; turn++)
        await task.step(`turn-${turn}`, () => callModel(task).then(() => ++paid));
    };
    await agent.work('think', think, { durable: true });
    await agent.work('plan', (task) => delegate(task, 'think', 'thought'), { durable: true });
    assert.match(
      await flowbus('task run plan x --id plan --budget-tokens 200 --budget-tasks 1', 1),
      /budget of 200 tokens/,
    );
    assert.equal(paid, 2);
    await untilArchived();
    await flowbus('task retry plan --budget-tokens 300');
    const root = await agent.task({ capability: 'plan' }, 'x', { budget: { tokens: 0 } });
    assert.match(await flowbus('task follow plan', 1), /budget of 300 tokens/);
    assert.match(await flowbus('task show plan'), /budget +360 of 300 tokens, 1 of 1 subtask/);
    assert.equal(paid, 3);
    await failsByBudget(root, /0 tokens/);
    await root.retry({ budget: { tokens: 600 } });
    await root.result();
    assert.equal(root.usage?.tokens, 600);
  });

  it('fails a task whose handler hides the refusal, but lets a parent do without a subtask', async () => {
    let child!: Task;
    await agent.work('greedy', async (task) => {
      try {
        for (;;) await callModel(task);
      } catch {
        return 'an empty answer';
      }
    });
    await agent.work('thrifty', async (task) => {
      child = await task.subtask({ capability: 'greedy' }, 'x', { id: 'part', budget: { tokens: 300 } });
      await child.result().catch(() => undefined);
    });
    for (const [budget, used, owner] of [
      [undefined, 360, 'part'],
      [{ tokens: 100 }, 120, 'whole'],
    ] as const) {
      const root = await agent.task({ capability: 'thrifty' }, 'x', { id: budget && 'whole', budget });
      await root.result();
      assert.deepEqual([root.usage?.tokens, child.error?.cause], [used, 'budget']);
      assert.match(child.error!.message, new RegExp(`task ${owner} `));
    }
  });

  it('lets a running sibling finish its call, and pays it once after a retry', async () => {
    const [answered, answer] = gate();
    const [begun, begin] = gate();
    let paid = 0;
    const part = async (task: RunningTask): Promise<void> => {
      if (task.id === 'quick') await begun;
      for (const turn of ['first', 'second'])
        await task.step(turn, async () => {
          await task.checkBudget();
          paid++;
          begin();
          if (task.id === 'slow') await answered;
          await task.addUsage(CALL);
        });
    };
    await agent.work('part', part, { durable: true, concurrency: 2 });
    await agent.work('pair', (task) =>
      Promise.all(['slow', 'quick'].map((id) => delegate(task, 'part', id))).then(() => 'both'),
    );
    const root = await agent.task({ capability: 'pair' }, 'x', { budget: { tokens: 100 } });
    await failsByBudget(root, /100 tokens/);
    const retried = root.retry({ budget: { tokens: 1000 } });
    answer();
    await retried;
    await root.result();
    assert.deepEqual([paid, root.usage?.calls], [4, 4]);
  });

  it('stores no result of a step that has hidden a refusal', async () => {
    const hide = (task: RunningTask) =>
      task.step('ask', () =>
        callModel(task).then(
          () => 'an answer',
          () => '',
        ),
      );
    await agent.work('hide', hide, { durable: true });
    const task = await agent.task({ capability: 'hide' }, 'x', { budget: { tokens: 0 } });
    await failsByBudget(task, /0 tokens/);
    await task.retry({ budget: { tokens: 1 } });
    assert.equal((await task.result()).text(), 'an answer');
  });

  it('counts a call that a cancel has cut off', async () => {
    await untilArchived();
    const stages = new Map<string, 'begun' | 'reported'>();
    await agent.work('cut', async (task) => {
      stages.set(task.id, 'begun');
      await once(task.signal, 'abort');
      await task.addUsage(CALL);
      stages.set(task.id, 'reported');
    });
    // The usage counts only if it comes before the archive takes the task, so a stalled machine needs another try.
    await until('a counted call', async () => {
      const task = await agent.task({ capability: 'cut' }, 'x');
      await until('the handler', () => stages.has(task.id));
      await task.cancel();
      await until('the report', () => stages.get(task.id) === 'reported');
      return (await task.refresh()).usage?.calls === 1;
    });
  });

  it('refuses a budget that would limit nothing', async () => {
    for (const budget of [
      { token: 5 },
      { tokens: -1 },
      { tokens: '5' },
      { tasks: 1.5 },
      { tasks: 1e6 },
      1000,
    ])
      await assert.rejects(agent.task({ capability: 'count' }, 'x', { budget } as TaskOptions), {
        code: 'BAD_OPTION',
        message: /budget/,
      });
  });

  it('counts each call once when the broker is killed', async () => {
    const [between, open] = gate();
    const root = await startTree(agent, between, {});
    open();
    await broker.kill();
    await broker.begin();
    await root.result();
    assert.deepEqual([root.usage?.models.large.calls, root.usage?.models.small.calls], [30, 30]);
  });
});

describe('A budget on three nodes', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  before(() => cluster.start(['--replicas=2', '--shards=2', '--min-shards=2']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('keeps its counts when the node of its root is lost', async () => {
    const maker = await connect(cluster.members[0].url, 'maker');
    await maker.work('trunk', () => {});
    await maker.close();
    await cluster.untilWhole(1);
    const home = cluster.member((await cluster.byHomes())[0]);
    const agent = await connect(cluster.members.find((one) => one !== home)!.url, 'ann');
    const [between, open] = gate();
    const root = await startTree(agent, between, { budget: { tokens: 1e6, tasks: 33 } });
    await cluster.untilWhole(3);
    await home.kill();
    rmSync(cluster.dataDirOf(home.name), { recursive: true });
    open();
    await root.result();
    assert.deepEqual([root.usage?.tokens, root.usage?.tasks], [60 * 120, 33]);
  });
});
