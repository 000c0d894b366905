import assert from 'node:assert/strict';
import { everywhere } from '../../../../../shards/serving/connections/commands.js';
import { type Agent, begin, cluster, consume, eachWithCluster, groupOn, open } from './mailbox-cluster.js';

describe('everywhere() for a group on another node', () => {
  eachWithCluster();
  let worker: Agent;
  let answers: number;

  beforeEach(async () => {
    const [a] = await begin('a', 'b', 'c');
    worker = open(a, 1, 'worker');
    answers = 0;
  });

  /** Another agent makes the group, because `groupOn` leaves it with groups on other nodes too. */
  async function joinGroupOnB(): Promise<string> {
    const { name, topic } = await groupOn('b', open(worker.node, 0, 'founder'));
    await consume(worker, 'g', topic.replace('.x', '.*'));
    return name;
  }

  async function ask(...agents: Agent[]): Promise<void> {
    for (const { node, slot, session } of agents)
      everywhere(node.shards[slot], session).then(() => answers++);
    await cluster.run();
  }

  it('waits until a third node knows the mailbox', async () => {
    cluster.way('b', 'c').stuck = true;
    const name = await joinGroupOnB();
    await ask(...Array(2000).fill(worker));
    assert.equal(answers, 0);
    cluster.way('b', 'c').stuck = false;
    await cluster.run();
    assert.equal(answers, 2000);
    for (const { table } of cluster.named('c').shards) assert.ok(table.named(name));
  });

  it('lets two nodes ask each other at once', async () => {
    const agents = ['a', 'b'].map((node) => open(cluster.named(node), 0, `on-${node}`));
    await groupOn('b', agents[0]);
    await groupOn('a', agents[1]);
    await ask(...agents, ...agents);
    assert.equal(answers, 4);
  });

  it('does not wait for a home that has missed a barrier', async () => {
    await joinGroupOnB();
    cluster.way('a', 'b').stuck = true;
    await ask(open(worker.node, 1, 'other'));
    for (let i = 0; i < 9; i++) worker.node.gateway.check();
    await ask(worker);
    assert.equal(answers, 2);
  });
});
