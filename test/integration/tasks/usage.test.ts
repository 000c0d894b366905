/** The sums of usage, on one node with two shards. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent, RunningTask, UsageOptions } from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { BudgetPage } from '../../../lib/wire/budget.js';
import type { UsagePage } from '../../../lib/wire/usage-sums.js';
import { Broker } from '../../chaos/broker.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join } from '../broker/node.js';
import { Command, Run } from '../cli/run.js';
import { call, joinWith, startSecured, tokenFor } from '../security/secured.js';

const CALL = { input: 100, cached: 90, output: 10, reasoning: 4, ms: 250 };
const LEAD = { capability: 'lead' };
const PEER = { capability: 'peer' };

const spend = (task: RunningTask, model = 'small'): Promise<void> => task.addUsage({ model, ...CALL });

/** Each row as its names and its calls. */
async function callsOf(agent: Agent, options?: UsageOptions): Promise<string[]> {
  const by = options?.by ?? ['tenant', 'model'];
  return (await agent.usage(options)).map((row) => [...by.map((name) => row[name]), row.calls].join(' '));
}

describe('The usage of many tasks', () => {
  const dir = tempDir('usage');
  let broker: Broker;
  let desk: Agent;

  const get = (path: string): Promise<Response> => fetch(`${broker.url.replace('ws', 'http')}${path}`);
  const archived = (count: number): Promise<void> =>
    until(`${count} archived tasks`, async () =>
      new RegExp(`^flowbus_archive_tasks\\S* ${count}$`, 'm').test(await (await get('/metrics')).text()),
    );
  async function flowbus(line: string): Promise<string> {
    const command = new Command(line.split(' '), broker.url);
    assert.equal(await command.exit(), 0, command.err);
    return command.out;
  }

  before(async () => {
    broker = await Broker.start({ dataDir: `${dir}/old`, shards: 2, minShards: 2 });
  });
  beforeEach(async () => {
    desk = await join(broker.url, 'desk');
  });
  afterEach(closeAgents);
  after(() => broker.stop());

  it('counts each call of a tree once, for the tenant of its task, open or archived', async () => {
    const { promise: rootEnded, resolve: goOn } = Promise.withResolvers<void>();
    const worker = await join(broker.url, 'worker');
    await worker.work('peer', (task) => spend(task), { concurrency: 300 });
    await worker.work('late', (task) => rootEnded.then(() => spend(task)));
    await worker.work('lead', async (task) => {
      await spend(task, 'large');
      await (await task.subtask(PEER, 'a', { budget: { tokens: 1000 } })).result();
      await (await task.subtask(PEER, 'b', { tenant: 'bolt' })).result();
      await task.subtask({ capability: 'late' }, '');
      await task.ask('Done?');
    });
    const root = await desk.task(LEAD, '', { tenant: 'acme' });
    await until('the question', async () => (await desk.tasks({ state: 'asking' })).tasks.length === 1);
    assert.deepEqual(await callsOf(desk), ['acme large 1', 'acme small 1', 'bolt small 1']);
    await root.answer('Yes');
    await root.result();
    assert.equal(root.usage?.ms, 750);
    goOn();
    await archived(4);
    assert.deepEqual(await callsOf(desk), ['acme large 1', 'acme small 2', 'bolt small 1']);
    assert.deepEqual(await desk.usage({ by: [] }), [
      { calls: 4, tokens: 440, input: 400, output: 40, cached: 360, reasoning: 16, estimated: 0, ms: 1000 },
    ]);
    assert.deepEqual(await callsOf(desk, { by: ['asker', 'to'], tenant: 'acme', to: PEER }), [
      'desk capability:peer 1',
    ]);
    assert.deepEqual(await callsOf(desk, { until: root.createdAt }), []);
    assert.deepEqual(await callsOf(desk, { by: [], since: new Date(root.createdAt) }), ['4']);
    assert.deepEqual(await callsOf(desk, { by: [], since: Date.now() }), ['0']);
    assert.deepEqual(await callsOf(worker), []);
    assert.deepEqual(await callsOf(worker, { by: ['asker'], all: true }), ['desk 4']);
  });

  it('is the same over HTTP and in the command line', async () => {
    assert.deepEqual(await (await get('/v1/usage')).json(), { usage: await desk.usage(), cursor: null });
    assert.match(await flowbus('usage --by tenant --since 1h'), /acme +3 +300 +270 +30 +12 +0 +750 ms\nbolt/);
  });

  it('adds up many pages while their tasks move to the archive', async () => {
    const many = await join(broker.url, 'many');
    await many.work('peer', (task) => spend(task), { concurrency: 100 });
    const tenants = Array.from({ length: 600 }, (_, i) => `t${i}`);
    await Promise.all(tenants.map(async (tenant) => (await many.task(PEER, '', { tenant })).result()));
    const expected = tenants.toSorted().map((tenant) => `${tenant} small 1`);
    assert.deepEqual(await callsOf(many), expected);
    await archived(604);
    assert.deepEqual(await callsOf(many), expected);
  });

  it('counts what a durable handler adds outside steps once in all replays', async () => {
    const agent = await join(broker.url, 'replaying');
    const handler = async (task: RunningTask): Promise<void> => {
      for (let n = 0; n <= task.attempt; n++) void task.addUsage({ model: 'm', input: 10, ms: task.attempt });
      await task.step('inner', () => task.addUsage({ model: 'm', input: 10 }));
      await task.sleep('pause', 50);
      if (task.attempt === 1) throw new Error('Once more.');
    };
    agent.on('error', () => {});
    await agent.work('replays', handler, { durable: true, suspendAfter: 0 });
    await (await agent.task({ capability: 'replays' }, '', { retry: { base: 10 } })).result();
    assert.deepEqual(await callsOf(agent, { by: ['model'] }), ['m 4']);
  });

  it('refuses bad options', async () => {
    for (const options of [
      { by: ['price'] },
      { by: 'tenant' },
      { since: -1 },
      { tenant: '' },
      { state: 'done' },
    ])
      await assert.rejects(desk.usage(options as UsageOptions), { code: 'BAD_OPTION' });
    for (const query of ['by=price', 'since=x', 'cursor=@agent:x', 'paged=true&cursor=x', 'limit=1'])
      assert.equal((await get(`/v1/usage?${query}`)).status, 400, query);
  });

  it('lists the named budgets page by page', async () => {
    await desk.work('peer', () => {});
    for (const name of ['c', 'a', 'b'])
      await (await desk.task(PEER, '', { tenant: name, budget: { name, tokens: 5 } })).result();
    const page = async (query: string) => {
      const { budgets, cursor } = (await (await get(`/v1/budgets?${query}`)).json()) as BudgetPage;
      return [budgets.map(({ name }) => name).join(), cursor && encodeURIComponent(cursor)];
    };
    const [first, cursor] = await page('limit=2');
    assert.deepEqual([first, await page(`limit=2&cursor=${cursor}`)], ['a,b', ['c', null]]);
    assert.deepEqual(await page('tenant=b'), ['b', null]);
  });

  it('forgets an erased tenant, and survives a backup', async () => {
    await flowbus('task rm --tenant bolt --yes');
    await closeAgents();
    for (const line of ['backup backup --data-dir old', 'restore backup --data-dir new']) {
      const command = new Run(line.split(' '), {}, dir);
      assert.equal(await command.exit(), 0, command.err);
    }
    await broker.kill();
    await broker.begin({ dataDir: `${dir}/new` });
    assert.deepEqual(await callsOf(await join(broker.url, 'desk')), ['acme large 1', 'acme small 2']);
  });
});

