import assert from 'node:assert/strict';
import { Worker } from 'node:worker_threads';
import { OFFSET_FLAGS } from '../../../../../lib/wire/frame.js';
import { PatternMatcher } from '../../../../../shards/live/history/pattern-matcher.js';
import { RetainedValue } from '../../../../../shards/live/history/retained-value.js';
import { ValueStore } from '../../../../../shards/live/history/value-store.js';

describe('the store of last values', () => {
  it('shows a whole value of each topic while writers race and are killed (long)', async () => {
    const buffer = new SharedArrayBuffer(256 * 1024) as unknown as ArrayBuffer;
    const store = new ValueStore(buffer, 0, buffer.byteLength);
    const topics = ['a', 'b', 'a.topic.that.is.longer.than.the.first.cell'];
    const seen = new Set<string>();
    const check = (topic: string): void => {
      const value = store.find(topic);
      assert.ok(value !== undefined || !seen.has(topic));
      if (value === undefined) return;
      seen.add(topic);
      const frame = value.bytes.subarray(value.topicEnd);
      assert.ok(frame.every((byte, i) => i === OFFSET_FLAGS || byte * 5 === frame.length));
    };
    for (let round = 1; round <= 3; round++) {
      const program = new URL('./store-writer.js', import.meta.url);
      const writers = [0, 1].map((slot) => new Worker(program, { workerData: { buffer, slot, topics } }));
      try {
        for (const end = store.serial + 20_000; store.serial < end; await new Promise(setImmediate))
          topics.forEach(check);
      } finally {
        await Promise.all(writers.map((writer) => writer.terminate()));
      }
    }
    const stored = [...store.walk(0, Number.POSITIVE_INFINITY)].flatMap((cell) =>
      cell < 0 ? [] : (store.at(cell)?.topic ?? []),
    );
    assert.deepEqual(stored.sort(), topics.sort());
  }).timeout(60_000);

  for (const pattern of ['a-root-that-fills-the-first-cell.7.*', '*.7.**'])
    it(`finds the values of ${pattern} without reading most others`, () => {
      const store = new ValueStore(new ArrayBuffer(4 * 1024 * 1024), 0, 4 * 1024 * 1024);
      const frame = new Uint8Array(60).fill(1);
      frame[OFFSET_FLAGS] = 0;
      const topics = Array.from(
        { length: 10_000 },
        (_, i) => `a-root-that-fills-the-first-cell.${i % 1000}.${i}`,
      );
      // The second round moves the values into cells that other topics have used.
      for (const topic of [...topics, ...topics]) {
        assert.ok(store.reserve(topic, frame.length));
        store.put(RetainedValue.of(0, 1, new Uint8Array(0), topic, frame));
      }
      const matcher = new PatternMatcher<object>();
      matcher.add(pattern, {});

      const read = [...store.candidates(matcher)].filter((cell) => cell >= 0).map((at) => store.topicAt(at));

      const isWanted = (topic: string | null) => topic!.includes('.7.');
      assert.deepEqual(read.filter(isWanted).sort(), topics.filter(isWanted).sort());
      assert.ok(read.length < topics.length / 20, `${read.length} values were read`);
    });
});
