import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { NO_RETRY, nackPayload } from '../../../../../lib/wire/delivery.js';
import { frameOf, type Node } from '../../cluster.js';
import { ALL, addLetter, EVERY } from '../../two-shards.js';
import {
  type Agent,
  answered,
  assured,
  cluster,
  copiesOf,
  eachWithCluster,
  kill,
  replicated,
  runUntil,
  skipUntil,
} from './mailbox-cluster.js';

describe('dead letters with replicas 2', () => {
  eachWithCluster();
  afterEach(() => mock.restoreAll());

  const countOn = (...nodes: Node[]): number =>
    nodes.flatMap(({ shards }) => shards).reduce((sum, { mailboxes }) => sum + mailboxes.letters.size, 0);
  const boxesOn = ({ shards }: Node) => shards.flatMap(({ mailboxes }) => [...mailboxes.letterWriter.boxes]);
  const haveWitness = (node: Node): boolean =>
    boxesOn(node).every(({ notice, replica }) => notice.placement?.witness != null && replica!.isWhole);

  function rejectAll({ node, slot, session, sink }: Agent): void {
    for (const { mailbox, offset } of sink.got.splice(0)) {
      const nack = nackPayload(mailbox, offset, 'no', NO_RETRY);
      node.shards[slot].delivery.nack(session, nack, 0, nack.length);
    }
  }

  it('outlast their node, and a purged one stays away', async () => {
    const { nodes, consumer, publisher, topic, name } = await replicated();
    const [a, b, c] = nodes;
    await assured(publisher, topic, '1', '2', '3');
    await runUntil(() => consumer.sink.got.length === 3);
    rejectAll(consumer);
    await runUntil(() => countOn(b) === 3 && haveWitness(b));
    const admin = a.shards[0].deadLetterAdmin;
    const [{ id }] = (await answered(admin.list(EVERY, null, 10))).letters;
    await answered(admin.purge({ id }));
    await cluster.run();
    await kill('b');
    const isServed = (mailbox: string): boolean => a.shards[0].table.named(mailbox)?.node !== 'b';
    await skipUntil(() => isServed(name) && isServed(boxesOn(b)[0].notice.name));
    assert.equal(countOn(a, c), 2);
    assert.equal((await answered(admin.replay(ALL))).done, 2);
    await skipUntil(() => consumer.sink.got.length === 2);
    assert.deepEqual(consumer.sink.texts.toSorted(), ['1', '2']);
  });

  it('are complete without a dead node whose mailboxes have failed over, and so are the mailboxes', async () => {
    const { nodes, consumer, publisher, topic } = await replicated();
    const [a, b] = nodes;
    await assured(publisher, topic, '1');
    await runUntil(() => consumer.sink.got.length === 1);
    rejectAll(consumer);
    await runUntil(() => countOn(b) === 1 && haveWitness(b));
    const { deadLetterAdmin: admin, mailboxAdmin, table } = a.shards[0];
    const names = b.shards.flatMap((shard, slot) =>
      [...shard.table.inSlot(slot)].map((ref) => ref.notice.name),
    );
    await kill('b');
    await skipUntil(() => names.every((name) => table.named(name)?.node !== 'b'));
    assert.deepEqual((await answered(admin.list(EVERY, null, 10))).missing, []);
    assert.deepEqual((await answered(mailboxAdmin.list(null, null, 10))).missing, []);
    assert.deepEqual(await answered(admin.purge(ALL)), { done: 1, refused: [], cursor: null, missing: [] });
    assert.deepEqual((await answered(admin.replay(ALL))).missing, []);
  });

  it('leave their messages on both nodes until the box has its copy, and are then there once', async () => {
    const { nodes, consumer, publisher, topic, name } = await replicated();
    const b = nodes[1];
    await assured(publisher, topic, '1');
    await runUntil(() => consumer.sink.got.length === 1);
    const { slot, home } = b.shards.map(({ table }) => table.named(name)!).find(({ isLocal }) => isLocal)!;
    const { replication } = b.shards[slot].mailboxes.relocation;
    const answers = mock.method(replication!, 'answered', () => {});
    const retries = mock.method(b.shards[slot].mailboxes.writer, 'refusalOfOwn');
    rejectAll(consumer);
    await skipUntil(() => retries.mock.callCount() > 2);
    const copied = (): number[] =>
      nodes.flatMap((node) => copiesOf(node, name)).map(({ byOffset }) => byOffset.size);
    assert.deepEqual([countOn(b), home!.dying, copied()], [0, 1, [1]]);
    answers.mock.restore();
    await skipUntil(() => copied()[0] === 0);
    assert.deepEqual([countOn(b), boxesOn(b)[0].mailbox.messages], [1, 1]);
  });

  it('keep apart after a failover, although two nodes have given them the same numbers', async () => {
    const { nodes } = await replicated();
    const [a, b, c] = nodes;
    for (const { name, shards } of nodes)
      for (const shard of shards) {
        mock.method(shard.mailboxes.letters, 'nextNumber', () => 7);
        addLetter(shard, 'agent:x', 'work.x', frameOf(1, 'work.x', 1, 'p', 2, name));
      }
    await runUntil(() => countOn(...nodes) === 6 && haveWitness(b));
    await kill('b');
    await skipUntil(() =>
      boxesOn(b).every(({ notice }) => a.shards[0].table.named(notice.name)?.node !== 'b'),
    );
    const { letters } = await answered(a.shards[0].deadLetterAdmin.list(EVERY, null, 10));
    assert.deepEqual([countOn(a, c), new Set(letters.map(({ id }) => id)).size], [6, 6]);
  });
});
