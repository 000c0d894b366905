import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { closeAgents, join } from '../integration/broker/node.js';
import { until } from '../support/until.js';
import { descendantsOf, signalAll } from './process-tree.js';
import { ProxiedCluster } from './proxied-cluster.js';

describe('Three nodes with the default failoverAfter (alone)', function () {
  this.timeout(120_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  const byRole = async () => (await cluster.byHomes()).map((name) => cluster.member(name));
  let marks: number[];
  const logged = (text: RegExp) => cluster.members.some(({ run }, i) => text.test(run!.err.slice(marks[i])));

  before(async () => {
    await cluster.start(['--shards=1', '--stop-delay=0s', '--log-level=info', '--announce=auto']);
    await (await join(cluster.members[0].url)).work('review', () => 'done');
    await closeAgents();
  });
  beforeEach(async () => {
    await cluster.untilWhole(1);
    marks = cluster.members.map(({ run }) => run!.err.length);
  });
  afterEach(closeAgents);
  after(() => cluster.stop());

  for (const [who, count, time] of [
    ['the home stalls', 1, 1500],
    ['all of them stall', 3, 4000],
  ] as const)
    it(`suspect nobody when ${who} for ${time} ms`, async () => {
      const members = await byRole();
      const asker = await join(members[2].url);
      const pids = members.slice(0, count).flatMap(({ pid }) => [pid, ...descendantsOf(pid)]);
      signalAll(pids, 'SIGSTOP');
      await sleep(time);
      signalAll(pids, 'SIGCONT');
      await asker.task({ capability: 'review' }, 'x');
      assert.ok(!logged(/is suspect/), cluster.logs);
    });

  for (const [i, role] of ['home', 'copy'].entries())
    it(`go on without a ${role} that is cut off, and keep its live messages and agents`, async () => {
      const others = await byRole();
      const [victim] = others.splice(i, 1);
      const [asker, listener] = await Promise.all([join(others[1].url), join(victim.url)]);
      const heard: string[] = [];
      const subscription = await listener.subscribe('news', (message) => void heard.push(message.text()));
      await subscription.everywhere();
      const began = performance.now();
      for (const { name } of others) cluster.lines.silence(victim.name, name);
      asker.publish('news', 'before');
      await asker.task({ capability: 'review' }, 'x');
      const pause = performance.now() - began;
      asker.publish('news', 'after');
      for (const { name } of others) cluster.lines.heal(victim.name, name);
      await until('the live messages', () => heard.length === 2);
      const isOnline = async () => (await asker.agents({ id: listener.agentId }))[0]?.state === 'online';
      await until('the listener to be online', isOnline);
      assert.deepEqual(heard, ['before', 'after']);
      assert.ok(pause < 5000, `a pause of ${pause} ms`);
      if (role === 'home') assert.ok(logged(/is suspect/), cluster.logs);
      assert.ok(!logged(/is dead|connection to node . has ended/), cluster.logs);
    });
});
