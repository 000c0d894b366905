import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import * as fc from 'fast-check';
import { blankEntry, MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { OffsetIndex } from '../../../../../shards/stored/mailbox-queue/offset-index.js';
import { PackedEntries, ReadyLane } from '../../../../../shards/stored/mailbox-queue/ready-lane.js';
import { Rig } from './mailbox-rig.js';

/** Every field differs from one message to the next, and is of the kind that it has in a broker. */
function entryAt(offset: number, ttl = Number.POSITIVE_INFINITY): MailboxEntry {
  const bytes = new Uint8Array(offset + 10);
  const storedAt = 1_800_000_000_000 + offset;
  const [from, topic, key] = [`p${offset}`, `t${offset}`, `k${offset}`];
  const deadline = storedAt + ttl;
  const entry = new MailboxEntry().fill(
    offset,
    3,
    from,
    topic,
    key,
    bytes,
    2,
    offset + 9,
    storedAt,
    deadline,
    offset >> 2,
    offset % 5,
  );
  entry.stored = offset + 100;
  entry.repeated = offset % 3 === 0;
  return entry;
}

/** The fields of a message, without its links and any due time left from the object's earlier use. */
function saidOf(entry: MailboxEntry): MailboxEntry {
  return Object.assign(entryAt(entry.offset), entry, { previous: null, next: null, due: 0 });
}

/** Bytes of typed arrays that `fill` leaves behind. Less than `enough` may still await collection. */
async function roomLeftBy(fill: () => void, enough: number): Promise<number> {
  setFlagsFromString('--expose-gc');
  const collect = runInNewContext('gc') as () => void;
  collect();
  const before = process.memoryUsage().arrayBuffers;
  fill();
  const grown = (): number => process.memoryUsage().arrayBuffers - before;
  // Buffers are freed concurrently with the collection.
  for (let i = 0; i < 100 && grown() > enough; i++) {
    collect();
    await turn();
  }
  return grown();
}

describe('A lane of ready messages', () => {
  it('keeps the order and all fields of its messages, packed or not', async () => {
    const step = fc.record({ what: fc.nat(8), count: fc.integer({ min: 1, max: 12 }) });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 120 }), (steps) => {
        const lane = new ReadyLane(new OffsetIndex(), 4);
        // The objects of packed messages are reused.
        const expected: MailboxEntry[] = [];
        const taken: MailboxEntry[] = [];
        const take = (entry: MailboxEntry, at: number): void => {
          lane.remove(entry);
          assert.deepEqual(saidOf(entry), expected.splice(at, 1)[0]);
          taken.push(entry);
        };
        /** The messages whose deadlines are tracked, at any position. */
        const mortal: MailboxEntry[] = [];
        const jumped = new Set<MailboxEntry>();
        let next = 1;
        for (const { what, count } of steps) {
          if (what <= 2)
            for (let i = 0; i < count; i++) {
              const entry = entryAt(next++, what === 2 && i === 5 ? 1000 : undefined);
              lane.append(entry);
              expected.push(saidOf(entry));
              if (Number.isFinite(entry.deadline)) mortal.push(entry);
            }
          else if (what === 3) lane.pack();
          else if (what <= 5) for (let i = 0; i < count && expected.length > 0; i++) take(lane.head!, 0);
          else if (what === 8) {
            const entry = mortal.find(({ offset }) => expected.some((one) => one.offset === offset));
            if (entry === undefined) continue;
            take(
              entry,
              expected.findIndex(({ offset }) => offset === entry.offset),
            );
            jumped.add(entry);
          } else if (taken.length > 0) {
            const entry = taken.pop()!;
            if (what === 6 || jumped.has(entry)) {
              lane.prepend(entry);
              expected.unshift(saidOf(entry));
            } else {
              lane.restore(entry, lane.head);
              const at = expected.findIndex(({ offset }) => offset > entry.offset);
              expected.splice(at < 0 ? expected.length : at, 0, saidOf(entry));
            }
          }
          assert.equal(lane.head?.offset, expected[0]?.offset);
        }
        while (expected.length > 0) take(lane.head!, 0);
        assert.equal(lane.head, null);
      }),
    );
  });

  it('also packs the messages behind one with a time to live', () => {
    const lane = new ReadyLane(new OffsetIndex(), 4);
    const entries = Array.from({ length: 40 }, (_, i) => entryAt(i + 1, i === 5 ? 1000 : undefined));
    for (const entry of entries) lane.append(entry);
    lane.pack();
    // The objects of packed messages are reused.
    const objects = entries.filter(({ bytes }) => bytes.length > 0);
    assert.deepEqual(
      objects.map(({ offset }) => offset),
      [1, 2, 3, 4, 6],
    );
    for (let i = 0; i < 5; i++) lane.remove(lane.head!);
    assert.equal(lane.head, entries[5]);
  });

  it('frees the memory of messages that leave from behind one that stays', async () => {
    const lane = new ReadyLane(new OffsetIndex());
    const bytes = new Uint8Array(8);
    const add = (offset: number, deadline: number): MailboxEntry => {
      const entry = new MailboxEntry().fill(offset, 3, 'a', 't', '', bytes, 0, 8, 0, deadline, 0, 0);
      lane.append(entry);
      return entry;
    };
    add(0, Number.POSITIVE_INFINITY);
    const waiting: MailboxEntry[] = [];
    const grown = await roomLeftBy(() => {
      for (let offset = 1; offset <= 200_000; offset++) {
        waiting.push(add(offset, 1000));
        if (offset % 1000 !== 0) continue;
        lane.pack();
        if (waiting.length > 4000) for (const entry of waiting.splice(0, 1000)) lane.remove(entry);
      }
    }, 2_000_000);
    assert.ok(grown <= 2_000_000, `${grown} bytes for ${waiting.length} messages`);
  });

  it('frees that memory also when each burst leaves before the next', async () => {
    const packed = new PackedEntries();
    packed.push(entryAt(0));
    const grown = await roomLeftBy(() => {
      // The capacity of a block.
      for (let burst = 0, size = 1023; burst < 200; burst++, size = 1024) {
        const entries = Array.from({ length: size }, (_, i) => entryAt(i + 1, 1000));
        for (const entry of entries) packed.push(entry);
        for (const entry of entries) assert.ok(packed.remove(entry));
      }
    }, 2_000_000);
    assert.ok(grown <= 2_000_000, `${grown} bytes for one message`);
    assert.equal(packed.shift()?.offset, 0);
    assert.equal(packed.shift(), null);
  });
});

