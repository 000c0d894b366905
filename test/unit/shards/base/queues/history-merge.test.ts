import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { HistoryCursor } from '../../../../../lib/wire/past.js';
import { HistoryMerge, type Wanted } from '../../../../../shards/base/queues/history-merge.js';
import { HistoryPool, PoolLayout } from '../../../../../shards/base/queues/history-pool.js';
import { HistoryReader, HistoryWriter } from '../../../../../shards/base/queues/history-ring.js';

const LAYOUT = new PoolLayout(3, 4096, 1024);

interface Item {
  slot: number;
  place: number;
  time: number;
  lane: number;
  topic: string;
}

/** The histories of three shards, and a list of all messages ever written. */
class Node {
  readonly all: Item[] = [];
  private readonly pool = new HistoryPool(new ArrayBuffer(LAYOUT.bytes), 0, LAYOUT);
  private readonly writers = [0, 1, 2].map((slot) => new HistoryWriter(this.pool, slot));
  private time = 0;

  write({ slot, count, lane, topic, size }: Run): void {
    this.time++;
    const src = new Uint8Array(size);
    const bytes = Buffer.from(topic);
    const first = this.writers[slot].write(lane, this.time, Buffer.from('p'), bytes, src, 0, size, count);
    for (let i = 0; i < count; i++) this.all.push({ slot, place: first + i, time: this.time, lane, topic });
  }

  readers(): HistoryReader[] {
    return this.writers.map((_, slot) => new HistoryReader(this.pool, slot));
  }

  /** The evicted messages. */
  get gone(): Item[] {
    const oldest = this.writers.map(({ next, kept }) => next - kept);
    return this.all.filter(({ slot, place }) => place < oldest[slot]);
  }
}

interface Run {
  slot: number;
  count: number;
  lane: number;
  topic: string;
  size: number;
}

const run = (sizes: [number, number]): fc.Arbitrary<Run> =>
  fc.record({
    slot: fc.nat(2),
    count: fc.integer({ min: 1, max: 4 }),
    lane: fc.nat(4),
    topic: fc.constantFrom('a', 'b'),
    size: fc.integer({ min: sizes[0], max: sizes[1] }),
  });

const OF_A: Omit<Wanted, 'last' | 'since' | 'progress'> = {
  matches: (bytes, start, end) => end - start === 1 && bytes[start] === 97,
};

/** Reads all messages of the merge in order, in small strides. */
function readAll(merge: HistoryMerge, wants: (item: Item) => boolean = () => true): Item[] {
  for (let i = 0; !merge.seek(3); i++) assert.ok(i < 10_000);
  const got: Item[] = [];
  for (let i = 0; i < 10_000; i++) {
    const source = merge.next(3);
    if (source === null) {
      if (merge.caughtUp) return got;
      continue;
    }
    const { slot, reader, start } = source;
    for (let place = reader.first; place < reader.first + reader.count; place++) {
      const item = { slot, place, time: reader.arrival, lane: reader.lane, topic: 'a' };
      if (place >= start && wants(item)) got.push(item);
    }
    source.ready = false;
  }
  assert.fail('it never catches up');
}

