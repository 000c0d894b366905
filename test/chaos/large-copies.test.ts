import assert from 'node:assert/strict';
import { mock } from 'node:test';
import type { MailboxEntry } from '../../shards/stored/mailbox-queue/mailbox-entry.js';
import { Assured } from '../../shards/stored/mailboxes/assured.js';
import { MailboxReplica } from '../../shards/stored/mailboxes/replica.js';
import type { Node } from '../unit/shards/cluster.js';
import {
  ack,
  add,
  answered,
  assured,
  cluster,
  copiedSettingsOf,
  copiesOf,
  eachWithCluster,
  end,
  groupOn,
  kill,
  open,
  replicated,
  runUntil,
  settingsOf,
  withoutVotes,
} from '../unit/shards/serving/cluster/mailbox-cluster.js';
import { spec } from '../unit/shards/two-shards.js';
import { publish } from '../unit/shards/wires.js';

const IDS = Array.from({ length: 2500 }, (_, i) => `${i}`);

async function twoNodes(settings: typeof settingsOf = copiedSettingsOf): Promise<Node[]> {
  for (const name of 'ab') await cluster.add(name, 4, settings(name));
  cluster.link('a', 'b');
  await cluster.run();
  return [...cluster.nodes];
}

async function makeMailboxes(node: Node, count: number): Promise<void> {
  const { session } = open(node, 0, 'maker');
  const make = (_: unknown, i: number) =>
    node.shards[0].consuming.consume(session, spec(session, 'g', `job.${i}`));
  await answered(Promise.all(Array.from({ length: count }, make)));
}

function homesOf({ shards }: Node) {
  return shards.flatMap(({ table }, slot) => [...table.inSlot(slot)].map(({ home }) => home!));
}

/** Fills a mailbox on b. `read` consumes all of it on a. */
async function backlog(a: Node) {
  const agent = open(a, 0, 'agent');
  const { name, topic } = await groupOn('b', agent, { prefetch: 0 });
  for (let i = 0; i < IDS.length; i += 250) await assured(agent, topic, ...IDS.slice(i, i + 250));
  const read = async () => {
    await runUntil(() => a.shards.every(({ table }) => table.named(name)?.notice.node === 'a'));
    // The answer may wait for a new copy. Deliveries do not.
    const options = spec(agent.session, 'g', topic.replace('.x', '.*'), { prefetch: IDS.length });
    a.shards[0].consuming.consume(agent.session, options).catch(() => {});
    await runUntil(() => agent.sink.got.length >= IDS.length);
    return agent.sink;
  };
  const ackAll = async () => {
    const [{ mailbox, offset }] = (await read()).got;
    await ack(agent, mailbox, offset, IDS.length);
  };
  return { name, read, ackAll };
}

/** A packed message has no object of its own, so each walk makes another. */
function countPacked(walk: () => Iterable<MailboxEntry | null>): number {
  const first = new Set(walk());
  return [...walk()].filter((entry) => !first.has(entry)).length;
}

