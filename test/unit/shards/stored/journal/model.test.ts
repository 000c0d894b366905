import assert from 'node:assert/strict';
import { readdirSync, rmSync, statSync, truncateSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { append, compact, type MailboxKeeper } from '../../../../../shards/stored/journal/compaction.js';
import { Journal } from '../../../../../shards/stored/journal/journal.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { Restorer } from '../../../../../shards/stored/mailboxes/restorer.js';
import { tempDir } from '../../../../support/temp-dir.js';

const POLICY = { maxMessages: 10, maxBytes: 1000, maxAge: 1000, lease: 1, retryBase: 1, retryCap: 1 };
const RECORD = { name: 'agent:a', kind: 'agent', pattern: '_agent.a', epoch: 1, nextOffset: 1 };
const TEXT = JSON.stringify({ ...RECORD, policy: { ...POLICY, balance: 'round-robin' } });

/** A shard with one mailbox, whose process dies now and then. */
class Life {
  readonly dir = tempDir('journal');
  readonly #journals: Journal[] = [];
  journal: Journal;
  live = new Map<number, MailboxEntry>();
  /** The messages of this cycle. */
  #fresh: MailboxEntry[] = [];
  /** The live offsets after the last written turn, and after the cycle before. */
  #durable = new Set<number>();
  #before = new Set<number>();
  /** Offsets that have left, but whose gone records a full disk may have refused. */
  #owed = new Set<number>();
  #left = new Set<number>();
  isFull = false;
  /** Bytes that a full disk still takes. */
  rest = 0;
  #next = 1;
  #home: MailboxKeeper;
  /** The last file, and its size before the last turn. */
  #safe: [string, number] = ['', 0];

  constructor() {
    this.journal = this.#open();
    this.#home = this.#keeper(this.journal.segment);
    this.#home.write();
    assert.ok(this.journal.flush());
  }

  #open(): Journal {
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (!this.isFull) return writeSync(fd, b, at, length, position);
      const size = Math.min(this.rest, length);
      this.rest -= size;
      if (size === 0) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      return writeSync(fd, b, at, size, position);
    }) as typeof writeSync;
    const journal = new Journal({
      dir: this.dir,
      fsync: 'never',
      maxBytes: 1e9,
      segmentBytes: 8192,
      write,
    });
    this.#journals.push(journal);
    const restorer = new Restorer();
    journal.open(restorer, (segment) => restorer.begin(segment));
    this.live.clear();
    for (const { entries, record } of restorer.mailboxes()) {
      this.#next = Math.max(this.#next, record.nextOffset);
      for (const entry of entries) {
        this.live.set(entry.offset, entry);
        journal.holds(entry);
        const text = Buffer.from(entry.bytes.subarray(entry.start, entry.end)).toString();
        assert.match(text, new RegExp(`^${entry.offset} x*$`));
      }
    }
    return journal;
  }

  #keeper(segment: number): MailboxKeeper {
    const life = this;
    return {
      segment,
      write() {
        life.journal.mailbox(1, TEXT);
        this.segment = life.journal.segment;
      },
      entries: (of) => [...life.live.values()].filter((entry) => entry.segment === of),
      rewrite: (entry) => append(life.journal, 1, entry, Number.POSITIVE_INFINITY),
    };
  }

  put(size: number): void {
    const offset = this.#next++;
    const bytes = Buffer.from(`${offset} ${'x'.repeat(size)}`);
    const entry = new MailboxEntry().fill(offset, 2, 'a', 't', '', bytes, 0, bytes.length, 0, 1e15, 0);
    append(this.journal, 1, entry, Number.POSITIVE_INFINITY);
    this.live.set(offset, entry);
    this.#fresh.push(entry);
  }

  leave(which: number): void {
    const all = [...this.live.values()].filter((entry) => !this.#fresh.includes(entry));
    // Mostly pick a recent message, so that old segments keep live records.
    const entry = which % 8 === 0 ? all[which % all.length] : all.at(-1 - (which % 4));
    if (entry === undefined) return;
    this.live.delete(entry.offset);
    this.#left.add(entry.offset);
    this.journal.gone(1, entry);
  }

  cycle(): void {
    const { journal } = this;
    const name = this.#last();
    this.#safe = [name, statSync(name).size];
    const written = journal.flush();
    if (written) {
      this.#before = this.#durable;
      this.#durable = new Set(this.live.keys());
      if (this.isFull) for (const offset of this.#left) this.#owed.add(offset);
    } else {
      for (const entry of this.#fresh) {
        journal.released(entry);
        this.live.delete(entry.offset);
      }
      for (const offset of this.#left) {
        this.#owed.add(offset);
        this.#durable.delete(offset);
      }
      this.#safe = ['', 0];
    }
    this.#left.clear();
    this.#fresh = [];
    const { segmentToCompact } = journal;
    if (segmentToCompact !== null && written) {
      this.#safe = ['', 0];
      atOnce(
        compact(
          journal,
          () => [this.#home],
          () => true,
        ),
      );
    }
    journal.roll();
  }

  check(): void {
    this.journal.check();
    this.cycle();
    if (this.isFull) return;
    // Their gone records are in the last write, which may be torn.
    for (const offset of this.#owed) this.#before.add(offset);
    this.#owed.clear();
  }

  /** `torn` is the missing share of the last write, from 0 to 1. */
  die(torn: number): void {
    const [name, size] = this.#safe;
    const isTorn = torn > 0 && name !== '' && name === this.#last();
    if (isTorn) truncateSync(name, size + Math.floor((statSync(name).size - size) * (1 - torn)));
    this.isFull = false;
    this.#fresh = [];
    this.#left.clear();
    this.journal = this.#open();
    this.#home = this.#keeper(this.journal.segment);
    this.#home.write();
    const expected = isTorn ? [this.#durable, this.#before] : [this.#durable];
    for (const offset of this.live.keys())
      assert.ok(this.#owed.has(offset) || expected.some((set) => set.has(offset)), `${offset} has come back`);
    for (const offset of this.#durable)
      if (expected.every((set) => set.has(offset))) assert.ok(this.live.has(offset), `${offset} is lost`);
    assert.ok(this.journal.flush());
    this.#durable = new Set(this.live.keys());
    this.#owed.clear();
    this.#safe = ['', 0];
  }

  end(): void {
    this.isFull = false;
    for (const journal of this.#journals) journal.close();
    rmSync(this.dir, { recursive: true });
  }

  #last(): string {
    const names = readdirSync(this.dir).filter((name) => name.endsWith('.journal'));
    return join(this.dir, names.sort().at(-1)!);
  }
}

describe('a journal', () => {
  it('keeps every acked message through crashes, torn writes and a full disk (long)', async () => {
    const step = fc.record({ what: fc.nat(20), size: fc.nat(4000), which: fc.nat(1000) });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 300 }), (steps) => {
        const life = new Life();
        try {
          for (const { what, size, which } of steps) {
            if (what < 7) life.put(size);
            else if (what < 12) life.leave(which);
            else if (what < 17) life.cycle();
            else if (what === 17) life.check();
            else if (what === 18) {
              life.isFull = which % 3 === 0;
              life.rest = 2 * size;
            } else if (what === 19) life.die(0);
            else life.die(which / 1000);
          }
          life.die(0);
        } finally {
          life.end();
        }
      }),
      { numRuns: 40 },
    );
  });
});
