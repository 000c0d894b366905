/** A power cut may end a file at any unflushed byte. With `fsync: always` no acked message may be lost. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { segmentPath } from '../../../../../shards/stored/journal/directory.js';
import { Journal } from '../../../../../shards/stored/journal/journal.js';
import { PADDING } from '../../../../../shards/stored/journal/padding.js';
import { readSegment } from '../../../../../shards/stored/journal/records.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { Restorer } from '../../../../../shards/stored/mailboxes/restorer.js';
import { tempDir } from '../../../../support/temp-dir.js';

const POLICY = { maxMessages: 10, maxBytes: 1000, maxAge: 1000, lease: 1, retryBase: 1, retryCap: 1 };
const RECORD = {
  name: 'agent:a',
  kind: 'agent',
  pattern: '_agent.a',
  epoch: 1,
  policy: POLICY,
  nextOffset: 1,
};

/** A journal on a disk that flushes when the test says so, and the acks that its publishers got. */
class Scene {
  readonly dir: string;
  readonly #journal: Journal;
  #syncs: ((error: Error | null) => void)[] = [];
  /** The bytes that the running or last flush covers. */
  #flushing = 0;
  flushed = 0;
  readonly acked = new Set<number>();
  readonly entries = new Map<number, MailboxEntry>();
  #last = 0;

  constructor(dir: string) {
    this.dir = dir;
    this.#journal = new Journal({
      dir,
      fsync: 'always',
      maxBytes: 1_000_000,
      sync: (_fd, done) => {
        this.#flushing = this.#journal.fileBytes;
        this.#syncs.push(done);
      },
    });
    this.#journal.open(new Restorer(), () => {});
    this.#journal.mailbox(1, JSON.stringify(RECORD));
  }

  publish(size: number): void {
    const offset = ++this.#last;
    const bytes = Buffer.alloc(size, offset);
    const where = { mailbox: 1, offset, lane: 2, from: 'p', topic: 't', idStart: 0, idEnd: 0 };
    const what = { storedAt: 0, deadline: Number.POSITIVE_INFINITY, bytes, start: 0, end: size };
    const place = this.#journal.message({ ...where, ...what });
    const end = place.start + size;
    const { segment } = this.#journal;
    const entry = new MailboxEntry().fill(
      offset,
      2,
      'p',
      't',
      '',
      place.bytes,
      place.start,
      end,
      0,
      0,
      segment,
    );
    entry.stored = place.stored;
    this.#journal.holds(entry);
    this.entries.set(offset, entry);
  }

  /** A consumer acks the oldest message. */
  consume(): void {
    const [first] = this.entries;
    if (first === undefined) return;
    this.#journal.gone(1, first[1]);
    this.entries.delete(first[0]);
    this.acked.delete(first[0]);
  }

  /** Ends a cycle. Publishers get their acks when the messages are safe. */
  cycle(): void {
    const published = [...this.entries.keys()].filter((offset) => !this.acked.has(offset));
    assert.ok(this.#journal.flush());
    this.#journal.settled((safe) => {
      for (const offset of published) if (safe && this.entries.has(offset)) this.acked.add(offset);
    });
  }

  /** Completes the oldest running flush. */
  sync(): void {
    const done = this.#syncs.shift();
    if (done === undefined) return;
    this.flushed = this.#flushing;
    done(null);
  }

  get written(): number {
    return this.#journal.fileBytes;
  }

  close(): void {
    this.#journal.close();
  }
}

/** The messages that a restore finds in `file`. */
function restored(file: Buffer): Map<number, Uint8Array> {
  const restorer = new Restorer();
  readSegment(file, restorer);
  const found = new Map<number, Uint8Array>();
  for (const { entries } of restorer.mailboxes())
    for (const { offset, bytes, start, end } of entries) found.set(offset, bytes.subarray(start, end));
  return found;
}

describe('Journal at a loss of power', () => {
  let root: string;
  beforeEach(() => {
    root = tempDir('power');
  });

  /** Cuts the file at each byte after the last flush, and checks the restored messages. */
  function cutEverywhere(scene: Scene): number {
    const name = readdirSync(scene.dir).find((file) => file.endsWith('.journal'))!;
    const file = readFileSync(join(scene.dir, name)).subarray(0, scene.written);
    for (let cut = scene.flushed; cut <= file.length; cut++) {
      const found = restored(file.subarray(0, cut));
      for (const offset of scene.acked)
        if (!found.has(offset))
          assert.fail(`${offset} was acked; cut at ${cut} of ${scene.flushed} to ${file.length}`);
      for (const [offset, bytes] of found)
        assert.ok(
          bytes.every((byte) => byte === (offset & 0xff)),
          `${offset} is as it was published`,
        );
    }
    return file.length - scene.flushed;
  }

  describe('with padding', () => {
    /** A file of three blocks, of which the second holds the sector from 1024 on. */
    function written(): Buffer {
      const scene = new Scene(root);
      for (const size of [600, 1500, 100]) {
        scene.publish(size);
        scene.cycle();
      }
      const file = readFileSync(segmentPath(root, 1));
      assert.ok(file.length > scene.written + 100_000);
      scene.close();
      assert.equal(statSync(segmentPath(root, 1)).size, scene.written);
      return file;
    }

    it('reports no loss for the padding behind the last block', () => {
      const { damaged, torn } = readSegment(written(), new Restorer());
      assert.deepEqual([damaged, torn], [0, 0]);
    });

    it('ends at a sector that the disk never got', () => {
      assert.deepEqual([...restored(written().fill(PADDING[0], 1024, 1536)).keys()], [1]);
    });

    it('reads on behind a sector that the disk has lost', () => {
      assert.ok(restored(written().fill(0, 1024, 1536)).has(3));
    });
  });

  it('keeps every acked message with fsync always, wherever the file ends', async () => {
    const step = fc.oneof(
      {
        weight: 4,
        arbitrary: fc.record({ op: fc.constant('publish' as const), size: fc.integer({ min: 1, max: 40 }) }),
      },
      { weight: 1, arbitrary: fc.record({ op: fc.constant('consume' as const), size: fc.constant(0) }) },
      { weight: 3, arbitrary: fc.record({ op: fc.constant('cycle' as const), size: fc.constant(0) }) },
      { weight: 2, arbitrary: fc.record({ op: fc.constant('sync' as const), size: fc.constant(0) }) },
    );
    let run = 0;
    let cuts = 0;
    let acked = 0;
    await fc.assert(
      fc.property(fc.array(step, { minLength: 10, maxLength: 40 }), (steps) => {
        const scene = new Scene(join(root, `run-${++run}`));
        for (const { op, size } of steps) {
          if (op === 'publish') scene.publish(size);
          else scene[op]();
        }
        cuts += cutEverywhere(scene);
        acked += scene.acked.size;
        scene.close();
      }),
      { numRuns: 25, endOnFailure: true },
    );
    assert.ok(cuts > 100 && acked > 20, `${cuts} cuts and ${acked} acked messages prove something`);
  });
});
