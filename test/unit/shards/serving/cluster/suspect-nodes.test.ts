/** A node falls silent, and keeps its connections. What they hold arrives when the node returns. */
import assert from 'node:assert/strict';
import { LANE_NORMAL } from '../../../../../lib/wire/frame.js';
import { membersOf, nodeOf } from '../../../../../shards/live/control/placement.js';
import { expectAnswer } from '../../../../../shards/serving/admin/answers.js';
import {
  ack,
  add,
  assured,
  checkAfter,
  cluster,
  consume,
  copiedSettingsOf,
  eachWithCluster,
  open,
  part,
} from './mailbox-cluster.js';

let serial = 0;
const agentOn = (node: string) => open(cluster.named(node), 0, `agent-${++serial}`);
/** The nodes of the home, the copy and the witness. */
const membersOn = (node: string) =>
  membersOf(cluster.named(node).shards[0].table.named('group:g:job')!.notice.placement!).map(nodeOf);

async function pass(ms: number): Promise<void> {
  for (let passed = 0; passed < ms; passed += 250) await checkAfter(250);
}

/** The group has had one assured message, unless it `isUnused`. */
async function begin(settings = {}, isUnused = false): Promise<string[]> {
  for (const name of 'abc') await add(name, { ...copiedSettingsOf(name), ...settings });
  const agent = agentOn('a');
  const tag = await consume(agent, 'g', 'job');
  await pass(1000);
  if (!isUnused) {
    await assured(agent, 'job', 'first');
    await ack(agent, tag, agent.sink.got[0].offset);
  }
  agent.node.shards[0].consuming.leave(agent.session, tag);
  await cluster.run();
  return membersOn('a');
}

/** `silent`: the mesh has not noticed the break yet. */
function setLinks(node: string, others: string, state: 'silent' | 'suspect' | 'alive'): void {
  for (const other of others)
    for (const [from, to] of [node + other, other + node]) {
      cluster.way(from, to).stuck = state !== 'alive';
      if (state !== 'silent') cluster.named(from).gateway.onNode(to, state);
    }
}

describe('a mailbox beside a suspect node', () => {
  eachWithCluster();

  it('leaves a suspect home, frees the requests that wait for it, and takes its consumers along', async () => {
    const [home, copy, witness] = await begin();
    const [publisher, early, late] = [agentOn(witness), agentOn(home), agentOn(witness)];
    await consume(early, 'g', 'job');
    setLinks(home, copy + witness, 'silent');
    await assured(publisher, 'job', 'one');
    const consuming = consume(late, 'g', 'job');
    setLinks(home, copy + witness, 'suspect');
    await pass(500);
    const tag = await consuming;
    await assured(publisher, 'job', 'one');
    assert.deepEqual(membersOn(witness), [copy, witness, home]);
    assert.deepEqual(
      [publisher.sink.refused, publisher.sink.stored],
      [['one: MAILBOX_UNAVAILABLE'], ['one=1']],
    );
    setLinks(home, copy + witness, 'alive');
    await pass(1000);
    assert.deepEqual([early.sink.texts, late.sink.texts], [[], ['one']]);
    late.node.shards[0].consuming.leave(late.session, tag);
    await pass(500);
    assert.deepEqual(early.sink.texts, ['one']);
  });

  it('ends a list of tasks that waits for the suspect node', async () => {
    const [home, copy, witness] = await begin();
    const query = { op: 'task-list', filter: {}, cursor: null, limit: 1, room: 8192, owner: null } as const;
    let missing: readonly string[] | undefined;
    setLinks(home, copy + witness, 'silent');
    void cluster
      .named(witness)
      .shards[0].queries.all(query)
      .then((answer) => (missing = expectAnswer(answer, 'task-list').page.missing));
    await pass(250);
    setLinks(home, copy + witness, 'suspect');
    await pass(500);
    assert.deepEqual(missing, [home]);
  });

  it('replaces a suspect copy at once, and acks the message that waited for it', async () => {
    const [home, copy, witness] = await begin({ failoverAfter: 60_000 });
    const publisher = agentOn(witness);
    setLinks(copy, home + witness, 'silent');
    await assured(publisher, 'job', 'one');
    await pass(5000);
    assert.deepEqual(membersOn(witness), [home, copy, witness]);
    setLinks(copy, home + witness, 'suspect');
    await cluster.run();
    assert.deepEqual([membersOn(witness), publisher.sink.stored], [[home, witness, copy], ['one=1']]);
  });

  it('stays, and refuses nothing, when all nodes lose each other and return one by one', async () => {
    const [home, copy, witness] = await begin();
    const publisher = agentOn(witness);
    setLinks(witness, home + copy, 'suspect');
    setLinks(home, copy, 'suspect');
    await assured(publisher, 'job', 'one');
    await pass(1000);
    for (const { shards } of cluster.nodes) assert.equal(shards[0].cluster.trouble, null);
    setLinks(copy, witness, 'alive');
    await pass(1000);
    setLinks(home, copy + witness, 'alive');
    await pass(1000);
    assert.deepEqual([membersOn(witness)[0], publisher.sink.stored], [home, ['one=1']]);
  });

  it('stays if its copy has seen no message, because the first may be a live one', async () => {
    const [home, copy, witness] = await begin({}, true);
    setLinks(home, copy + witness, 'suspect');
    await pass(1000);
    assert.equal(membersOn(witness)[0], home);
  });

  it('loses no live message of a group in a break, and fails over when the connection ends', async () => {
    const [home, copy, witness] = await begin();
    const [near, far] = [agentOn(witness), agentOn(home)];
    await consume(near, 'g', 'job');
    near.node.publish(0, near.session, 'job', LANE_NORMAL, ['before']);
    await cluster.run();
    setLinks(home, copy + witness, 'silent');
    near.node.publish(0, near.session, 'job', LANE_NORMAL, ['near']);
    await cluster.run();
    setLinks(home, copy + witness, 'suspect');
    await pass(1000);
    far.node.publish(0, far.session, 'job', LANE_NORMAL, ['far']);
    setLinks(home, copy + witness, 'alive');
    await pass(2000);
    assert.deepEqual([...near.sink.texts].sort(), ['before', 'far', 'near']);
    await part(home, copy + witness);
    await pass(500);
    assert.notEqual(membersOn(witness)[0], home);
  });
});