describe('a merge of histories', () => {
  it('returns the last matching messages of all histories, oldest first', async () => {
    await fc.assert(
      fc.property(fc.array(run([0, 40]), { maxLength: 40 }), fc.nat(30), (runs, last) => {
        const node = new Node();
        for (const one of runs) node.write(one);
        const merge = new HistoryMerge(node.readers(), {
          ...OF_A,
          last,
          since: Number.NEGATIVE_INFINITY,
          progress: null,
        });
        const wanted = node.all.filter(({ topic }) => topic === 'a');
        assert.deepEqual(readAll(merge), last === 0 ? [] : wanted.slice(-last));
        assert.equal(merge.gap, false);
      }),
    );
  });

  it('returns the messages since a given time, then new ones', async () => {
    await fc.assert(
      fc.property(fc.array(run([0, 40]), { maxLength: 40 }), fc.nat(45), fc.nat(40), (runs, since, early) => {
        const node = new Node();
        for (const one of runs.slice(0, early)) node.write(one);
        const merge = new HistoryMerge(node.readers(), {
          ...OF_A,
          last: Number.POSITIVE_INFINITY,
          since,
          progress: null,
        });
        const got = readAll(merge);
        for (const one of runs.slice(early)) node.write(one);
        got.push(...readAll(merge));
        const wanted = node.all.filter(({ topic, time }) => topic === 'a' && (time >= since || time > early));
        assert.deepEqual(got, wanted);
      }),
    );
  });

  it('returns exactly the messages that a cursor lacks in each lane, or reports their loss', async () => {
    await fc.assert(
      fc.property(
        fc.array(run([0, 400]), { maxLength: 60 }),
        fc.array(fc.tuple(fc.nat(2), fc.nat(4), fc.nat(150)), { maxLength: 15 }),
        (runs, known) => {
          const node = new Node();
          for (const one of runs) node.write(one);
          const progress = new HistoryCursor();
          for (const [slot, lane, place] of known) progress.advance(slot, lane, place + 1);
          for (let slot = 0; slot < 3; slot++) progress.advanceAll(slot, 1);
          const wants = ({ slot, lane, place }: Item) => progress.wants(slot, lane, place);
          const merge = new HistoryMerge(node.readers(), {
            ...OF_A,
            last: Number.POSITIVE_INFINITY,
            since: Number.NEGATIVE_INFINITY,
            progress,
          });
          const wanted = node.all.filter((item) => item.topic === 'a' && wants(item));
          const got = readAll(merge, wants);
          const places = (items: Item[]) => new Set(items.map(({ slot, place }) => `${slot} ${place}`));
          const missing = [...places(wanted)].filter((key) => !places(got).has(key));
          assert.equal(
            got.length + missing.length,
            wanted.length,
            'nothing twice, nothing that is not wanted',
          );
          if (missing.length > 0) assert.equal(merge.gap, true, 'a hole is told');
          assert.equal(merge.gap, node.gone.some(wants));
        },
      ),
    );
  });

  it('reports a gap exactly when a message that may be wanted was evicted', async () => {
    const queries = fc.record({ last: fc.nat(30), since: fc.nat(90), isLast: fc.boolean() });
    await fc.assert(
      fc.property(fc.array(run([0, 400]), { maxLength: 90, size: 'max' }), queries, (runs, query) => {
        const node = new Node();
        for (const one of runs) node.write(one);
        const last = query.isLast ? query.last : Number.POSITIVE_INFINITY;
        const since = query.isLast ? Number.NEGATIVE_INFINITY : query.since;
        const merge = new HistoryMerge(node.readers(), { ...OF_A, last, since, progress: null });
        const got = readAll(merge);
        // Enough messages were found, so only a loss among them is a gap.
        const begin = last === 0 ? Number.POSITIVE_INFINITY : got.length === last ? got[0].time : since;
        assert.equal(
          merge.gap,
          node.gone.some(({ time }) => time >= begin),
        );
      }),
      { numRuns: 1000 },
    );
  });

  it('reports no gap when only skipped messages are overwritten', () => {
    const node = new Node();
    const one = { slot: 1, count: 1, lane: 0, topic: 'a', size: 200 };
    for (let i = 0; i < 40; i++) node.write(one);
    const progress = new HistoryCursor();
    // The other lanes had no messages, so the merge must walk all the way back.
    progress.advanceAll(1, 1);
    progress.advance(1, 0, 41);
    const since = Number.POSITIVE_INFINITY;
    const merge = new HistoryMerge(node.readers(), {
      ...OF_A,
      last: Number.POSITIVE_INFINITY,
      since,
      progress,
    });
    assert.equal(merge.seek(1000), true);
    for (let i = 0; i < 3; i++) node.write(one);
    assert.deepEqual(
      readAll(merge).map(({ place }) => place),
      [41, 42, 43],
    );
    assert.equal(merge.gap, false);
  });

  it('reports a gap when the writer overtakes it', () => {
    const node = new Node();
    const one = { slot: 1, count: 1, lane: 0, topic: 'a', size: 200 };
    for (let i = 0; i < 10; i++) node.write(one);
    const merge = new HistoryMerge(node.readers(), {
      ...OF_A,
      last: Number.POSITIVE_INFINITY,
      since: 0,
      progress: null,
    });
    assert.equal(merge.seek(1000), true);
    for (let i = 0; i < 30; i++) node.write(one);
    const got = readAll(merge);
    assert.equal(merge.gap, true);
    assert.ok(got.length > 0 && got.length < 40);
    assert.equal(got.at(-1)!.place, 40);
  });
});
