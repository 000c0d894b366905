import assert from 'node:assert/strict';
import { join } from 'node:path';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import { FrameType } from '../../../../../lib/wire/frame.js';
import { RecordKind } from '../../../../../shards/base/links/links.js';
import type { ConsumeSpec } from '../../../../../shards/live/control/consume-spec.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { acks, counts, Publisher, publishBatch, texts } from '../../assured-batch.js';
import { Cluster, type Node } from '../../cluster.js';
import { Subscriber, spec } from '../../two-shards.js';

const refusals = (from: number, to: number, code: string): string[] =>
  counts(from, to).map((count) => `${count}: ${code}`);

describe('runs of assured messages between nodes', () => {
  let dir = '';
  let cluster: Cluster;
  /** Counts the records with assured messages that went between nodes. */
  let records = 0;

  beforeEach(() => {
    dir = tempDir('relay');
    cluster = new Cluster();
    records = 0;
    cluster.onBatch = (_from, _to, batch) => {
      const reader = new BatchReader();
      reader.open(batch, 0, batch.length, 1 << 20);
      while (reader.next() === Found.frame)
        if (reader.type === FrameType.relay && reader.sequence === RecordKind.assured) records++;
    };
  });
  afterEach(() => {
    for (const { shards } of cluster.nodes) for (const { mailboxes } of shards) mailboxes.close();
  });

  /** Sets up three nodes, a group with its mailbox on b, a consumer, and a publisher on a. */
  async function begin(options: Partial<ConsumeSpec> = {}) {
    for (const name of ['a', 'b', 'c']) await cluster.add(name, 1, { dataDir: join(dir, name) });
    cluster.link('a', 'b');
    cluster.link('a', 'c');
    cluster.link('b', 'c');
    await cluster.run();
    const [a, b] = cluster.nodes;
    const consumer = b.agentWith(new Subscriber(), 'c', 0);
    let topic = '';
    for (let n = 0; topic === ''; n++) {
      await consume(b, consumer.session, 'g', `work${n}.*`, options);
      if (homeOf(`group:g:work${n}.*`) === 'b') topic = `work${n}.x`;
    }
    const { session, sink } = a.agentWith(new Publisher(), 'p', 0);
    const batch = (from: number, to: number, size?: number): void =>
      publishBatch(
        a.shards[0],
        session,
        sink,
        counts(from, to).map((count) => ({ count, topic, size })),
      );
    return { a, b, consumer, topic, sink, batch };
  }

  /** Runs until the gateway of `node` has passed a record with assured messages to its shard. */
  async function untilArrived({ wires }: Node): Promise<void> {
    while (!wires.queues[0].some(({ kind }) => kind === RecordKind.assured)) await cluster.step();
  }

  const homeOf = (name: string) => cluster.nodes[0].gateway.mailboxes.table.named(name)?.notice.node;

  async function consume(
    { shards }: Node,
    session: Session,
    group: string,
    pattern: string,
    options: Partial<ConsumeSpec>,
  ): Promise<void> {
    const question = shards[0].consuming.consume(
      session,
      spec(session, group, pattern, { prefetch: 1000, ...options }),
    );
    await cluster.run();
    await question;
    await cluster.run();
  }

  it('travel in one record, and are stored, acked and delivered in order', async () => {
    const { consumer, sink, batch } = await begin();
    batch(0, 600);
    await cluster.run();
    // A run has at most 256 messages.
    assert.equal(records, 3);
    assert.deepEqual(sink.stored, acks(counts(0, 600)));
    assert.deepEqual(consumer.sink.texts, texts(0, 600));
    // Publish them again, as after a lost connection. Only the last one is new.
    batch(590, 601);
    await cluster.run();
    assert.deepEqual(sink.stored.slice(600), acks(counts(590, 601)));
    assert.deepEqual(consumer.sink.texts, texts(0, 601));
  });

  it('are stored until the mailbox is full, and the rest is refused', async () => {
    const { sink, batch } = await begin({ prefetch: 1, maxMessages: 5 });
    batch(0, 8);
    await cluster.run();
    assert.deepEqual(sink.stored, acks(counts(0, 5)));
    assert.deepEqual(sink.refused, refusals(5, 8, 'MAILBOX_FULL'));
  });

  it('are split when their mailboxes are on several nodes', async () => {
    const { a, consumer, topic, sink, batch } = await begin();
    const pattern = topic.replace('x', '*');
    const others: Subscriber[] = [];
    for (
      const homes = new Set(['b']);
      homes.size < 3;
      homes.add(homeOf(`group:${others.length}:${pattern}`)!)
    ) {
      const { session, sink: subscriber } = a.agentWith(new Subscriber(), `c${others.length}`, 0);
      others.push(subscriber);
      await consume(a, session, `${others.length}`, pattern, {});
    }
    batch(0, 20);
    await cluster.run();
    assert.deepEqual(
      sink.stored,
      counts(0, 20).map((count) => `${count}=${others.length + 1}`),
    );
    for (const { texts: got } of [consumer.sink, ...others]) assert.deepEqual(got, texts(0, 20));
  });

  it('are refused one by one when the link is cut before the answer', async () => {
    const { b, consumer, sink, batch } = await begin();
    const refused = refusals(0, 5, 'MAILBOX_UNAVAILABLE');
    batch(0, 5);
    await untilArrived(b);
    cluster.cut('a', 'b');
    await cluster.run();
    assert.deepEqual([sink.stored, sink.refused.splice(0)], [[], refused]);
    // They are also refused while there is no link.
    batch(0, 5);
    await cluster.run();
    assert.deepEqual([sink.stored, sink.refused], [[], refused]);
    // The messages had arrived, so the mailbox recognises the repeats.
    cluster.link('a', 'b');
    await cluster.run();
    batch(0, 6);
    await cluster.run();
    assert.deepEqual(sink.stored, acks(counts(0, 6)));
    assert.deepEqual(consumer.sink.texts, texts(0, 6));
  });

  it("are refused one by one when the mailbox's shard dies", async () => {
    const { b, sink, batch } = await begin();
    batch(0, 5);
    await untilArrived(b);
    b.wires.queues[0].length = 0;
    b.gateway.peerDown(0, 1);
    await cluster.run();
    assert.deepEqual([sink.stored, sink.refused], [[], refusals(0, 5, 'MAILBOX_UNAVAILABLE')]);
  });

  // Damage the extension before one payload: either its size, which hides all later frames, or its value.
  for (const [what, back, refused] of [
    ['as a whole when the size of one frame is damaged', 14, [0, 1, 2, 3, 4]],
    ['only in the damaged frame when a value is damaged', 1, [2]],
  ] as const)
    it(`are refused ${what}`, async () => {
      const { consumer, sink, batch } = await begin();
      batch(0, 5);
      cluster.onBatch = (_from, _to, bytes) => {
        const at = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).indexOf('m2');
        if (at >= 0) bytes[at - back] ^= 0xf0;
      };
      await cluster.run();
      const taken = counts(0, 5).filter((count) => !refused.some((other) => other === count));
      assert.deepEqual(sink.stored, acks(taken));
      assert.deepEqual(
        sink.refused,
        refused.map((count) => `${count}: CHECKSUM_MISMATCH`),
      );
      assert.deepEqual(
        consumer.sink.texts,
        taken.map((count) => `m${count}`),
      );
    });
});