describe('The usage in a full archive', () => {
  it('says at each door from which time on it is complete', async () => {
    const broker = await Broker.start({ dataDir: tempDir('usage-full'), shards: 1, archiveSize: 2 ** 20 });
    try {
      const desk = await join(broker.url, 'desk');
      await desk.work('peer', (task) => spend(task).then(() => randomBytes(60_000)));
      const created: number[] = [];
      while (created.length < 24) {
        const task = await desk.task(PEER, '');
        await task.result();
        created.push(task.createdAt);
      }
      await until('an exact sum behind an eviction', async () => {
        const { completeSince: since } = await desk.usage();
        if (since === undefined) return false;
        const rest = await desk.usage({ by: [], since });
        if (rest.completeSince !== undefined) return false;
        assert.equal(rest[0].calls, created.filter((at) => at >= since).length);
        return true;
      });
      const response = await fetch(`${broker.url.replace('ws', 'http')}/v1/usage`);
      assert.ok(((await response.json()) as UsagePage).completeSince! > created[0]);
      const command = new Command(['usage'], broker.url);
      assert.equal(await command.exit(), 1);
      assert.match(command.err, /complete with --since 2/);
    } finally {
      await closeAgents();
      await broker.stop();
    }
  });
});

describe('The usage under rights', () => {
  it('shows a caller its own tasks and budgets, and an admin those of its topics', async () => {
    const node = await startSecured({ shards: 1, dataDir: tempDir('usage-rights') });
    try {
      const desk = await joinWith(node, 'desk');
      for (const to of [LEAD, PEER]) {
        await desk.work(to.capability, (task) => spend(task));
        await (await desk.task(to, '', { budget: { name: 'plan', tokens: 1000 } })).result();
      }
      const seenBy = async (agentId: string, grant?: Grant) => {
        const token = await tokenFor(agentId, grant);
        const { usage } = (await call(node, token, 'GET /v1/usage?by=')).body as unknown as UsagePage;
        const { budgets } = (await call(node, token, 'GET /v1/budgets')).body as unknown as BudgetPage;
        return [usage[0].calls, budgets.length];
      };
      assert.deepEqual(await seenBy('desk'), [2, 1]);
      assert.deepEqual(await seenBy('rival'), [0, 0]);
      assert.deepEqual(await seenBy('team', { admin: ['_capability.peer'] }), [1, 0]);
      assert.deepEqual(await seenBy('ops', { admin: 'read' }), [2, 1]);
    } finally {
      await closeAgents();
      await node.stop();
    }
  });
});