describe('large and many copies of mailboxes', () => {
  eachWithCluster();
  afterEach(() => mock.restoreAll());

  it('take over in steps, and are announced once they have all messages', async () => {
    const [a] = await twoNodes();
    const { name, read } = await backlog(a);
    const [copy] = copiesOf(a, name);
    await add('c');
    end('b');
    cluster.tellState('b', 'dead');
    a.wires.deliver();
    assert.ok(copy.isEnded);
    assert.ok(copy.byOffset.size > 2000);
    assert.ok(homesOf(a).every(({ notice }) => notice.name !== name));
    assert.deepEqual((await read()).texts, IDS);
  });

  it('are packed on both nodes, and keep what a compaction changes', async () => {
    const [a, b] = await twoNodes();
    const { name } = await backlog(a);
    const { mailbox } = homesOf(b).find(({ notice }) => notice.name === name)!;
    const [copy] = copiesOf(a, name);
    const { segment } = copy;
    assert.ok(countPacked(() => mailbox.entries()) > 1000);
    assert.ok(countPacked(() => copy.entries(segment)) > 2000);
    for (const entry of copy.entries(segment)) if (entry) copy.moved(Object.assign(entry, { segment: 99 }));
    assert.equal([...copy.entries(99)].filter((entry) => entry !== null).length, IDS.length);
  });

  it('are filled from a packed backlog, and forget its messages when they are acked', async () => {
    const [a] = await twoNodes();
    const { name, ackAll } = await backlog(a);
    const c = await add('c');
    await kill('b');
    const home = () => homesOf(a).find(({ notice }) => notice.name === name);
    await runUntil(() => home()?.replica?.isWhole === true);
    const [copy] = copiesOf(c, name);
    assert.equal(copy.byOffset.size, IDS.length);
    assert.ok(countPacked(() => home()!.mailbox.entries()) > 1000);
    await ackAll();
    await runUntil(() => copy.byOffset.size === 0);
  });

  it('do not take the answer for an acked message as one for the next user of its object', async () => {
    const { consumer, publisher, topic, tag } = await replicated();
    const pass = mock.method(Assured.prototype, 'pass', () => {});
    publish(publisher.node.shards[0], publisher.session, topic, 2);
    await runUntil(() => consumer.sink.got.length === 1);
    await ack(consumer, tag, consumer.sink.got[0].offset);
    await assured(publisher, topic, 'held');
    const [live, held] = pass.mock.calls.map((call) => call.arguments as Parameters<Assured['pass']>);
    assert.equal(held[0], live[0]);
    live[3](1, null, null, false);
    await cluster.run();
    assert.deepEqual(publisher.sink.stored, []);
    held[3](1, null, null, false);
    await runUntil(() => publisher.sink.stored.length === 1);
  });

  it('forget many messages in steps', async () => {
    const [a] = await twoNodes();
    const [copy] = copiesOf(a, (await backlog(a)).name);
    const [first] = copy.byOffset.keys();
    copy.keep([first + 1000, 1, 500, 1]);
    assert.ok(copy.byOffset.size > 2000);
    await copy.trimmed;
    assert.deepEqual([...copy.byOffset.keys()], [first + 1000, first + 1501]);
  });

  it('carry a packed backlog away from a node that retires', async () => {
    const [a, b] = await twoNodes(settingsOf);
    const { read } = await backlog(a);
    await runUntil(() => b.shards[0].retire() === 0);
    const { texts, got } = await read();
    assert.deepEqual(texts, IDS);
    assert.ok(got.every(({ repeated }) => !repeated));
  });

  it('are requested one at a time while no node takes them, and are all created once a node joins', async () => {
    withoutVotes();
    const [a] = await twoNodes();
    await makeMailboxes(a, 500);
    await kill('b', 'left');
    await runUntil(() => homesOf(a).length === 500);
    const idle = async (): Promise<void> => {
      do await cluster.run();
      while (!a.shards.every(({ exchange }) => exchange.chores.isIdle));
    };
    await idle();
    for (const { replica } of homesOf(a)) replica!.askedAt = Number.NEGATIVE_INFINITY;
    const questions = mock.method(MailboxReplica.prototype, 'keeps');
    for (const shard of a.shards) shard.check(0);
    await idle();
    assert.ok(questions.mock.callCount() <= a.shards.length, `${questions.mock.callCount()} questions`);
    await cluster.add('c', 4, copiedSettingsOf('c'));
    cluster.link('a', 'c');
    await runUntil(() => homesOf(a).every(({ replica }) => replica!.isWhole));
  });

  it('carry away the messages that still wait to be stored when their node retires', async () => {
    const b = await cluster.add('b', 1, settingsOf('b'));
    await cluster.run();
    const { session } = open(b, 0, 'agent');
    const join = (_: unknown, i: number) =>
      b.shards[0].consuming.consume(session, spec(session, `g${i}`, 'work', { prefetch: 0 }));
    await answered(Promise.all(Array.from({ length: 150 }, join)));
    const a = await cluster.add('a', 4, settingsOf('a'));
    cluster.link('a', 'b');
    await cluster.run();
    // Without its chore, the message waits for as long as the retirement takes.
    mock.method(b.shards[0].exchange.chores, 'start', () => {}, { times: 1 });
    publish(b.shards[0], session, 'work', 2);
    assert.ok(homesOf(b).some(({ mailbox }) => mailbox.messages === 0));
    await runUntil(() => b.shards[0].retire() === 0);
    assert.equal(homesOf(a).filter(({ mailbox }) => mailbox.messages > 0).length, 150);
  });

  it('are counted on every shard of a node that retires', async () => {
    const [a, b] = await twoNodes();
    await makeMailboxes(a, 20);
    const copies = homesOf(a).length + homesOf(b).length;
    await cluster.add('c', 4, copiedSettingsOf('c'));
    cluster.link('b', 'c');
    await cluster.run();
    b.shards[0].retire();
    await cluster.run();
    assert.equal(copies, 20);
    assert.deepEqual(
      b.shards.map((shard) => shard.retire()),
      [copies, copies, copies, copies],
    );
  });

  it('are not told one by one that the link to their homes has ended', async () => {
    const [a] = await twoNodes();
    await makeMailboxes(a, 20);
    await add('c');
    const leaves = a.shards.map(({ mailboxes }) => mock.method(mailboxes, 'leave').mock);
    await kill('b', 'left');
    await runUntil(() => homesOf(a).length === 20);
    assert.ok(leaves.every((leave) => leave.callCount() === 0));
  });
});
