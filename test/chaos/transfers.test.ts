/** A mailbox that a rebalance orders to move, on simulated nodes with made-up time. */
import assert from 'node:assert/strict';
import {
  ack,
  answered,
  assured,
  cluster,
  copiedSettingsOf,
  copiesOf,
  eachWithCluster,
  groupOn,
  open,
  settingsOf,
} from '../unit/shards/serving/cluster/mailbox-cluster.js';
import { OwnTime } from '../unit/shards/serving/cluster/own-time.js';

for (const replicas of [1, 2])
  describe(`a mailbox that is ordered to move, with replicas ${replicas}`, () => {
    eachWithCluster();
    let time: OwnTime;
    beforeEach(() => {
      time = new OwnTime(1);
    });
    afterEach(() => time.end());

    async function pass(ms: number): Promise<void> {
      for (let passed = 0; passed < ms; passed += 1000) {
        time.pass(1000);
        for (const { shards } of cluster.nodes) for (const shard of shards) shard.check(0);
        await cluster.run();
      }
    }

    /** The mailbox lives on `a`, and has one job in flight. The target is a node without its copy. */
    async function begin(confirms: boolean) {
      for (const name of 'abc')
        await cluster.add(name, 2, (replicas === 1 ? settingsOf : copiedSettingsOf)(name));
      for (const [one, other] of ['ab', 'ac', 'bc']) cluster.link(one, other);
      await cluster.run();
      const [a, ...others] = cluster.nodes;
      const worker = open(a, 1, 'worker');
      worker.session.confirms = confirms;
      const { name, tag, topic } = await groupOn('a', worker, { confirms });
      await assured(worker, topic, 'first');
      const target = others.find((node) => copiesOf(node, name).length === 0)!;
      const { table, queries } = others[0].shards[1];
      return {
        worker,
        tag,
        topic,
        target,
        order: () =>
          answered(queries.home(table.named(name)!, { op: 'move', mailbox: name, to: target.name })),
        home: () => table.named(name)!.node,
        copies: () => cluster.nodes.flatMap((node) => copiesOf(node, name)).length,
      };
    }

    it('goes to that node, and leaves no copy behind', async () => {
      const { target, order, home, copies } = await begin(true);
      await order();
      await pass(10_000);
      assert.deepEqual([home(), copies()], [target.name, replicas - 1]);
    });

    it('stays and serves if that node has no room', async () => {
      const { worker, topic, target, order, home, copies } = await begin(true);
      target.isFull = true;
      await order();
      await pass(8000);
      await assured(worker, topic, 'second');
      await pass(20_000);
      assert.deepEqual([worker.sink.texts, home(), copies()], [['first', 'second'], 'a', replicas - 1]);
    });

    it('waits for the job of a JSON client, and delivers again when the order lapses', async () => {
      const { worker, tag, topic, order, home, copies } = await begin(false);
      await order();
      await pass(10_000);
      await assured(worker, topic, 'second');
      assert.deepEqual(worker.sink.texts, ['first']);
      await pass(6000);
      await ack(worker, tag, worker.sink.got[0].offset, 2);
      await pass(2000);
      assert.deepEqual([worker.sink.texts, home(), copies()], [['first', 'second'], 'a', replicas - 1]);
    });
  });
