import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { ringOffset } from '../../shards/base/memory/layout.js';
import { attachSegment, createSegment } from '../../shards/base/memory/segment.js';
import { RingReader, type RingSink } from '../../shards/base/queues/ring.js';
import { isRecord } from './ring-race-record.js';

const WRITER = fileURLToPath(new URL('./ring-race-writer.js', import.meta.url));
const COUNT = 1_200_000;
/** A small ring is full, empty and wrapping all the time. */
const RING_BYTES = 16 * 1024;
const BATCH = 3000;

class Checker implements RingSink {
  next = 0;
  wrong = 0;

  onRecord(kind: number, stamp: number, src: Uint8Array, start: number, end: number): void {
    const number = this.next++;
    if (kind !== number % 255 || stamp !== number || !isRecord(src, start, end, number)) this.wrong++;
  }

  onRoom(): void {}
}

/** The test fails after this many milliseconds without a record. */
const STALLED = 15_000;

describe('ring between two processes', () => {
  it(`passes ${COUNT} records unchanged`, async function () {
    this.timeout(120_000);
    const sizes = {
      engines: 2,
      metricsBytes: 0,
      urgentBytes: RING_BYTES,
      bulkBytes: RING_BYTES,
      historyBytes: 0,
      retainedBytes: 0,
    };
    const fd = createSegment(sizes);
    try {
      const segment = attachSegment(fd);
      const checker = new Checker();
      let reader = new RingReader(segment.buffer, ringOffset(sizes, 0, 1, false), RING_BYTES);
      const writer = spawn(process.execPath, [WRITER, String(COUNT)], { stdio: [0, 1, 2, fd] });
      const exit = once(writer, 'exit');
      let seen = 0;
      let end = performance.now() + STALLED;
      for (let turn = 0; checker.next < COUNT && performance.now() < end; turn++) {
        for (let i = 0; i < 200; i++) reader.read(checker, BATCH);
        if (checker.next !== seen) end = performance.now() + STALLED;
        seen = checker.next;
        // A successor continues where it was, whatever the writer is doing.
        if (turn % 50 === 0)
          reader = new RingReader(segment.buffer, ringOffset(sizes, 0, 1, false), RING_BYTES);
        await new Promise(setImmediate);
      }
      writer.kill();
      await exit;
      assert.deepEqual({ ...checker }, { next: COUNT, wrong: 0 });
      assert.equal(reader.corrupt, 0);
      assert.equal(reader.empty, true);
    } finally {
      closeSync(fd);
    }
  });
});