describe('Mailbox, with a long backlog', () => {
  it('remembers the new journal position of a packed message', () => {
    const rig = new Rig({ maxMessages: 100_000, maxBytes: 10_000_000 });
    const { mailbox } = rig;
    for (let i = 0; i < 3000; i++) rig.put();
    mailbox.pack();
    const bytes = new Uint8Array(100);
    for (const entry of mailbox.entries())
      if (entry.offset % 1000 === 0) mailbox.save(Object.assign(entry, { bytes, segment: 99 }));
    const moved = [...mailbox.entriesIn(99)].filter((entry) => entry !== null);
    assert.deepEqual(
      moved.map((entry) => entry.bytes === bytes && entry.offset),
      [1000, 2000, 3000],
    );
  });

  it('hands out all messages in order, and times out and expires packed ones', () => {
    const rig = new Rig({ maxMessages: 100_000, maxBytes: 10_000_000 });
    const consumer = rig.consumer(20_000);
    for (let i = 0; i < 5000; i++) {
      rig.put();
      if (i % 700 === 0) rig.mailbox.pack();
    }
    rig.mailbox.pack();
    for (let offset = 1; offset <= 4000; offset++) assert.equal(rig.take(consumer), offset);
    rig.pass(200);
    // The leased messages came back when their leases ended.
    assert.deepEqual([rig.failed.length, rig.mailbox.inFlight, rig.mailbox.messages], [4000, 0, 5000]);
    rig.pass(9_800);
    assert.deepEqual([rig.mailbox.messages, rig.expired.length], [0, 5000]);
  });

  it('promotes or expires messages with a near deadline, even far from the front', () => {
    const rig = new Rig({ maxMessages: 100_000, maxBytes: 10_000_000 });
    const consumer = rig.consumer(20_000);
    const ttls = new Map([
      [3000, 100],
      [4000, 500],
      [5000, 5000],
    ]);
    for (let offset = 1; offset <= 6000; offset++) rig.put(2, ttls.get(offset));
    rig.mailbox.pack();
    rig.pass(200);
    assert.deepEqual(rig.expired, [3000]);
    assert.equal(rig.take(consumer), 4000);
    const rest = Array.from({ length: 6000 }, (_, i) => i + 1).filter((i) => i !== 3000 && i !== 4000);
    assert.deepEqual(
      rest.map(() => rig.take(consumer)),
      rest,
    );
  });

  it('keeps one object for each message once it is watched', () => {
    const rig = new Rig({ maxMessages: 100_000, maxBytes: 10_000_000 });
    for (let i = 0; i < 3000; i++) rig.put();
    rig.mailbox.pack();
    rig.mailbox.watch();
    const all = [...rig.mailbox.entries()];
    rig.mailbox.pack();
    const consumer = rig.consumer(3000);
    for (const entry of all) {
      assert.equal(rig.mailbox.take(consumer, rig.now, rig.wall), entry);
      rig.mailbox.reuse(rig.mailbox.ack(consumer, entry.offset, rig.now)!);
    }
    const { bytes } = entryAt(1);
    for (let i = 0; i < 10; i++)
      assert.ok(
        !all.includes(blankEntry().fill(1, 2, 'p', 't', '', bytes, 0, 1, 0, Number.POSITIVE_INFINITY, 1, 0)),
      );
  });
});
