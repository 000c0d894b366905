import assert from 'node:assert/strict';
import { BatchReader, Found } from '../../../../../lib/wire/batch.js';
import { checksumSeed, sealFrame } from '../../../../../lib/wire/checksum.js';
import type { WhenSlow } from '../../../../../lib/wire/control.js';
import { Flag, FrameType, OFFSET_FLAGS, OFFSET_TOTAL, readU32 } from '../../../../../lib/wire/frame.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { subscribe } from '../../../../../shards/serving/connections/commands.js';
import { endSkipping, skipTime } from '../../../../support/skip-time.js';
import { Cluster, frameOf, type Node, type Reader } from '../../cluster.js';
import { unhurried } from '../../fake-client.js';
import { publishFrames } from '../../wires.js';

/** Finds the start of each frame of this type. */
function framesOf(batch: Uint8Array, type: number): number[] {
  const reader = new BatchReader();
  const found: number[] = [];
  reader.open(batch, 0, batch.length, batch.length);
  while (reader.next() === Found.frame) if (reader.type === type) found.push(reader.start);
  return found;
}

/** The nodes run without their processes, and the test controls the clocks and the checks. */
describe('last values of a cluster', () => {
  let cluster: Cluster;
  let serial: number;
  beforeEach(() => {
    cluster = new Cluster();
    serial = 0;
  });

  async function clusterOf(...names: string[]): Promise<Node[]> {
    const nodes: Node[] = [];
    for (const name of names) nodes.push(await cluster.add(name));
    for (const [i, name] of names.entries())
      for (const other of names.slice(i + 1)) cluster.link(name, other);
    await cluster.run();
    return nodes;
  }

  function frameFor(node: Node, slot: number, session: Session, topic: string, value: string): Uint8Array {
    const { exchange } = node.shards[slot];
    exchange.tick();
    const id = exchange.idOf(exchange.topic(topic)!)!;
    session.ids.knownTopics.add(id.index);
    const { sender } = session;
    const frame = frameOf(id.id, topic, sender.number, sender.text, 2, value);
    frame[OFFSET_FLAGS] |= Flag.retain;
    sealFrame(frame, 0, frame.length, checksumSeed(sender.text, topic));
    return frame;
  }

  /** Publishes a retained message on a shard of `node`. An empty text clears the value. */
  function retain(
    node: Node,
    topic: string,
    value: string,
    slot = 0,
    { session } = node.agent(`giver-${++serial}`, slot),
  ): void {
    const frame = frameFor(node, slot, session, topic, value);
    assert.deepEqual(publishFrames(node.shards[slot], session, frame), []);
  }

  /** Subscribes a new agent on that node. */
  async function join(
    node: Node,
    slot: number,
    pattern: string,
    whenSlow: WhenSlow = 'hold',
  ): Promise<Reader> {
    const { session, sink } = node.agent(`subscriber-${++serial}`, slot);
    const done = subscribe(unhurried(node.shards[slot]), session, [pattern], whenSlow);
    await cluster.run();
    await done;
    await cluster.run();
    return sink;
  }

  /** The stored and the live messages that a reader received, as `topic value`. */
  const past = (reader: Reader) => reader.replayed.map((line) => line.replace(/ \S+/, '')).sort();
  const live = (reader: Reader) => reader.got.map(({ topic, payload }) => `${topic} ${payload}`);

  async function assertEverywhere(pattern: string, values: string[]): Promise<void> {
    for (const node of cluster.nodes)
      for (const slot of node.shards.keys()) {
        const reader = await join(node, slot, pattern);
        assert.deepEqual([past(reader), live(reader)], [values, []], `on ${node.name}, shard ${slot}`);
      }
  }

  /** Lets one check interval pass on all workers. */
  async function check(): Promise<void> {
    for (const { shards, gateway } of cluster.nodes) {
      for (const shard of shards) shard.check(0);
      gateway.check();
    }
    await cluster.run();
  }

  it('are delivered once on every node, wherever they were published', async () => {
    const [a, b, c] = await clusterOf('a', 'b', 'c');
    const before = await join(c, 1, 's.*');
    for (const [node, topic, value] of [
      [a, 's.x', '1'],
      [a, 's.y', '1'],
      [b, 's.x', '2'],
      [c, 's.z', '1'],
      [b, 's.z', ''],
      [b, 's.x', '3'],
    ] as const) {
      retain(node, topic, value, 1);
      await cluster.run();
    }
    await assertEverywhere('s.*', ['s.x 3', 's.y 1']);
    await check();
    await check();
    await assertEverywhere('s.*', ['s.x 3', 's.y 1']);
    assert.deepEqual(live(before), ['s.x 1', 's.y 1', 's.x 2', 's.z 1', 's.z ', 's.x 3']);
    assert.deepEqual(past(before), []);
  });

  it('are sent once, and only the last of a topic is kept', async () => {
    const [a, b] = await clusterOf('a', 'b');
    const reader = await join(b, 0, 's.*');
    const giver = a.agent('giver', 0);
    retain(a, 's.still', 'here', 0, giver);
    await cluster.run();
    const way = cluster.way('a', 'b');
    way.stuck = true;
    // Publish enough to wrap the ring, so that current values are appended again.
    const text = 'x'.repeat(40_000);
    for (let i = 0; i < 20; i++) retain(a, 's.x', `${i} ${text}`, 0, giver);
    for (let i = 0; i < 3; i++) await check();
    way.stuck = false;
    while (way.sent.length !== 0) {
      for (const batch of way.sent) assert.deepEqual(framesOf(batch, FrameType.past), []);
      await cluster.step();
    }
    await cluster.run();
    assert.deepEqual(
      live(reader).map((line) => line.slice(0, 8)),
      ['s.still ', ...Array.from({ length: 20 }, (_, i) => `s.x ${i} ${text}`.slice(0, 8))],
    );
    const [still, last] = past(await join(b, 1, 's.*'));
    assert.deepEqual([still, last.slice(0, 8)], ['s.still here', 's.x 19 x']);
  });

  it('reach a node that joins later, and its existing subscribers', async () => {
    const [a, b] = await clusterOf('a', 'b');
    retain(a, 's.x', 'of a');
    retain(b, 's.y', 'of b');
    retain(b, 's.z', 'of b');
    await cluster.run();
    retain(a, 's.z', '');
    await cluster.run();
    cluster.cut('a', 'b');
    const c = await cluster.add('c');
    const early = await join(c, 0, 's.*');
    const skipping = await join(c, 0, 's.*', 'latest');
    assert.deepEqual(past(early), []);
    cluster.link('a', 'c');
    await cluster.run();
    const next = await join(c, 0, 's.*');
    await check();
    for (const reader of [early, skipping, next]) assert.deepEqual(past(reader), ['s.x of a', 's.y of b']);
    await assertEverywhere('s.*', ['s.x of a', 's.y of b']);
    await check();
    assert.deepEqual(past(early).length, 2);
    assert.deepEqual(live(early), []);
    // A value that returns to its own node takes no room in the gateway's store.
    const roomOn = ({ blocks }: Node) => blocks[2].counters[C.retainedBytes];
    const before = roomOn(a);
    assert.ok(before > 0 && before < roomOn(c), `${before} ${roomOn(c)}`);
    cluster.cut('a', 'c');
    cluster.link('a', 'c');
    await cluster.run();
    await check();
    assert.equal(roomOn(a), before);
  });

  afterEach(endSkipping);

  it('are all there when a new node stops waiting for them', async () => {
    const [a] = await clusterOf('a');
    const giver = a.agent('giver', 0);
    for (let n = 0; n < 200; n++) retain(a, `s.${n}`, 'x'.repeat(1000), 0, giver);
    await cluster.run();
    const b = await cluster.add('b');
    cluster.link('a', 'b');
    while (!b.gateway.values.hasAll) await cluster.step();
    cluster.cut('a', 'b');
    assert.equal(past(await join(b, 0, 's.*')).length, 200);
  });

  it('reach a subscriber after a break, if they were published during it', async () => {
    const [a, b] = await clusterOf('a', 'b');
    const reader = await join(b, 0, 's.*');
    cluster.cut('a', 'b');
    retain(a, 's.x', 'new');
    await cluster.run();
    cluster.link('a', 'b');
    await cluster.run();
    await check();
    await check();
    assert.deepEqual(past(reader), ['s.x new']);
  });

  for (const minutes of [0, 10])
    it(`are cleared for a subscriber after a break of ${minutes} minutes, if they were cleared during it`, async () => {
      const [a, b] = await clusterOf('a', 'b');
      retain(a, 's.x', 'old');
      await cluster.run();
      cluster.cut('a', 'b');
      retain(a, 's.x', '');
      // The subscriber has never had this one.
      retain(a, 's.y', 'brief');
      retain(a, 's.y', '');
      await check();
      for (let i = 0; i < 2 * minutes; i++) {
        skipTime(30_000);
        await check();
      }
      const reader = await join(b, 1, 's.*');
      cluster.link('a', 'b');
      await cluster.run();
      await check();
      await check();
      assert.deepEqual(past(reader), ['s.x ', 's.x old']);
      await assertEverywhere('s.*', []);
      skipTime(61_000);
      await check();
      for (const { shards } of [a, b]) assert.equal(shards[0].retained.find('s.x'), undefined);
    });

  it('converge on the newest after a partition, and cleared values stay cleared', async () => {
    const [a, b] = await clusterOf('a', 'b');
    for (const topic of ['s.x', 's.y', 's.z']) retain(a, topic, 'old');
    await cluster.run();
    cluster.cut('a', 'b');
    retain(a, 's.x', 'sooner');
    retain(b, 's.y', 'sooner');
    skipTime(10);
    retain(b, 's.x', 'later');
    retain(a, 's.y', 'later');
    retain(b, 's.z', '');
    // This node has never seen the other value.
    retain(a, 's.w', 'sooner');
    skipTime(10);
    retain(b, 's.w', '');
    await cluster.run();
    cluster.link('a', 'b');
    await cluster.run();
    await check();
    await assertEverywhere('s.*', ['s.x later', 's.y later']);
  });

  it('are the same on all nodes when two are published at once', async () => {
    const [a, b, c] = await clusterOf('a', 'b', 'c');
    for (let i = 0; i < 10; i++) {
      retain(a, `s.${i}`, 'of a', i % 2);
      retain(b, `s.${i}`, 'of b');
      retain(c, `s.${i}`, 'of c');
    }
    await cluster.run();
    const expected = past(await join(a, 0, 's.*'));
    assert.equal(expected.length, 10);
    await assertEverywhere('s.*', expected);
  });

  it('are replaced by a publisher that has seen them, however wrong the clocks are', async () => {
    const a = await cluster.add('a', 2, {}, 3_600_000);
    const b = await cluster.add('b');
    cluster.link('a', 'b');
    await cluster.run();
    retain(a, 's.x', 'of a');
    await cluster.run();
    retain(b, 's.x', 'of b');
    await cluster.run();
    await assertEverywhere('s.*', ['s.x of b']);
  });

  it('are sent again if their message was lost on the link or with its shard', async () => {
    const [a, b] = await clusterOf('a', 'b');
    const way = cluster.way('a', 'b');
    way.stuck = true;
    retain(a, 's.x', '1');
    await cluster.run();
    assert.equal(way.sent.splice(0).length, 1);
    way.unsent = 0;
    way.stuck = false;
    a.gateway.nextHopTo('b')!.queue.missing(1);
    await cluster.run();
    const reader = await join(b, 0, 's.*');
    assert.deepEqual(past(reader), ['s.x 1']);
    const { session } = a.agent('giver', 0);
    const frame = frameFor(a, 0, session, 's.y', '1');
    const { retained, exchange } = a.shards[0];
    retained.set(
      exchange,
      { from: session.sender, topic: 's.y', bytes: frame, start: 0, end: frame.length },
      0,
      [],
    );
    for (let i = 0; i < 3; i++) await check();
    assert.deepEqual(past(reader), ['s.x 1', 's.y 1']);
    assert.deepEqual(live(reader), []);
  });

  it('are counted on a node that has no room, and the publisher is not refused', async () => {
    const [a, b] = await clusterOf('a', 'b');
    // Each node fills its store during the partition.
    cluster.cut('a', 'b');
    for (let i = 0; i < 3; i++) retain(b, `other.${i}`, 'x'.repeat(40_000));
    for (let i = 0; i < 8; i++) retain(a, `s.${i}`, 'x'.repeat(37_000), i % 2);
    await cluster.run();
    cluster.link('a', 'b');
    await cluster.run();
    assert.equal((await join(a, 0, 's.*')).replayed.length, 8);
    const errors = () => b.blocks[2].counters[C.protocolErrors];
    const kept = (await join(b, 0, 's.*')).replayed.length;
    assert.ok(kept >= 4 && kept < 8, `${kept}`);
    assert.equal(errors(), 8 - kept);
    for (let i = 0; i < 8; i++) retain(a, `s.${i}`, '', i % 2);
    retain(a, 's.more', '1');
    await cluster.run();
    await assertEverywhere('s.*', ['s.more 1']);
  });

  it('are sent in pieces that delay no live message', async () => {
    const a = await cluster.add('a');
    const b = await cluster.add('b');
    for (let i = 0; i < 300; i++) retain(a, `s.${i}`, 'x'.repeat(840), i % 2);
    const { sink } = b.agent('subscriber', 0, ['live']);
    await cluster.run();
    cluster.link('a', 'b');
    const way = cluster.way('a', 'b');
    way.stuck = true;
    await cluster.run();
    const { lanes } = a.gateway.nextHopTo('b')!;
    assert.ok(way.unsent > 0 && way.unsent + lanes.bytes < 230_000, `${way.unsent} ${lanes.bytes}`);
    a.publish(0, a.agent('giver', 0).session, 'live', 2, ['1']);
    way.stuck = false;
    const arrived = () => b.shards[0].retained.serial;
    while (sink.got.length === 0) assert.ok(await cluster.step());
    assert.ok(arrived() < 250, `${arrived()}`);
    await cluster.run();
    assert.equal(arrived(), 300);
  });

  it('are rejected unless they are valid published messages', async () => {
    const a = await cluster.add('a');
    const b = await cluster.add('b');
    retain(a, 's.x', 'true');
    await cluster.run();
    cluster.link('a', 'b');
    const way = cluster.way('a', 'b');
    way.stuck = true;
    await cluster.run();
    let found = 0;
    for (const batch of way.sent) {
      for (const start of framesOf(batch, FrameType.past)) {
        found++;
        const total = readU32(batch, start + OFFSET_TOTAL);
        batch[start + total - 1] ^= 1;
        sealFrame(batch, start, total, 0);
      }
    }
    assert.equal(found, 1);
    way.stuck = false;
    await cluster.run();
    assert.deepEqual(past(await join(b, 0, 's.*')), []);
    assert.equal(b.blocks[2].counters[C.protocolErrors], 1);
  });

  it('from a full store with four shards all fit on another node', async () => {
    const a = await cluster.add('a', 4);
    const b = await cluster.add('b', 4);
    cluster.link('a', 'b');
    await cluster.run();
    for (let i = 0; i < 8; i++) retain(a, `s.${i}`, 'x'.repeat(37_000), i % 4);
    assert.throws(() => retain(a, 's.more', 'x'.repeat(40_000)), /RETAINED_FULL/);
    await check();
    assert.equal((await join(b, 3, 's.*')).replayed.length, 8);
    await check();
    for (const { blocks } of [a, b])
      assert.equal(
        blocks.reduce((sum, { counters }) => sum + counters[C.retained], 0),
        8,
      );
  });
});
