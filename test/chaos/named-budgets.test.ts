/** Named budgets under rights, through a backup, and on three nodes while one is killed in a burst. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import type { Grant } from '../../lib/security/grant.js';
import { BUDGETS_MAILBOX } from '../../shards/live/control/queries/budgets.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Run } from '../integration/cli/run.js';
import { call, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { CALL_TOKENS, PaidModel } from '../support/paid-model.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const NODES = ['a', 'b', 'c'];
const CALLS = 12;

describe('A named budget on one node', function () {
  this.timeout(60_000);
  const budget = { name: 'plan', tokens: 1.5 * CALL_TOKENS };
  let running: { stop(): Promise<unknown> };
  afterEach(async () => {
    await closeAgents();
    await running.stop();
  });

  async function spend(agent: Agent): Promise<void> {
    await agent.work('reply', (task) => new PaidModel().call(task));
    await (await agent.task({ capability: 'reply' }, '', { tenant: 'acme', budget })).result();
    await until('the usage', async () => (await agent.budget(budget.name))!.used === CALL_TOKENS);
  }

  it('can be read by its owner and by admins of all topics, and erased only by those admins', async () => {
    const node = await startSecured({ shards: 1, dataDir: tempDir('budget-rights') });
    running = node;
    await spend(await joinWith(node, 'desk'));
    const statusOf = async (agentId: string, grant: Grant | undefined, request: string) =>
      (await call(node, await tokenFor(agentId, grant), request)).status;
    const [read, erase] = ['GET /v1/budgets/plan?owner=desk', 'DELETE /v1/tasks?tenant=acme'];
    const ofOneTeam = { admin: ['_capability.reply'] };
    assert.equal(await statusOf('rival', undefined, read), 403);
    assert.equal(await statusOf('team', ofOneTeam, read), 403);
    assert.equal(await statusOf('team', ofOneTeam, erase), 200);
    assert.equal(await statusOf('desk', undefined, read), 200);
    assert.equal(await statusOf('ops', { admin: 'read' }, read), 200);
    assert.equal(await statusOf('ops', { admin: true }, erase), 200);
    assert.equal(await statusOf('desk', undefined, read), 404);
  });

  it('is still spent after a backup and a restore', async () => {
    const dir = tempDir('budget-backup');
    const broker = await Broker.start({ shards: 1, dataDir: `${dir}/old` });
    running = broker;
    await spend(await join(broker.url, 'desk'));
    await closeAgents();
    for (const [verb, data] of [
      ['backup', 'old'],
      ['restore', 'new'],
    ]) {
      const command = new Run([verb, 'backup', '--data-dir', data], {}, dir);
      assert.equal(await command.exit(), 0, command.err);
    }
    await broker.kill();
    await broker.begin({ dataDir: `${dir}/new` });
    await assert.rejects(spend(await join(broker.url, 'desk')), { code: 'BUDGET_SPENT' });
  });
});

describe('A named budget on three nodes', function () {
  this.timeout(180_000);
  let cluster: ProxiedCluster;
  beforeEach(() => {
    cluster = new ProxiedCluster(NODES);
    return cluster.start(['--shards=1']);
  });
  afterEach(async () => {
    await closeAgents();
    await cluster.stop();
  });

  const counterNode = heaviest(BUDGETS_MAILBOX, NODES);
  const otherNode = NODES.find((name) => name !== counterNode)!;
  for (const [whose, victim] of [
    ['its counter', counterNode],
    ['half of its tasks', otherNode],
  ])
    it(`pays no call beyond its limit when the node of ${whose} is killed in a burst`, async () => {
      const url = cluster.members.find(({ name }) => name !== victim)!.url;
      const agent = (await join(url, { agentId: 'desk' })).on('error', () => {});
      const all = cluster.capabilities();
      const isOnVictim = (name: string): boolean => heaviest(`capability:${name}`, NODES) === victim;
      const capabilities = [all.find(isOnVictim)!, all.find((name) => !isOnVictim(name))!];
      const model = new PaidModel();
      const { promise: submitted, resolve: begin } = Promise.withResolvers<void>();
      const { promise: killed, resolve } = Promise.withResolvers<void>();
      // Some calls are counted before the kill, and the others hold their reservations through it.
      model.pause = () => (model.paid > CALLS / 2 ? killed : submitted);
      for (const capability of capabilities)
        await agent.work(capability, (task) => model.call(task), { durable: true, concurrency: 20 });
      const budget = { name: 'acme/2027-01', tokens: (CALLS + 0.5) * CALL_TOKENS };
      const tasks = await Promise.all(
        Array.from({ length: 40 }, (_, i) => agent.task({ capability: capabilities[i % 2] }, '', { budget })),
      );
      await cluster.untilWhole(3);
      begin();
      const counts = async (): Promise<number> => (await agent.budget(budget.name))!.used / CALL_TOKENS;
      await until(
        'the first calls',
        async () => model.paid === CALLS && (await counts()) === CALLS / 2,
        PATIENT,
      );

      await cluster.member(victim).kill();
      await until('the takeover', async () => (await counts().catch(() => 0)) === CALLS / 2, PATIENT);
      resolve();
      const causes = await Promise.all(
        tasks.map((task) =>
          task.result().then(
            () => 'done',
            () => task.error?.cause,
          ),
        ),
      );
      assert.deepEqual(causes.toSorted(), [
        ...Array(40 - CALLS).fill('budget'),
        ...Array(CALLS).fill('done'),
      ]);
      await until('the last usage', async () => (await counts()) >= CALLS, PATIENT);
      assert.deepEqual([model.paid, await counts()], [CALLS, CALLS]);
    });
});
