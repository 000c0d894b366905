import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Encoding, FrameType, writeU24 } from '../../../../../lib/wire/frame.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import { FrameWriter, senderAnnouncement, topicAnnouncement } from '../../../../../lib/wire/writer.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { handleOf } from '../../../../../shards/live/control/mailbox-notice.js';
import { TIMING_FRAME } from '../../../../../shards/serving/cluster/timing-frames.js';
import { Cluster, frameOf, type Got, type Node, type Reader } from '../../cluster.js';
import { hasMessages } from '../../wires.js';

const TOPICS = ['to.a', 'to.b', '_agent.subscriber', 'nobody.wants'];
const SENDERS = ['one', 'two', 'thrée'];
const FIRST_TOPIC = 0x0100_0001;
const FIRST_SENDER = 0x0001;

interface Sent {
  topic: number;
  sender: number;
  lane: number;
  spelled: boolean;
  ttl: boolean;
  payload: string;
}

const messages = fc.array(
  fc.record({
    topic: fc.nat(TOPICS.length - 1),
    sender: fc.nat(SENDERS.length - 1),
    lane: fc.nat(4),
    spelled: fc.boolean(),
    ttl: fc.boolean(),
    payload: fc.string({ maxLength: 20 }),
  }),
  { maxLength: 40 },
);

function frame({ topic, sender, lane, spelled, ttl, payload }: Sent): Uint8Array {
  const number = FIRST_SENDER + sender;
  if (!spelled && !ttl)
    return frameOf(FIRST_TOPIC + topic, TOPICS[topic], number, SENDERS[sender], lane, payload);
  return new FrameWriter(65_536).publish({
    topic: TOPICS[topic],
    sender: number,
    from: SENDERS[sender],
    lane,
    encoding: Encoding.text,
    payload: utf8(payload),
    extensions: { ttl: ttl ? 60_000 : undefined },
  });
}

const announcements = [
  ...TOPICS.map((topic, i) => topicAnnouncement(FIRST_TOPIC + i, utf8(topic))),
  ...SENDERS.map((sender, i) => senderAnnouncement(FIRST_SENDER + i, sender)),
];

/** Sorts the messages of an agent by topic, lane and sender, the only order that is promised. */
function byOrder(got: readonly Got[]): string[] {
  return got.map(({ topic, from, payload }) => `${topic} ${from} ${payload}`);
}

async function setUp(
  settings = {},
): Promise<{ cluster: Cluster; b: Node; sink: Reader; take: (batch: Uint8Array) => void }> {
  const cluster = new Cluster();
  await cluster.add('a');
  const b = await cluster.add('b', 2, settings);
  cluster.link('a', 'b');
  const { sink } = b.agent('subscriber', 1, ['to.*']);
  await cluster.run();
  return { cluster, b, sink, take: (batch) => b.gateway.onBatch(cluster.way('b', 'a'), batch) };
}

