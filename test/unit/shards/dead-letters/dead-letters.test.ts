import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { readdirSync, readFileSync, statSync, truncateSync, writeFileSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { mock } from 'node:test';
import type { LetterFilter, LetterKind } from '../../../../lib/dead-letter.js';
import type { DeadLetter } from '../../../../shards/dead-letters/dead-letter.js';
import { DeadLetters } from '../../../../shards/dead-letters/dead-letters.js';
import type { JournalSettings } from '../../../../shards/journal/journal.js';
import { MailboxEntry } from '../../../../shards/mailbox-queue/mailbox-entry.js';
import { atOnce, Chores } from '../../../../shards/queues/chores.js';
import { rewriteJournals } from '../../../../shards/resharding/rewrite.js';
import { budgetInMemory } from '../../../../shards/runtime/budget.js';
import { WallClock } from '../../../../shards/runtime/wall-clock.js';
import { C, COUNTER_CELLS } from '../../../../shards/telemetry/counters.js';
import { standInFrame } from '../../../support/stand-in-frame.js';
import { tempDir } from '../../../support/temp-dir.js';
import { until } from '../../../support/until.js';

const ALL: LetterFilter = { mailbox: null, kind: null, pattern: null, since: null };

describe('DeadLetters', () => {
  let dir: string;
  let chores: Chores;
  let counters: Float64Array;
  const open: DeadLetters[] = [];
  beforeEach(() => {
    dir = tempDir('dead');
    chores = new Chores();
    counters = new Float64Array(COUNTER_CELLS);
  });
  afterEach(() => {
    for (const letters of open.splice(0)) letters.close();
    chores.stop();
    mock.restoreAll();
  });

  function begin(
    limits: { maxBytes?: number; maxAge?: number } = {},
    settings: Partial<JournalSettings> = {},
  ): DeadLetters {
    const bounds = { maxBytes: 1_000_000, maxAge: 60_000, ...limits };
    const letters = new DeadLetters(counters, bounds, new WallClock(), chores, () => {});
    letters.open({ dir: join(dir, 'slot-0'), fsync: 'never', maxBytes: 0, ...settings });
    open.push(letters);
    return letters;
  }

  function die(
    letters: DeadLetters,
    text: string,
    { mailbox = 'agent:a', topic = 'a.b', kind = 'unknown-error' as LetterKind, done = () => {} } = {},
  ): void {
    const bytes = Buffer.from(text);
    const entry = new MailboxEntry().fill(1, 3, 'p', topic, '', bytes, 0, bytes.length, 5, 0, 1);
    entry.failures = 2;
    entry.attempts = [{ at: 6, consumer: 'c', outcome: 'nack', reason: 'nö' }];
    entry.lives = [{ storedAt: 1, diedAt: 2, cause: 'expired', failures: 0, attempts: [] }];
    letters.add(entry, mailbox, kind, 'attempts', done);
  }

  function textOf({ bytes, frameStart, end }: DeadLetter): string {
    return Buffer.from(bytes.subarray(frameStart, end)).toString();
  }

  function list(letters: DeadLetters, filter: Partial<LetterFilter> = {}): string[] {
    const found: string[] = [];
    atOnce(
      letters.select(
        { ...ALL, ...filter },
        Number.MAX_SAFE_INTEGER,
        (letter) => found.push(textOf(letter)) > 0,
      ),
    );
    return found;
  }

  it('keeps letters and their notes when the process is killed', () => {
    const letters = begin();
    for (const text of ['one', 'two', 'three']) die(letters, text);
    assert.ok(letters.flush());
    assert.equal(counters[C.diedUnknownError], 3);
    // Open the journal again without closing it.
    const again = begin();
    assert.deepEqual(list(again), ['three', 'two', 'one']);
    let oldest: DeadLetter | null = null;
    atOnce(
      again.select(ALL, Number.MAX_SAFE_INTEGER, (letter) => {
        oldest = letter;
        return true;
      }),
    );
    assert.ok(oldest !== null);
    const { from, topic, lane, storedAt, mailbox, kind, note, offset } = oldest as DeadLetter;
    assert.deepEqual(
      { from, topic, lane, storedAt, mailbox, kind },
      {
        from: 'p',
        topic: 'a.b',
        lane: 3,
        storedAt: 5,
        mailbox: 'agent:a',
        kind: 'unknown-error',
      },
    );
    const { diedAt, ...rest } = note;
    assert.ok(Math.abs(diedAt - Date.now()) < 60_000);
    assert.deepEqual(rest, {
      kind: 'unknown-error',
      cause: 'attempts',
      mailbox: 'agent:a',
      failures: 2,
      attempts: [{ at: 6, consumer: 'c', outcome: 'nack', reason: 'nö' }],
      lives: [{ storedAt: 1, diedAt: 2, cause: 'expired', failures: 0, attempts: [] }],
    });
    // A removed letter stays removed.
    again.remove(again.find(offset)!);
    assert.ok(again.flush());
    assert.deepEqual(list(begin()), ['three', 'two']);
  });

  it('reports new letters once, by kind, and names at most ten mailboxes', () => {
    const letters = begin();
    assert.equal(letters.takeReport(), null);
    for (const mailbox of ['agent:a', 'agent:b', 'agent:a']) die(letters, 'x', { mailbox });
    die(letters, 'x', { kind: 'poison-message' });
    assert.deepEqual(letters.takeReport(), {
      ...{ 'unknown-error': 3, 'poison-message': 1 },
      mailboxes: ['agent:a', 'agent:b'],
    });
    assert.equal(letters.takeReport(), null);
    for (let n = 0; n < 20; n++) die(letters, 'x', { mailbox: `agent:${n}` });
    assert.equal(Object(letters.takeReport()?.mailboxes).length, 10);
  });

  it('finds letters by mailbox, kind, topic and time, page by page', () => {
    const letters = begin();
    die(letters, '1', { mailbox: 'agent:b' });
    die(letters, '2', { kind: 'poison-message' });
    die(letters, '3', { topic: 'x.y.z' });
    assert.deepEqual(list(letters, { mailbox: 'agent:b' }), ['1']);
    assert.deepEqual(list(letters, { kind: 'poison-message' }), ['2']);
    assert.deepEqual(list(letters, { pattern: 'x.**' }), ['3']);
    assert.deepEqual(list(letters, { pattern: '*.b', mailbox: 'agent:a' }), ['2']);
    assert.deepEqual(list(letters, { since: Date.now() + 1000 }), []);
    const got: string[] = [];
    let before = Number.MAX_SAFE_INTEGER;
    for (let page = 0; before > 0; page++) {
      assert.ok(page < 4);
      const from = got.length;
      before = atOnce(
        letters.select(ALL, before, (letter) => got.length === from && got.push(textOf(letter)) > 0),
      );
    }
    assert.deepEqual(got, ['3', '2', '1']);
  });

  it('stays within its size limit by dropping and counting the oldest letters', () => {
    const letters = begin({ maxBytes: 20_000 });
    for (let i = 0; i < 100; i++) {
      die(letters, `${i} `.padEnd(500));
      letters.flush();
      letters.check(Date.now());
      assert.ok(counters[C.deadLetterBytes] <= 20_000, `${counters[C.deadLetterBytes]}`);
    }
    const kept = list(letters);
    assert.ok(kept.length >= 15 && kept.length < 40, `${kept.length}`);
    assert.equal(Number.parseInt(kept[0], 10), 99);
    assert.equal(counters[C.deadLettersTooMany], 100 - kept.length);
    assert.equal(counters[C.deadLetters], kept.length);
    assert.deepEqual(list(begin({ maxBytes: 20_000 })), kept);
  });

  it('drops letters that are too old', () => {
    const letters = begin({ maxAge: 1000 });
    die(letters, 'old');
    letters.check(Date.now());
    assert.equal(letters.size, 1);
    letters.check(Date.now() + 1001);
    assert.equal(letters.size, 0);
    assert.equal(counters[C.deadLettersTooOld], 1);
    letters.flush();
    assert.equal(begin().size, 0);
  });

  it('keeps its files small without losing a live letter', async () => {
    const letters = begin({ maxBytes: 1_000_000 });
    die(letters, 'stays');
    letters.flush();
    const [stays] = [letters.find(numbers(letters)[0])!];
    for (let i = 0; i < 300; i++) {
      die(letters, 'x'.repeat(50_000));
      for (const number of numbers(letters))
        if (number !== stays.offset) letters.remove(letters.find(number)!);
      assert.ok(letters.flush());
    }
    await idle();
    const files = readdirSync(join(dir, 'slot-0', 'dead-letters'));
    assert.ok(files.length < 8, `${files.length} files`);
    letters.check(Date.now());
    assert.ok(counters[C.deadLetterBytes] < 1000, `${counters[C.deadLetterBytes]} bytes of one letter`);
    assert.deepEqual(list(begin()), ['stays']);
  });

  it('frees disk space as soon as letters are removed', async () => {
    const letters = begin({ maxBytes: 10_000_000 });
    for (let i = 0; i < 100; i++) {
      die(letters, 'x'.repeat(50_000));
      letters.flush();
    }
    const files = (): number => readdirSync(join(dir, 'slot-0', 'dead-letters')).length;
    assert.ok(files() > 5, `${files()} files`);
    for (const number of numbers(letters)) letters.remove(letters.find(number)!);
    assert.ok(letters.flush());
    await idle();
    assert.ok(files() < 4, `${files()} files of nothing`);
    assert.deepEqual(list(begin()), []);
  });

  it('releases messages only after a full disk has taken their letters', () => {
    let full = true;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (full) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    const letters = begin({}, { write });
    const done: string[] = [];
    die(letters, 'first', { done: () => done.push('first') });
    assert.ok(!letters.flush());
    die(letters, 'second', { done: () => done.push('second') });
    letters.check(Date.now());
    assert.ok(!letters.flush());
    assert.deepEqual([done, letters.unsafe], [[], 2]);
    full = false;
    assert.ok(!letters.flush(), 'not before the next check');
    letters.check(Date.now());
    assert.ok(letters.flush());
    assert.deepEqual([done, letters.unsafe], [['first', 'second'], 0]);
    assert.deepEqual(list(letters), ['second', 'first']);
    assert.deepEqual(list(begin()), ['second', 'first']);
  });

  it('keeps letters when compaction hits a full disk, and retries once a check', async () => {
    let full = true;
    let writes = 0;
    let refused = 0;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      // A turn writes the new letter, and then only half of the rewritten ones.
      if (full && ++writes > 2) {
        refused++;
        throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      }
      return writeSync(fd, b, at, full && writes === 2 ? length >> 1 : length, position);
    }) as typeof writeSync;
    const letters = begin({}, { write });
    const stay = ['first', 'second', 'third'];
    for (const text of stay) die(letters, text);
    letters.flush();
    const old = numbers(letters);
    const turn = (): void => {
      die(letters, 'x'.repeat(50_000));
      for (const number of numbers(letters)) if (!old.includes(number)) letters.remove(letters.find(number)!);
      writes = 0;
      assert.ok(letters.flush());
    };
    const files = (): number => readdirSync(join(dir, 'slot-0', 'dead-letters')).length;
    for (let i = 0; i < 200; i++) turn();
    assert.equal(refused, 1);
    assert.ok(files() > 8, `${files()} files`);
    assert.deepEqual(list(letters), [...stay].reverse());
    assert.deepEqual(list(begin()), [...stay].reverse());
    letters.check(Date.now());
    turn();
    assert.equal(refused, 2);
    full = false;
    letters.check(Date.now());
    for (let i = 0; i < 20; i++) turn();
    await idle();
    assert.ok(files() < 8, `${files()} files`);
    assert.deepEqual(list(letters), [...stay].reverse());
    assert.deepEqual(list(begin()), [...stay].reverse());
  });

  it('releases messages only after the flush with fsync always', () => {
    const syncs: ((error: Error | null) => void)[] = [];
    const sync = (_fd: number, done: (error: Error | null) => void) => {
      syncs.push(done);
    };
    const letters = begin({}, { fsync: 'always', sync });
    let done = 0;
    die(letters, 'x', { done: () => done++ });
    letters.flush();
    assert.deepEqual([done, letters.unsafe], [0, 1]);
    syncs.shift()?.(null);
    assert.deepEqual([done, letters.unsafe], [1, 0]);
    // After a failed flush, the message waits for the next good one.
    die(letters, 'y', { done: () => done++ });
    letters.flush();
    syncs.shift()?.(new Error('input/output error'));
    assert.deepEqual([done, letters.unsafe], [1, 1]);
    letters.check(Date.now());
    letters.flush();
    syncs.shift()?.(null);
    assert.deepEqual([done, letters.unsafe], [2, 0]);
  });

  it('drops the oldest letters when the disk stays full', () => {
    let room = 100_000;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (length > room) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      room -= length;
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    const letters = begin({}, { write });
    const done: string[] = [];
    const texts = ['a', 'b', 'c', 'd', 'e', 'f', 'g', 'h'].map((text) => text.repeat(30_000));
    for (const text of texts) die(letters, text, { done: () => done.push(text) });
    const turn = (): void => {
      letters.check(Date.now());
      letters.flush();
    };
    for (let i = 0; i < 5; i++) turn();
    assert.deepEqual([done, letters.size], [[], 8], 'the disk may get room');
    for (let i = 0; i < 20 && letters.unsafe > 0; i++) turn();
    assert.deepEqual(done, texts);
    const kept = list(letters);
    assert.ok(kept.length >= 2, `${kept.length} letters`);
    assert.deepEqual(kept, texts.slice(-kept.length).reverse());
    assert.equal(counters[C.deadLettersTooMany], 8 - kept.length);
    assert.deepEqual(list(begin()), kept);
  });

  for (const [how, slotOf] of [
    ['in turn', (i: number) => i % 4],
    ['one after the other', (i: number) => Math.floor(i / 900)],
  ] as const) {
    it(`drops the oldest letters of the node when four shards get letters ${how}`, async () => {
      let now = Date.now();
      mock.method(WallClock.prototype, 'now', () => now);
      const tables = new Map<string, Float64Array>();
      const shards = [0, 1, 2, 3].map((slot) =>
        begin(
          { maxBytes: 500_000 },
          { dir: join(dir, `slot-${slot}`), budget: budgetInMemory(tables, slot, 4) },
        ),
      );
      const texts = Array.from({ length: 3000 }, (_, i) => `${1000 + i}`);
      for (const [i, text] of texts.entries()) {
        now++;
        die(shards[slotOf(i)], text);
      }
      const fit = Math.floor(500_000 / shards[3].find(numbers(shards[3])[0])!.stored);
      for (let round = 0; round < 12; round++) {
        for (const letters of shards) {
          letters.check(now);
          await idle();
          letters.flush();
        }
      }
      assert.deepEqual(shards.flatMap((letters) => list(letters)).sort(), texts.slice(-fit));
      assert.equal(counters[C.deadLettersTooMany], texts.length - fit);
    });
  }

  it('searches and expires letters in small steps', async () => {
    const letters = begin({ maxBytes: 10_000_000, maxAge: 1000 });
    for (let i = 0; i < 3000; i++) die(letters, 'x');
    const steps = (before: number): number =>
      [...letters.select({ ...ALL, mailbox: 'none' }, before, () => true)].length;
    assert.equal(steps(numbers(letters).at(-11)!), 10);
    letters.check(Date.now() + 1001);
    assert.ok(letters.size > 2900);
    await idle();
    assert.deepEqual([letters.size, counters[C.deadLettersTooOld]], [0, 3000]);
  });

  it('compacts in small steps while letters come and go', async () => {
    let written = 0;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      written += length;
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    const letters = begin({ maxBytes: 20_000_000 }, { write });
    for (let i = 0; i < 2000; i++) die(letters, `${i}`);
    for (let i = 0; i < 150; i++) {
      die(letters, 'x'.repeat(50_000));
      letters.flush();
    }
    for (const number of numbers(letters).slice(0, 150)) letters.remove(letters.find(number)!);
    written = 0;
    letters.flush();
    assert.ok(written < 100_000, `${written} bytes in one turn`);
    for (const number of numbers(letters).slice(0, 200)) letters.remove(letters.find(number)!);
    die(letters, 'late');
    await idle();
    assert.ok(!readdirSync(join(dir, 'slot-0', 'dead-letters')).includes('0000000001.journal'));
    assert.equal(letters.size, 1801);
    assert.deepEqual(list(begin({ maxBytes: 20_000_000 })), list(letters));
  });

  describe('with payloads in parts', () => {
    const PAYLOAD = randomBytes(300_000);
    const segment = (): string => join(dir, 'slot-0', 'dead-letters', '0000000001.journal');

    function dieLarge(letters: DeadLetters, payload: Uint8Array = PAYLOAD, done = () => {}): number {
      const frame = standInFrame(payload.length);
      const entry = new MailboxEntry().fill(1, 3, 'p', '', '', frame, 0, frame.length, 5, 0, 1);
      return letters.add(entry, 'agent:a', 'unknown-error', 'attempts', done, payload);
    }

    /** For each large letter, newest first: whether it has `payload`. */
    function kept(letters: DeadLetters, payload: Buffer = PAYLOAD): boolean[] {
      const large = numbers(letters).flatMap((number) => (letters.find(number)!.isLarge ? number : []));
      return large.map((number) => payload.equals(letters.find(number)!.joinParts() ?? new Uint8Array(0)));
    }

    function liveBytes(letters: DeadLetters): number {
      letters.check(Date.now());
      return counters[C.deadLetterBytes];
    }

    it('keeps a payload through a kill, and frees it with its letter', () => {
      const letters = begin();
      const number = dieLarge(letters);
      die(letters, 'small');
      letters.flush();
      const again = begin();
      assert.deepEqual([again.size, kept(again)], [2, [true]]);
      assert.ok(liveBytes(again) > PAYLOAD.length);
      again.remove(again.find(number)!);
      again.flush();
      assert.ok(liveBytes(again) < 1000);
      assert.ok(liveBytes(begin()) < 1000);
    });

    it('keeps a payload through compaction and another number of shards', async () => {
      const letters = begin();
      dieLarge(letters);
      for (let i = 0; i < 25; i++) {
        letters.remove(letters.find(dieLarge(letters))!);
        letters.flush();
        await idle();
      }
      assert.equal(statSync(segment(), { throwIfNoEntry: false }), undefined);
      assert.deepEqual([kept(letters), kept(begin())], [[true], [true]]);
      const to = tempDir('dead');
      rewriteJournals({ from: dir, to, shards: 2 });
      const moved = [0, 1].flatMap((slot) => kept(begin({}, { dir: join(to, `slot-${slot}`) })));
      assert.deepEqual(moved, [true]);
    });

    it('forgets the parts of a letter whose write broke off', () => {
      const letters = begin();
      dieLarge(letters);
      letters.flush();
      truncateSync(segment(), statSync(segment()).size - 10);
      const again = begin();
      assert.deepEqual([again.size, liveBytes(again)], [0, 0]);
    });

    it('gives out no damaged payload', () => {
      const letters = begin();
      dieLarge(letters);
      letters.flush();
      const file = readFileSync(segment());
      file[1000] ^= 1;
      writeFileSync(segment(), file);
      const again = begin();
      assert.equal(again.find(numbers(again)[0])!.joinParts(), null);
    });

    it('writes the parts again that a full disk has refused, and only then lets the message go', () => {
      let isFull = true;
      const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
        if (isFull) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
        return writeSync(fd, b, at, length, position);
      }) as typeof writeSync;
      const letters = begin({}, { write });
      let done = 0;
      dieLarge(letters, PAYLOAD, () => done++);
      assert.deepEqual([letters.flush(), done], [false, 0]);
      isFull = false;
      letters.check(Date.now());
      assert.deepEqual([letters.flush(), done, kept(begin())], [true, 1, [true]]);
    });

    it('keeps only the letter of a payload that could not stay', () => {
      const letters = begin();
      dieLarge(letters);
      dieLarge(letters, new Uint8Array(1_000_000));
      assert.deepEqual(kept(letters), [false, true]);
    });

    it('drops large letters before small ones, on whichever shard they are', async () => {
      const tables = new Map<string, Float64Array>();
      const shards = [0, 1, 2].map((slot) =>
        begin({}, { dir: join(dir, `slot-${slot}`), budget: budgetInMemory(tables, slot, 3) }),
      );
      const settle = async (): Promise<void> => {
        for (const letters of [...shards, ...shards]) {
          letters.check(Date.now());
          await idle();
          letters.flush();
        }
        assert.ok(shards.reduce((sum, letters) => sum + liveBytes(letters), 0) <= 1_000_000);
      };
      const dieSmall = (slot: number, count: number): void => {
        for (let i = 0; i < count; i++) die(shards[slot], 'x'.repeat(10_000));
      };
      const counts = (): number[] => shards.map(({ size }) => size);
      dieSmall(0, 10);
      dieSmall(1, 10);
      for (let i = 0; i < 10; i++) dieLarge(shards[1]);
      await settle();
      assert.deepEqual(
        [counts(), kept(shards[1])],
        [
          [10, 12, 0],
          [true, true],
        ],
      );
      dieLarge(shards[2]);
      await settle();
      assert.deepEqual(counts(), [10, 11, 1]);
      dieSmall(0, 60);
      await settle();
      assert.deepEqual(counts(), [70, 10, 0]);
    });
  });

  function idle(): Promise<void> {
    return until('the chores', () => chores.isIdle);
  }

  function numbers(letters: DeadLetters): number[] {
    const found: number[] = [];
    atOnce(letters.select(ALL, Number.MAX_SAFE_INTEGER, ({ offset }) => found.push(offset) > 0));
    return found;
  }
});
