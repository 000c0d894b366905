/** A client changes its prefetch without waiting for the answer, so its consume requests overlap. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { membersOf, nodeOf } from '../../../../../shards/live/control/placement.js';
import { ConsumerRelay } from '../../../../../shards/serving/cluster/consumer-relay.js';
import { spec } from '../../two-shards.js';
import {
  type Agent,
  ack,
  add,
  answered,
  assured,
  begin,
  checkAfter,
  cluster,
  consume,
  eachWithCluster,
  open,
} from './mailbox-cluster.js';

const NAME = 'group:g:job';

const ask = ({ node, slot, session }: Agent, options: object, pattern = 'job') =>
  node.shards[slot].consuming.consume(session, spec(session, 'g', pattern, options));
const tagsOf = ({ sink }: Agent) => sink.got.map(({ mailbox }) => mailbox);

/** Starts three nodes with a group that has no consumer, and returns its home, its copy and its witness. */
async function beginCopied(): Promise<string[]> {
  for (const name of 'abc') await add(name);
  const founder = open(cluster.named('a'), 0, 'founder');
  const tag = await consume(founder, 'g', 'job');
  await checkAfter(1000);
  await assured(founder, 'job', 'first');
  await ack(founder, tag, founder.sink.got[0].offset);
  const { consuming, table } = founder.node.shards[0];
  consuming.leave(founder.session, tag);
  await cluster.run();
  return membersOf(table.named(NAME)!.notice.placement!).map(nodeOf);
}

/** The `first` request waits for the silent home. The `second` one comes when the new home is known. */
async function askAcrossFailover(worker: Agent, home: string, first: object, second: object) {
  const others = cluster.nodes.filter(({ name }) => name !== home);
  const redirect = mock.method(ConsumerRelay.prototype, 'redirectStranded', function* () {});
  for (const { name } of others) cluster.way(name, home).stuck = cluster.way(home, name).stuck = true;
  const answers = [ask(worker, first)];
  await cluster.run();
  for (const { gateway } of others) gateway.onNode(home, 'suspect');
  while (worker.node.shards[0].table.named(NAME)!.notice.node === home) await checkAfter(250);
  await checkAfter(250);
  answers.push(ask(worker, second));
  await cluster.run();
  redirect.mock.restore();
  for (const call of redirect.mock.calls) Array.from((call.this as ConsumerRelay).redirectStranded());
  return answered(Promise.all(answers));
}

describe('overlapping consume requests', () => {
  eachWithCluster();

  for (const [where, member] of [
    ['the node that takes over', 1],
    ['the witness', 2],
  ] as const) {
    it(`get the same tag in a failover, on ${where}`, async () => {
      const members = await beginCopied();
      const worker = open(cluster.named(members[member]), 0, 'worker');
      const [first, second] = await askAcrossFailover(worker, members[0], { prefetch: 1 }, { prefetch: 2 });
      await assured(open(worker.node, 0, 'boss'), 'job', 'one', 'two', 'three');
      assert.deepEqual([second, ...tagsOf(worker)], [first, first, first]);
    });

    it(`end with the latest prefetch in a failover, on ${where}`, async () => {
      const members = await beginCopied();
      const worker = open(cluster.named(members[member]), 0, 'worker');
      const tag = await consume(worker, 'g', 'job');
      await askAcrossFailover(worker, members[0], { prefetch: 0 }, { prefetch: 2 });
      await assured(open(worker.node, 0, 'boss'), 'job', 'one', 'two', 'three');
      assert.deepEqual(tagsOf(worker), [tag, tag]);
    });
  }

  it('get the same tag for a mailbox that they create on another node, and keep the options of both', async () => {
    const [a] = await begin('a', 'b');
    const worker = open(a, 0, 'worker');
    for (let n = 0, home = 'a'; home === 'a'; n++) {
      const topic = `job${n}`;
      const answers = [ask(worker, { prefetch: 1, lease: 7000 }, topic), ask(worker, { prefetch: 2 }, topic)];
      const [first, second] = await answered(Promise.all(answers));
      await assured(open(a, 1, `boss${n}`), topic, 'one', 'two', 'three');
      assert.deepEqual([second, ...tagsOf(worker)], [first, first, first]);
      worker.sink.got.length = 0;
      const name = `group:g:${topic}`;
      home = a.shards[0].table.named(name)!.notice.node;
      const leases = cluster
        .named(home)
        .shards.flatMap(({ table }) => table.named(name)!.home?.mailbox.policy.lease ?? []);
      assert.deepEqual(leases, [7000]);
    }
  });

  it('keep their prefetch if the mailbox is announced again before the answer', async () => {
    const [, , witness] = await beginCopied();
    const worker = open(cluster.named(witness), 0, 'worker');
    const tag = await consume(worker, 'g', 'job', { prefetch: 0 });
    const { consuming, table } = worker.node.shards[0];
    const answer = ask(worker, { prefetch: 2 });
    consuming.announced(table.named(NAME)!);
    await answered(answer);
    await assured(open(worker.node, 0, 'boss'), 'job', 'one', 'two', 'three');
    assert.deepEqual(tagsOf(worker), [tag, tag]);
  });

  it('attach no consumer that has left before the answer', async () => {
    const [, , witness] = await beginCopied();
    const worker = open(cluster.named(witness), 0, 'worker');
    const answers = [ask(worker, { prefetch: 1 }), ask(worker, { prefetch: 2 })];
    worker.node.shards[0].consuming.leaveNamed(worker.session, spec(worker.session, 'g', 'job'));
    await answered(Promise.all(answers));
    await assured(open(worker.node, 0, 'boss'), 'job', 'one');
    assert.deepEqual(tagsOf(worker), []);
  });

  it('take no options from a request whose consumer has left', async () => {
    const [, , witness] = await beginCopied();
    const worker = open(cluster.named(witness), 0, 'worker');
    const cancelled = ask(worker, { maxAttempts: 3 });
    worker.node.shards[0].consuming.leaveNamed(worker.session, spec(worker.session, 'g', 'job'));
    const [, tag] = await answered(Promise.all([cancelled, ask(worker, {})]));
    assert.equal(worker.session.jobs.consumes!.get(tag)!.spec.maxAttempts, 0);
  });
});
