import assert from 'node:assert/strict';
import type { Viewer } from '../../../../../lib/security/rights.js';
import { expectAnswer } from '../../../../../shards/serving/admin/answers.js';
import { shorten } from '../../../../../shards/serving/admin/route-reports.js';
import { searchRoute } from '../../../../../shards/serving/admin/route-search.js';
import { Cluster, type Node } from '../../cluster.js';

describe('two nodes', () => {
  let cluster: Cluster;
  let a: Node;
  let b: Node;

  beforeEach(async () => {
    cluster = new Cluster();
    a = await cluster.add('a', 2, { meshPort: 0 });
    b = await cluster.add('b', 2, { meshPort: 0 });
    cluster.link('a', 'b');
    await cluster.run();
  });

  describe('that are asked for a route', () => {
    async function route(topic: string, viewer?: Viewer) {
      let isAnswered = false;
      const answer = a.shards[1].queries.all({ op: 'route', topic, viewer }).finally(() => {
        isAnswered = true;
      });
      while (!isAnswered) await cluster.step();
      return expectAnswer(await answer, 'route').report;
    }

    it('give no near miss if either has a receiver', async () => {
      a.agent('clumsy', 0, ['order.new']);
      assert.deepEqual((await route('orders.new')).nearMisses, [
        { pattern: 'order.new', reason: 'typo', owner: 'clumsy' },
      ]);
      b.agent('far', 1, ['orders.*']);
      const { agents, nodes, nearMisses } = await route('orders.new');
      assert.deepEqual(agents, [{ agentId: 'far', node: 'b', pattern: 'orders.*' }]);
      assert.deepEqual([nodes, nearMisses], [['b'], []]);
    });

    it('both keep to the rights of the asker', async () => {
      for (const team of ['red', 'blue']) b.agent(`${team}-1`, 0, ['news']);
      const grant = { publish: ['news'], send: { agents: ['red-*'] } };
      const { agents, counts } = await route('news', { agentId: 'red-2', sources: [[grant]] });
      assert.deepEqual([agents.map(({ agentId }) => agentId), counts.agents], [['red-1'], 1]);
    });

    it('count all receivers, list the first hundred, and take one step for each', async () => {
      const names = Array.from({ length: 300 }, (_, i) => `agent-${1299 - i}`);
      for (const [i, name] of names.entries()) [a, b][i % 2].agent(name, 0, ['news']);
      const report = await route('news');
      assert.equal(report.counts.agents, 300);
      assert.deepEqual(
        report.agents.map(({ agentId }) => agentId),
        names.sort().slice(0, 100),
      );
      assert.ok(JSON.stringify(shorten(report, 1000)).length <= 1000 && report.agents.length > 0);
      const { sessions, table, exchange } = a.shards[0];
      const steps = [...searchRoute({ op: 'route', topic: 'news' }, sessions, table, exchange.settings)];
      assert.ok(steps.length >= 150);
    });
  });

  describe('with an agent that has offers', () => {
    const offersOnB = () => b.shards.map(({ sessions }) => sessions.directory.get('worker')?.offers);
    const offersOf = (description: string): string => JSON.stringify({ '': { description } });

    it('agree on them after a change, a lost link and a new session', async () => {
      const { session } = a.agent('worker', 0);
      for (const [offers, losesLink] of [
        [offersOf('x'.repeat(49_000)), false],
        [undefined, true],
        [offersOf('Reads.'), true],
        [undefined, false],
        [offersOf('Writes.'), false],
      ] as const) {
        if (losesLink) cluster.cut('a', 'b');
        a.shards[0].sessions.update(session, { offers });
        await cluster.run();
        if (losesLink) cluster.link('a', 'b');
        a.shards[0].sessions.update(session, { busy: !session.agent.busy });
        await cluster.run();
        assert.deepEqual(offersOnB(), [offers, offers]);
      }
      a.agent('worker', 1);
      await cluster.run();
      assert.deepEqual(offersOnB(), [undefined, undefined]);
    });
  });

  describe('with a busy agent', () => {
    const busyOnB = () => b.shards.map(({ sessions }) => sessions.directory.get('worker')?.busy ?? false);

    async function busyWorker() {
      const { session } = a.agent('worker', 0);
      a.shards[0].sessions.update(session, { busy: true });
      await cluster.run();
      assert.deepEqual(busyOnB(), [true, true]);
      return session;
    }

    it('keep it busy when gossip changes the rest of its record', async () => {
      a.shards[0].sessions.update(await busyWorker(), { capabilities: ['ocr'] });
      await cluster.run();
      assert.deepEqual(b.shards[1].sessions.directory.get('worker')?.capabilities, ['ocr']);
      assert.deepEqual(busyOnB(), [true, true]);
    });

    it('agree again after a lost link, whatever changed meanwhile', async () => {
      const session = await busyWorker();
      for (const busy of [false, true]) {
        cluster.cut('a', 'b');
        a.shards[0].sessions.update(session, { busy });
        await cluster.run();
        cluster.link('a', 'b');
        await cluster.run();
        assert.deepEqual(busyOnB(), [busy, busy]);
      }
    });

    it('tell a restarted shard', async () => {
      await busyWorker();
      b.killShard(1);
      await cluster.run();
      const restarted = b.restartShard(1);
      await cluster.run();
      await restarted;
      assert.deepEqual(busyOnB(), [true, true]);
    });

    it('take its next session for free', async () => {
      await busyWorker();
      a.agent('worker', 1);
      await cluster.run();
      assert.deepEqual(busyOnB(), [false, false]);
    });
  });
});