describe('batches of another node', () => {
  it('arrive intact, in order for each topic, lane and sender', async () => {
    const { cluster, sink, take } = await setUp();
    take(Buffer.concat(announcements));
    await fc.assert(
      fc.property(messages, async (sent) => {
        sink.got.length = 0;
        take(Buffer.concat(sent.map(frame)));
        await cluster.run();
        assert.ok(sink.got.every(({ whole }) => whole));
        for (let lane = 0; lane < 5; lane++) {
          const expected = sent.filter((one) => one.topic !== 3 && one.lane === lane);
          for (const topic of TOPICS) {
            const of = expected.filter((one) => TOPICS[one.topic] === topic);
            for (const from of SENDERS) {
              const want = of.filter(({ sender }) => SENDERS[sender] === from).map(({ payload }) => payload);
              const all = sink.got.filter((got) => got.topic === topic && got.from === from);
              const have = all.map(({ payload }) => payload);
              assert.ok(isSubsequence(want, have), `${want} is not in ${have}`);
            }
          }
        }
        assert.equal(sink.got.length, sent.filter(({ topic }) => topic !== 3).length);
      }),
      { numRuns: 60 },
    );
  });

  it('lose only their damaged frames, and deliver nothing that was not sent', async () => {
    const { cluster, sink, take } = await setUp();
    const damage = fc.array(fc.tuple(fc.nat(9999), fc.nat(255)), {
      minLength: 1,
      maxLength: 4,
    });
    await fc.assert(
      fc.property(messages, damage, fc.nat(60), async (sent, flips, cutOff) => {
        sink.got.length = 0;
        const batch = Buffer.concat([...announcements, ...sent.map(frame)]);
        for (const [where, byte] of flips) batch[Math.floor((where / 10_000) * batch.length)] = byte;
        take(batch.subarray(0, batch.length - cutOff));
        await cluster.run();
        const known = new Set(
          sent.map(({ topic, sender, payload }) => `${TOPICS[topic]} ${SENDERS[sender]} ${payload}`),
        );
        for (const [i, text] of byOrder(sink.got).entries())
          assert.ok(sink.got[i].whole && known.has(text), text);
        // An intact batch works as before.
        sink.got.length = 0;
        take(Buffer.concat([...announcements, frame({ ...WHOLE })]));
        await cluster.run();
        assert.deepEqual(byOrder(sink.got), ['to.a one whole']);
      }),
      { numRuns: 100 },
    );
  });

  it('travel in short runs to a mailbox', async () => {
    const { b, take } = await setUp();
    const notice = { handle: handleOf(1, 1), name: 'group:g:to.a', pattern: 'to.a', epoch: 1, node: 'b' };
    b.gateway.mailboxes.table.add({ ...notice, kind: 'group' }, null);
    take(Buffer.concat([...announcements, ...Array.from({ length: 600 }, () => frame(WHOLE))]));
    b.gateway.exchange.endCycle();
    assert.equal(b.wires.queues[1].filter(hasMessages).length, 3);
  });

  it('travel as one run across topics with the same subscribers, who learn all the topics', async () => {
    const { cluster, b, sink, take } = await setUp();
    const run = [0, 1, 0].map((topic) => frame({ ...WHOLE, topic, payload: `${topic}` }));
    take(Buffer.concat([...announcements, ...run]));
    b.gateway.exchange.endCycle();
    const records = b.wires.queues[1].filter(hasMessages);
    assert.equal(records.length, 1);
    await cluster.run();
    assert.deepEqual(byOrder(sink.got), ['to.a one 0', 'to.b one 1', 'to.a one 0']);
    sink.got.length = 0;
    run[1][run[1].length - 1]++;
    take(Buffer.concat(run));
    await cluster.run();
    assert.deepEqual(byOrder(sink.got), ['to.a one 0', 'to.a one 0']);
  });

  it('travel as several runs if their topic changes often', async () => {
    const { cluster, b, sink, take } = await setUp();
    const run = Array.from({ length: 90 }, (_, i) => frame({ ...WHOLE, topic: i % 2, payload: `${i}` }));
    take(Buffer.concat([...announcements, ...run]));
    b.gateway.exchange.endCycle();
    assert.equal(b.wires.queues[1].filter(hasMessages).length, 3);
    await cluster.run();
    assert.equal(sink.got.length, 90);
  });

  it('do no harm if they are random bytes', async () => {
    const { cluster, sink, take } = await setUp();
    await fc.assert(
      fc.property(fc.uint8Array({ maxLength: 300 }), async (noise) => {
        take(noise);
        await cluster.run();
        assert.deepEqual(sink.got, []);
      }),
      { numRuns: 50 },
    );
  });

  it('make the node announce its ids again if they use an unknown id', async () => {
    const { cluster, sink, take, b } = await setUp();
    const [a] = cluster.nodes;
    const { session } = a.agent('publisher', 0);
    await cluster.run();
    a.publish(0, session, 'to.a', 2, ['1']);
    await cluster.run();
    // This happens when the link's id tables were full.
    take(frame({ ...WHOLE }));
    assert.equal(b.gateway.exchange.counters[C.protocolErrors], 1);
    await cluster.run();
    a.publish(0, session, 'to.a', 2, ['2']);
    a.gateway.exchange.endCycle();
    for (const shard of a.shards) shard.exchange.endCycle();
    a.wires.deliver();
    const types = cluster
      .way('a', 'b')
      .sent.map((batch) => (batch[5] === FrameType.timing ? batch[TIMING_FRAME + 5] : batch[5]));
    assert.deepEqual(types, [FrameType.topic]);
    await cluster.run();
    assert.deepEqual(byOrder(sink.got), ['to.a publisher 1', 'to.a publisher 2']);
  });

  it('carry timing frames', async () => {
    const { cluster, sink, b } = await setUp();
    const [a] = cluster.nodes;
    const { session } = a.agent('publisher', 0);
    await cluster.run();
    a.publish(0, session, 'to.a', 2, ['1']);
    await cluster.run();
    assert.equal(sink.got.length, 1);
    const timed = b.shards.reduce((sum, { exchange }) => sum + exchange.counters[C.latencySamples], 0);
    assert.equal(timed, 1);
  });

  it('arrive intact with spelled-out topics when no local topic id is left', async () => {
    const { cluster, b, sink, take } = await setUp({ maxTopics: 1024 });
    const count = 600;
    const topics = Array.from({ length: count }, (_, i) => `to.${i}`);
    take(Buffer.concat([senderAnnouncement(FIRST_SENDER, 'one')]));
    for (const [i, topic] of topics.entries()) {
      const id = FIRST_TOPIC + i;
      take(
        Buffer.concat([
          topicAnnouncement(id, utf8(topic)),
          frameOf(id, topic, FIRST_SENDER, 'one', 2, topic),
        ]),
      );
    }
    await cluster.run();
    assert.ok(b.gateway.exchange.topicIds.size < count);
    assert.deepEqual(
      sink.got.map(({ topic, payload, whole }) => [topic, payload, whole]),
      topics.map((topic) => [topic, topic, true]),
    );
  });

  it('are split if they exceed the local limit, and oversized messages are dropped', async () => {
    const { cluster, sink, take } = await setUp({ maxPayload: 16 * 1024 });
    take(Buffer.concat(announcements));
    const large = (size: number) => frame({ ...WHOLE, payload: 'x'.repeat(size) });
    take(Buffer.concat([large(10_000), large(10_000), large(10_000), large(20_000), large(5)]));
    await cluster.run();
    assert.deepEqual(
      sink.got.map(({ payload }) => payload.length),
      [10_000, 10_000, 10_000, 5],
    );
  });

  it('may neither publish on reserved topics nor pose as the bus', async () => {
    const { cluster, b, sink, take } = await setUp();
    const watcher = b.agent('watcher', 0, ['system.agent.x.*']).sink;
    await cluster.run();
    const forged = new FrameWriter(65_536).publish({
      topic: 'system.agent.x.online',
      sender: FIRST_SENDER,
      from: 'one',
      lane: 2,
      encoding: Encoding.text,
      payload: utf8('x'),
    });
    const bus = frame({ ...WHOLE, spelled: true });
    writeU24(bus, 37, 0);
    take(Buffer.concat([...announcements, forged, bus, senderAnnouncement(0, 'mallory')]));
    await cluster.run();
    assert.deepEqual([watcher.got, sink.got], [[], []]);
  });
});

const WHOLE: Sent = { topic: 0, sender: 0, lane: 2, spelled: false, ttl: false, payload: 'whole' };

function isSubsequence(part: readonly string[], whole: readonly string[]): boolean {
  let i = 0;
  for (const one of whole) if (i < part.length && one === part[i]) i++;
  return i === part.length;
}
