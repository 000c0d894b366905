/** A burst under a named budget on three nodes, while the node of its counter or of its tasks is killed. */
import assert from 'node:assert/strict';
import { BUDGETS_MAILBOX } from '../../shards/control/queries/budgets.js';
import { heaviest } from '../../shards/control/rendezvous.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { CALL_TOKENS, PaidModel } from '../support/paid-model.js';
import { until } from '../support/until.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const NODES = ['a', 'b', 'c'];
const CALLS = 12;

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
      assert.deepEqual([model.paid, await counts()], [CALLS, CALLS]);
    });
});
