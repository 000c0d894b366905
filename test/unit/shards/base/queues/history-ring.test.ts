import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { HistoryPool, PoolLayout } from '../../../../../shards/base/queues/history-pool.js';
import { HistoryReader, HistoryWriter } from '../../../../../shards/base/queues/history-ring.js';

const CAPACITY = 4096;

interface Item {
  first: number;
  count: number;
  lane: number;
  arrival: number;
  sender: string;
  topic: string;
  frames: string;
}

const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString('latin1');

function itemOf(reader: HistoryReader): Item {
  assert.equal(reader.copy(), true);
  const { scratch, senderEnd, topicEnd, framesEnd, first, count, lane, arrival } = reader;
  return {
    first,
    count,
    lane,
    arrival,
    sender: text(scratch.subarray(0, senderEnd)),
    topic: text(scratch.subarray(senderEnd, topicEnd)),
    frames: text(scratch.subarray(topicEnd, framesEnd)),
  };
}

function pair(workers = 1) {
  const layout = new PoolLayout(workers, CAPACITY, 1024);
  const pool = new HistoryPool(new ArrayBuffer(layout.bytes + 64), 64, layout);
  return { pool, writer: new HistoryWriter(pool, 0), reader: () => new HistoryReader(pool, 0) };
}

function write(writer: HistoryWriter, size: number, count = 1, topic = 'a.b'): Item {
  const lane = size % 5;
  const frames = Buffer.alloc(size, 97 + (size % 26));
  // In the middle of something larger, as in a batch.
  const src = Buffer.concat([Buffer.from('xx'), frames, Buffer.from('y')]);
  const first = writer.write(lane, size / 2, Buffer.from('ann'), Buffer.from(topic), src, 2, 2 + size, count);
  return { first, count, lane, arrival: size / 2, sender: 'ann', topic, frames: frames.toString('latin1') };
}

function readAll(reader: HistoryReader): Item[] {
  const items: Item[] = [];
  while (reader.forward()) items.push(itemOf(reader));
  return items;
}

describe('history ring', () => {
  it('returns the latest records in both directions, also to an overtaken reader (long)', async () => {
    const steps = fc.array(
      fc.oneof(
        fc.record({ size: fc.integer({ min: 0, max: 900 }), count: fc.integer({ min: 1, max: 3 }) }),
        fc.constant('read' as const),
        fc.constant('restart' as const),
      ),
      { maxLength: 120 },
    );
    await fc.assert(
      fc.property(steps, (all) => {
        const ring = pair();
        let { writer } = ring;
        const slow = ring.reader();
        const model: Item[] = [];
        let seen = 0;
        for (const step of all) {
          if (step === 'restart') writer = new HistoryWriter(ring.pool, 0);
          else if (step === 'read') {
            const lost = slow.lost;
            const items = readAll(slow);
            assert.deepEqual(items, model.slice(model.length - items.length));
            assert.equal(slow.lost !== lost, items.length < model.length - seen, 'a hole is noticed');
            slow.lost = false;
            seen = model.length;
          } else model.push(write(writer, step.size, step.count));
        }
        const fresh = ring.reader();
        assert.equal(fresh.expected, (model.at(-1)?.first ?? 0) + (model.at(-1)?.count ?? 1));
        const back: Item[] = [];
        while (fresh.back()) back.unshift(itemOf(fresh));
        assert.deepEqual(back, model.slice(model.length - back.length));
        fresh.toBeginning();
        assert.deepEqual(readAll(fresh), back);
        assert.equal(fresh.lost, false);
        // It has evicted no more than necessary.
        const bytes = back.reduce((sum, { frames }) => sum + frames.length, 0);
        assert.ok(back.length === model.length || bytes > CAPACITY / 2 - 2000, `${bytes} bytes are kept`);
        assert.equal(writer.oldest, back[0]?.arrival ?? 0);
      }),
      { numRuns: 2000 },
    );
  });

  it('numbers messages from 1, and continues the count after a writer dies', () => {
    const { pool, writer } = pair();
    assert.equal(write(writer, 10, 3).first, 1);
    assert.equal(write(writer, 10, 2).first, 4);
    assert.equal(new HistoryWriter(pool, 0).next, 6);
  });

  it('shows nothing of a record that its writer had not finished', () => {
    const { pool, writer, reader } = pair();
    write(writer, 100);
    const tail = pool.words[(pool.ringAt(0) >> 2) + 1];
    write(writer, 200);
    pool.words[(pool.ringAt(0) >> 2) + 1] = tail;
    assert.equal(reader().expected, 2);
    const successor = new HistoryWriter(pool, 0);
    const item = write(successor, 300);
    assert.equal(item.first, 2);
    const late = reader();
    late.toBeginning();
    assert.deepEqual(
      readAll(late).map(({ first }) => first),
      [1, 2],
    );
    // No reader can have seen the record, so it leaves no gap.
    assert.equal(late.lost, false);
  });

  it('skips a record larger than the ring', () => {
    const { writer } = pair();
    assert.equal(write(writer, CAPACITY).first, 0);
    assert.equal(write(writer, 10).first, 1);
  });

  it('does not hang on corrupt memory (long)', async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.tuple(fc.nat(CAPACITY / 4 + 31), fc.integer()), { minLength: 1, maxLength: 20 }),
        (scribbles) => {
          const { pool, writer, reader } = pair();
          for (let i = 0; i < 30; i++) write(writer, 37 * (i % 9));
          for (const [word, value] of scribbles) pool.words[(pool.layout.blocksAt >> 2) + word] = value;
          const one = reader();
          for (let i = 0; i < 200 && one.back(); i++) one.copy();
          one.toBeginning();
          for (let i = 0; i < 200 && one.forward(); i++) one.copy();
          for (let i = 0; i < 40; i++) write(new HistoryWriter(pool, 0), 50);
        },
      ),
      { numRuns: 2000 },
    );
  });

  it('keeps as much for one of 60 engines as for a single engine', () => {
    const [one, sixty] = [1, 60].map((workers) => {
      const { pool, writer } = pair(workers);
      for (let slot = 1; slot < workers; slot++) write(new HistoryWriter(pool, slot), 20);
      for (let i = 0; i < 1000; i++) write(writer, 20);
      return writer.kept;
    });
    assert.equal(sixty, one);
    assert.ok(one * 64 >= CAPACITY);
  });

  it('takes the oldest block of the node from another ring, and notes the loss there', () => {
    const { pool, writer, reader } = pair(2);
    const slow = reader();
    const items = Array.from({ length: 5 }, () => write(writer, 900));
    const other = new HistoryWriter(pool, 1);
    for (let i = 0; i < 3; i++) write(other, 901);
    assert.deepEqual(readAll(slow), items.slice(2));
    assert.deepEqual([slow.lost, slow.gone(0), slow.goneAt, other.kept], [true, 2, 450, 3]);
  });

  it('goes on when a writer has died between two blocks', () => {
    const { pool, writer, reader } = pair();
    const slow = reader();
    const first = write(writer, 900);
    const { open } = pool;
    pool.open = () => assert.fail('killed');
    assert.throws(() => write(writer, 901));
    pool.open = open;
    const second = write(new HistoryWriter(pool, 0), 902);
    assert.deepEqual([readAll(slow), slow.lost], [[first, second], false]);
  });
});
