/** Budgets that tasks share by name, on one node with two shards. */
import assert from 'node:assert/strict';
import type { Agent, Task, TaskHandler, TaskOptions } from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import { Broker } from '../../chaos/broker.js';
import { CALL_TOKENS, PaidModel } from '../../support/paid-model.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { untimed } from '../../support/untimed.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { Command } from '../cli/run.js';
import { call, joinWith, startSecured, tokenFor } from '../security/secured.js';

/** Room for five calls, but not for the estimate of a sixth. */
const FIVE_CALLS = 5.5 * CALL_TOKENS;

describe('A named budget', () => {
  let broker: Broker;
  let desk: Agent;
  let model: PaidModel;
  let name: string;
  let serial = 0;

  const connect = async (agentId?: string): Promise<Agent> =>
    (await join(broker.url, { agentId, reconnect: { minDelay: 10, maxDelay: 100 } }))
      .on('error', () => {})
      .on('disconnect', () => {});
  const submit = (tokens: number, options: TaskOptions = {}, capability = name): Promise<Task> =>
    desk.task({ capability }, '', { budget: { name, tokens }, ...options });
  /** A task's result waits only briefly for the counter. */
  const settled = (tokens: number): Promise<void> =>
    until(`${tokens} used tokens and no reservation`, async () => {
      const { used, reserved } = (await desk.budget(name))!;
      return used === tokens && reserved === 0;
    });
  const causeOf = (task: Task): Promise<unknown> =>
    task.result().then(
      () => 'done',
      () => task.error?.cause,
    );

  async function work(handler: TaskHandler = (task) => model.call(task), capability = name): Promise<Agent> {
    const worker = await connect();
    await worker.work(capability, handler, { durable: true, concurrency: 40, suspendAfter: 0 });
    return worker;
  }

  async function flowbus(line: string, exit = 0): Promise<string> {
    const command = new Command(line.split(' '), broker.url);
    assert.equal(await command.exit(), exit, command.err);
    return command.out + command.err;
  }

  before(async () => {
    broker = await Broker.start({ dataDir: tempDir('named-budgets'), shards: 2, minShards: 2 });
  });
  beforeEach(async () => {
    desk = await connect('desk');
    model = new PaidModel();
    name = `plan-${++serial}`;
  });
  afterEach(closeAgents);
  after(() => broker.stop());

  it('limits a burst on two capabilities, and refuses new tasks until a retry raises it', async () => {
    const { promise, resolve } = Promise.withResolvers<void>();
    model.pause = () => promise;
    assert.equal(await desk.budget(name), null);
    await work();
    await work(undefined, `${name}-b`);
    const tasks = await Promise.all(
      Array.from({ length: 40 }, (_, i) => submit(FIVE_CALLS, { id: `t${i}` }, i % 2 ? name : `${name}-b`)),
    );
    await until('five calls', () => model.paid === 5);
    resolve();
    const causes = await Promise.all(tasks.map(causeOf));
    assert.deepEqual(causes.toSorted(), [...Array(35).fill('budget'), ...Array(5).fill('done')]);
    await settled(5000);
    const models = { m: { calls: 5, input: 0, output: 5000, estimated: 0 } };
    assert.deepEqual(untimed(await desk.budget(name)), {
      name,
      owner: 'desk',
      tokens: FIVE_CALLS,
      used: 5000,
      reserved: 0,
      spent: true,
      models,
    });

    await assert.rejects(submit(FIVE_CALLS), { code: 'BUDGET_SPENT', message: /plan-\d+ has 500 left/ });
    assert.equal((await submit(FIVE_CALLS, { id: 't1' })).address, tasks[1].address);
    const failed = tasks[causes.indexOf('budget')];
    await failed.retry({ budget: { tokens: 2 * FIVE_CALLS } });
    await failed.result();
    await settled(6000);
    assert.deepEqual([model.paid, failed.budget], [6, { name }]);
  });

  it('keeps the raise of a retry through a kill, until the submitted limit changes', async () => {
    await work();
    const failed = await submit(1);
    assert.equal(await causeOf(failed), 'budget');
    await failed.retry({ budget: { tokens: FIVE_CALLS } });
    await failed.result();
    await broker.kill();
    await broker.begin();
    assert.equal(await causeOf(await submit(1)), 'done');
    await assert.rejects(submit(2), { code: 'BUDGET_SPENT' });
    assert.equal((await desk.budget(name))!.tokens, 2);
  });

  it('keeps its limit if a submission names no turn, or finds its mailbox full', async () => {
    const node = await startBroker({ shards: 1, dataDir: tempDir('full-budget'), mailboxMessages: 3 });
    try {
      desk = await join(node.url, { agentId: 'desk' });
      const options = { conversation: 'c', waitForWorker: true };
      await submit(1e6, options);
      await assert.rejects(submit(1, { ...options, after: 'none' }), { code: 'UNKNOWN_TASK' });
      for (const _ of [2, 3]) await submit(1e6, options);
      await assert.rejects(submit(1, options), { code: 'MAILBOX_FULL' });
      assert.equal((await desk.budget(name))!.tokens, 1e6);
    } finally {
      await closeAgents();
      await node.stop();
    }
  });

  it('counts subtasks, replays and calls outside fetch once, also through a kill', async () => {
    await work(async (task) => {
      await model.call(task);
      await task.step('image', async () => {
        await task.checkBudget();
        await task.addUsage({ model: 'image', output: 7 });
      });
      if (task.id === 'child') return;
      await (await task.subtask({ capability: name }, '', { id: 'child', budget: { tokens: 1e4 } })).result();
      await task.ask('Go on?');
    });
    const task = await submit(1e6);
    await until('the question', async () => (await task.refresh()).state === 'asking');
    await settled(2014);
    await broker.kill();
    await broker.begin();
    await task.answer('yes');
    await task.result();
    await settled(2014);
    assert.equal(model.paid, 2);
  });

  it('shows why a call waits, and frees the reservation of a worker that is gone', async () => {
    model.pause = () => new Promise(() => {});
    const doomed = await work(undefined, `${name}-b`);
    await submit(1.5 * CALL_TOKENS, {}, `${name}-b`);
    await until('the first call', () => model.paid === 1);
    model.pause = async () => {};
    await work();
    const second = await submit(1.5 * CALL_TOKENS);
    await until('the reason', async () => {
      const response = await fetch(`${broker.url.replace('ws', 'http')}/v1/tasks/${second.address}`);
      return ((await response.json()) as { task: Task }).task.waiting?.reason === 'budget';
    });
    // A read leaves the reason out if the task's shard takes half a second to give it.
    await until('the reason on the command line', async () =>
      /waits for the budget plan-.*shares plan-/s.test(await flowbus(`task show ${second.address}`)),
    );
    await doomed.close();
    await second.result();
  });

  it('belongs to one owner and tenant, refunds no deleted task, and is erased with the tenant', async () => {
    await work();
    const task = await submit(1e6, { tenant: 'acme' });
    await task.result();
    await assert.rejects(submit(1e9, { tenant: 'rival' }), { code: 'BAD_OPTION', message: /another tenant/ });
    assert.equal(await (await connect('other')).budget(name), null);
    await settled(CALL_TOKENS);
    await flowbus(`task rm ${task.address}`);
    assert.match(await flowbus(`budget show ${name} --owner desk`), /desk +acme +1,000,000 +1,000 +0/);
    assert.match(await flowbus('budget ls --tenant acme'), /desk +acme +1,000,000 +1,000 +0 +ok/);
    for (const promise of ['a', 'b'])
      await desk.resolve({ capability: name }, promise, '', { tenant: 'acme' });
    assert.equal(await flowbus('task rm --tenant acme --state done --yes'), '0 tasks deleted\n');
    assert.match(
      await flowbus('task rm --tenant acme --dry-run'),
      /would also delete the tenant's named budgets and values of promises and states/,
    );
    assert.equal(
      await flowbus('task rm --tenant acme --yes'),
      '0 tasks, 1 named budget and 2 values of promises and states deleted\n',
    );
    assert.equal(await desk.budget(name), null);
    assert.doesNotMatch(await flowbus('mailbox ls'), /budgets/);
  });

  it('is named from the command line', async () => {
    await work();
    await flowbus(`task run ${name} x --budget-name ${name} --budget-tokens 2000`);
    const shown = async () => JSON.parse(await flowbus(`budget show ${name} --json`));
    await until('the usage', async () => (await shown()).used === CALL_TOKENS);
    await flowbus(`budget set ${name} --tokens 9000`);
    await flowbus(`task run ${name} x --budget-name ${name} --budget-tokens 2000`);
    assert.equal((await shown()).tokens, 9000);
  });

  it('lets only an admin who may change all topics set a limit, and only of a budget that exists', async () => {
    const node = await startSecured({ shards: 1, dataDir: tempDir('set-budget') });
    try {
      desk = await joinWith(node, 'desk');
      await submit(2000, { waitForWorker: true });
      const set = async (agent: string, grant: Grant | undefined, path = `${name}?owner=desk&tokens=5`) =>
        (await call(node, await tokenFor(agent, grant), `POST /v1/budgets/${path}`)).status;
      assert.equal(await set('desk', undefined), 403);
      assert.equal(await set('ops', { admin: 'read' }), 403);
      assert.equal(await set('ops', { admin: ['_capability.one'] }), 403);
      assert.equal(await set('ops', { admin: true }, `${name}?owner=desk&tokens=-1`), 400);
      assert.equal(await set('ops', { admin: true }, `${name}?tokens=5`), 404);
      assert.equal((await desk.budget(name))!.tokens, 2000);
      assert.equal(await set('ops', { admin: true }), 200);
      assert.equal((await desk.budget(name))!.tokens, 5);
    } finally {
      await closeAgents();
      await node.stop();
    }
  });

  it('refuses a bad name, a name without tokens, and a name for a subtask or a retry', async () => {
    for (const budget of [
      { name },
      { name: '', tokens: 1 },
      { name: 'x'.repeat(257), tokens: 1 },
      { name: 'a\nb', tokens: 1 },
    ])
      await assert.rejects(submit(1, { budget }), { code: 'BAD_OPTION', message: /budget/ });
    await assert.rejects(desk.budget(''), { code: 'BAD_OPTION' });
    await work((task) =>
      task.subtask({ capability: name }, '', { id: 'a', budget: { name: 'b', tokens: 1 } }),
    );
    const task = await submit(1);
    await assert.rejects(task.result(), { message: /subtask uses the named budget of its parent/ });
    await assert.rejects(task.retry({ budget: { name: 'b', tokens: 1 } }), { code: 'BAD_OPTION' });
  });
});
