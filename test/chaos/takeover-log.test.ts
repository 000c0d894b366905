import assert from 'node:assert/strict';
import { closeAgents, join } from '../integration/broker/node.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';
import { ProxiedCluster } from './proxied-cluster.js';

describe('An operator of three nodes with replicas 2', function () {
  this.timeout(120_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  const changesOn = ({ run }: Member) =>
    (run!.err.match(/^.*the home of capability:review.*\}$/gm) ?? []).map((line) => JSON.parse(line));
  const stop = ({ run }: Member) => run!.child.kill('SIGTERM') && run!.exit();

  before(() => cluster.start(['--shards=1', '--stop-delay=0s', '--log-level=info']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('learns from the log and the metrics why a mailbox has changed its home, and that it lacks a copy', async () => {
    await (await join(cluster.members[0].url)).work('review', () => 'done');
    await cluster.untilWhole(1);
    await closeAgents();
    const home = cluster.member((await cluster.members[0].nodes()).find((one) => one.mailboxes === 1)!.node);
    await stop(home);
    const hasTakenOver = (member: Member): boolean => changesOn(member).length === 2;
    await until('the takeover', () => cluster.members.some(hasTakenOver));
    const next = cluster.members.find(hasTakenOver)!;
    const [first, second] = changesOn(next);
    assert.deepEqual(
      [first.mailbox, first.from, first.to, second.to],
      ['capability:review', 'copy', 'restoring', 'serving'],
    );
    assert.ok(first.cause.includes(`node ${home.name}`) && second.epoch > first.epoch, cluster.logs);
    assert.equal(await next.metric('flowbus_mailbox_takeovers_total'), 1);
    await until('the new copy', async () => (await next.metric('flowbus_mailboxes_uncopied')) === 0);
    await stop(cluster.members.find((member) => member !== home && member !== next)!);
    await until('the missing copy', async () => (await next.metric('flowbus_mailboxes_uncopied')) === 1);
  });
});
