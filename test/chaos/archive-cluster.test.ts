/** The archived tasks of a mailbox follow it from node to node. */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { closeAgents } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import { type Member, untilComplete } from '../integration/member.js';
import { until } from '../support/until.js';
import { FinishedTasks } from './finished-tasks.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

describe('the archive on three nodes', function () {
  this.timeout(240_000);
  let cluster: ProxiedCluster;

  async function start(replicas: number): Promise<void> {
    cluster = new ProxiedCluster(['a', 'b', 'c']);
    await cluster.start([`--replicas=${replicas}`, '--shards=2', '--min-shards=2']);
  }

  afterEach(async function () {
    if (this.currentTest?.isFailed()) console.log(cluster.logs);
    await closeAgents();
    await cluster.stop();
  });

  const otherThan = (one: Member): Member => cluster.members.find((member) => member !== one)!;
  const fullest = async (): Promise<Member> => cluster.member((await cluster.byHomes())[0]);

  /** Waits until the archives together hold exactly `count` tasks, and no node has more to copy. */
  async function untilArchived(count: number): Promise<void> {
    let counts: number[] = [];
    await until(
      () => `${count} archived tasks, not ${counts.join(' + ')}`,
      async () => {
        counts = await Promise.all(cluster.members.map((member) => member.metric('flowbus_archive_tasks')));
        return counts.reduce((sum, one) => sum + one) === count;
      },
      PATIENT,
    );
    await until('whole copies of the archives', async () =>
      (await cluster.members[0].nodes()).every(({ archiveUncopied }) => archiveUncopied === 0),
    );
  }

  /** Kills the node of the only mailbox, and removes its disk. Resolves with the node that takes over. */
  async function lose(home: Member): Promise<Member> {
    await home.kill();
    rmSync(cluster.dataDirOf(home.name), { recursive: true });
    const successor = async () =>
      (await otherThan(home).nodes()).find(({ node, mailboxes }) => node !== home.name && mailboxes === 1);
    await until('a takeover', async () => (await successor()) !== undefined, PATIENT);
    return cluster.member((await successor())!.node);
  }

  async function flowbus(line: string, { url }: Member): Promise<string> {
    const command = new Command(line.split(' '), url);
    assert.equal(await command.exit(), 0, command.err);
    return command.out;
  }

  it('outlives the loss of its home, and of the next home too, and brings no deleted task back', async () => {
    await start(2);
    const finished = new FinishedTasks(['render']);
    await finished.add(cluster.members[0], 300);
    await cluster.untilWhole(1);
    await untilArchived(2 * 300);
    const first = await fullest();
    const statusOf = async (method: string, { url }: Member): Promise<number> =>
      (await fetch(`${url.replace('ws', 'http')}/v1/tasks/task-7`, { method })).status;
    assert.equal(await statusOf('DELETE', first), 200);
    finished.tasks.delete('task-7');

    const second = await lose(first);
    await finished.check(second);
    await first.start();
    await cluster.untilWhole(1);
    await untilArchived(2 * 299);
    assert.equal(await statusOf('GET', second), 404);

    await finished.check(await lose(second));
  });

  for (const replicas of [1, 2])
    it(`follows a retirement and a rebalance with replicas ${replicas}`, async () => {
      await start(replicas);
      const finished = new FinishedTasks(['ocr', 'render', 'review', 'search']);
      await finished.add(cluster.members[0], 50);
      await untilArchived(replicas * finished.tasks.size);

      const retiree = await fullest();
      await flowbus('cluster retire', retiree);
      retiree.run!.child.kill('SIGTERM');
      await retiree.run!.ended;
      await finished.check(otherThan(retiree));

      // Its old rows would hide a rebalance that brings none.
      rmSync(`${cluster.dataDirOf(retiree.name)}/archive`, { recursive: true });
      await retiree.start();
      await untilComplete(cluster.members);
      if (replicas === 2) await cluster.untilWhole(4);
      assert.match(
        await flowbus('cluster rebalance', retiree),
        new RegExp(`^moved .* to ${retiree.name}$`, 'm'),
      );
      await finished.check(retiree);
    });
});
