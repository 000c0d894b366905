import assert from 'node:assert/strict';
import {
  appendFileSync,
  existsSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { join } from 'node:path';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { tablesInMemory } from '../../../../../shards/base/runtime/node-limits.js';
import { Journal, RESERVE_BYTES } from '../../../../../shards/stored/journal/journal.js';
import { BLOCK_HEADER } from '../../../../../shards/stored/journal/records.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { type RestoredMailbox, Restorer } from '../../../../../shards/stored/mailboxes/restorer.js';
import { knowsId } from '../../../../support/message-ids.js';
import { tempDir } from '../../../../support/temp-dir.js';
import { until } from '../../../../support/until.js';

const RECORD = {
  name: 'agent:a',
  kind: 'agent',
  pattern: '_agent.a',
  epoch: 1,
  policy: {
    maxMessages: 10,
    maxBytes: 1000,
    maxAge: 1000,
    lease: 1,
    retryBase: 1,
    retryCap: 1,
    balance: 'round-robin',
  },
  nextOffset: 1,
};

describe('Journal', () => {
  let dir: string;
  const open: Journal[] = [];
  /** The unreadable bytes that the journal reported. */
  let unread: number[];
  beforeEach(() => {
    unread = [];
    dir = tempDir('journal');
  });
  afterEach(() => {
    for (const journal of open.splice(0)) journal.close();
  });

  type Found = Omit<RestoredMailbox, 'entries'> & { entries: MailboxEntry[] };

  function begin(): { journal: Journal; mailboxes: Found[] } {
    const onTorn = (_path: string, bytes: number) => unread.push(bytes);
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 1_000_000, onTorn });
    open.push(journal);
    const restorer = new Restorer();
    journal.open(restorer, (segment) => restorer.begin(segment));
    const mailboxes = Array.from(restorer.mailboxes(), (one) => ({ ...one, entries: [...one.entries] }));
    return { journal, mailboxes };
  }

  function put(journal: Journal, offset: number, text: string, mailbox = 1): MailboxEntry {
    const id = Buffer.from(`\xff${offset}`, 'latin1');
    const bytes = Buffer.concat([id, Buffer.from(text)]);
    const start = id.length;
    const place = journal.message({
      mailbox,
      offset,
      lane: offset % 5,
      from: 'püblisher',
      topic: 'a.b',
      storedAt: 1_700_000_000_000,
      deadline: offset % 2 === 0 ? Number.POSITIVE_INFINITY : 1_700_000_000_500,
      bytes,
      start,
      end: bytes.length,
      idStart: 0,
      idEnd: start,
    });
    const entry = new MailboxEntry().fill(
      offset,
      offset % 5,
      'püblisher',
      'a.b',
      '',
      place.bytes,
      place.start,
      place.start + bytes.length - start,
      0,
      0,
      journal.segment,
    );
    entry.stored = place.stored;
    journal.holds(entry);
    return entry;
  }

  function texts(mailboxes: Found[]): string[] {
    return mailboxes.flatMap(({ entries }) =>
      [...entries].map(
        ({ offset, bytes, start, end }) => `${offset}:${Buffer.from(bytes.subarray(start, end))}`,
      ),
    );
  }

  function segments(): string[] {
    return readdirSync(dir)
      .filter((name) => name.endsWith('.journal'))
      .sort();
  }

  it('bounds the overdraft of steps between two checks, and shows it to the other shards at once', () => {
    const tables = new Map<string, Float64Array>();
    for (const slot of [0, 1]) {
      const limitTables = tablesInMemory(tables, slot, 2);
      const journal = new Journal({
        dir: tempDir('journal'),
        fsync: 'never',
        maxBytes: 100_000,
        limitTables,
      });
      open.push(journal);
      journal.open(new Restorer(), () => {});
    }
    const [first, second] = open;
    let stored = 0;
    while (stored < 100 && first.hasRoomForEvent(10_000, 400_000)) put(first, ++stored, 'x'.repeat(10_000));
    assert.equal(stored, 49);
    assert.ok(second.hasRoomForEvent(10_000, 400_000));
    assert.equal(second.room, first.room);
    first.check();
    assert.ok(first.hasRoomForEvent(10_000, 400_000));
  });

  it('recovers unconsumed messages with their fields, failures and ids', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    const entries = [1, 2, 3, 4].map((offset) => put(journal, offset, `m${offset}`));
    journal.gone(1, entries[0]);
    journal.gone(1, entries[1]);
    entries[2].failures = 7;
    journal.failed(1, entries[2]);
    assert.ok(journal.flush());
    const { mailboxes } = begin();
    assert.deepEqual(texts(mailboxes), ['3:m3', '4:m4']);
    const [{ record, recent, entries: found }] = mailboxes;
    assert.deepEqual(record, { ...RECORD, nextOffset: 5 });
    const knows = (offset: number) => knowsId(recent, 'püblisher', Buffer.from(`\xff${offset}`, 'latin1'));
    assert.deepEqual([1, 2, 3, 4, 5].map(knows), [true, true, true, true, false]);
    const [third, fourth] = [...found];
    assert.equal(third.failures, 7);
    assert.equal(third.deadline, 1_700_000_000_500);
    assert.equal(fourth.deadline, Number.POSITIVE_INFINITY);
    assert.equal(fourth.from, 'püblisher');
    assert.equal(fourth.topic, 'a.b');
    assert.ok(third.repeated && fourth.repeated);
  });

  it('recovers a large backlog with little heap for each message', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    const count = 50_000;
    // Even offsets have no time to live.
    for (let i = 1; i <= count; i++) put(journal, 2 * i, 'm');
    assert.ok(journal.flush());
    setFlagsFromString('--expose-gc');
    const collect = runInNewContext('gc') as () => void;
    const again = new Journal({ dir, fsync: 'never', maxBytes: 1_000_000 });
    open.push(again);
    const restorer = new Restorer();
    collect();
    const before = process.memoryUsage().heapUsed;
    again.open(restorer, (segment) => restorer.begin(segment));
    collect();
    const each = (process.memoryUsage().heapUsed - before) / count;
    assert.ok(each < 100, `${each} bytes of the heap for each message`);
    const [{ entries }] = restorer.mailboxes();
    let read = 0;
    for (const { offset } of entries) if (offset === 2 * (read + 1)) read++;
    assert.equal(read, count);
  });

  it('ignores a torn last write, wherever it is torn', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    put(journal, 1, 'whole');
    journal.flush();
    const path = join(dir, segments()[0]);
    const whole = readFileSync(path).length;
    put(journal, 2, 'torn');
    journal.flush();
    const both = readFileSync(path);
    for (let cut = whole; cut < both.length; cut++) {
      for (const name of segments().slice(1)) rmSync(join(dir, name));
      writeFileSync(path, both);
      truncateSync(path, cut);
      const { journal: again, mailboxes } = begin();
      assert.deepEqual(texts(mailboxes), ['1:whole'], `cut at ${cut} of ${both.length}`);
      again.close();
    }
    for (const name of segments().slice(1)) rmSync(join(dir, name));
    writeFileSync(path, both);
    appendFileSync(path, Buffer.alloc(4096));
    unread = [];
    assert.deepEqual(texts(begin().mailboxes), ['1:whole', '2:torn']);
    assert.deepEqual(unread, [4096], 'the journal reports the unreadable bytes');
  });

  it('ignores a last block with a changed byte', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    journal.flush();
    const path = join(dir, segments()[0]);
    const first = readFileSync(path).length;
    put(journal, 1, 'changed');
    journal.flush();
    const bytes = readFileSync(path);
    bytes[first + 60] ^= 1;
    writeFileSync(path, bytes);
    assert.deepEqual(texts(begin().mailboxes), []);
  });

  it('reads on after several damaged blocks in a row', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    journal.flush();
    const path = join(dir, segments()[0]);
    const ends = [1, 2, 3, 4].map((offset) => {
      put(journal, offset, `m${offset}`);
      journal.flush();
      return readFileSync(path).length;
    });
    const bytes = readFileSync(path);
    // Damage the last byte of each payload. The journal does not verify a message's own checksum.
    for (const end of ends.slice(0, 3)) bytes[end - 1] ^= 1;
    writeFileSync(path, bytes);
    assert.equal(texts(begin().mailboxes).at(-1), '4:m4');
  });

  it('finds the next valid block after a damaged one, whatever its record types', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    const first = put(journal, 1, 'done');
    journal.flush();
    const path = join(dir, segments()[0]);
    put(journal, 2, 'damaged'.repeat(10));
    journal.flush();
    const end = readFileSync(path).length;
    journal.taken(1, 2, 1, Buffer.from('worker'));
    journal.gone(1, first);
    journal.flush();
    const bytes = readFileSync(path);
    bytes[end - 1] ^= 1;
    writeFileSync(path, bytes);
    const [{ entries }] = begin().mailboxes;
    assert.deepEqual(
      entries.map(({ offset, heir }) => [offset, heir?.name]),
      [[2, 'worker']],
    );
  });

  it('clamps or rejects impossible fields of a message in a damaged block', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    journal.flush();
    const path = join(dir, segments()[0]);
    const from = readFileSync(path).length;
    put(journal, 3, 'x'.repeat(100));
    journal.flush();
    put(journal, 4, 'whole');
    journal.flush();
    const whole = readFileSync(path);
    const record = from + BLOCK_HEADER;
    const damaged = (at: number, ...values: number[]): Found => {
      const bytes = Buffer.from(whole);
      bytes.set(values, record + at);
      for (const name of segments().slice(1)) rmSync(join(dir, name));
      writeFileSync(path, bytes);
      const { journal: again, mailboxes } = begin();
      again.close();
      return mailboxes[0];
    };
    assert.equal(damaged(5, 200).entries[0].lane, 4);
    assert.ok(damaged(31, 200).entries[0].readyAt <= Date.now(), 'its time is not in the future');
    const { entries, record: mailbox } = damaged(23, 200);
    assert.deepEqual([entries.map(({ offset }) => offset), mailbox.nextOffset], [[4], 5]);
  });

  it('drops segments without live records, and keeps rewritten messages', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    const large = 'x'.repeat(60_000);
    const stuck = put(journal, 1, 'stuck');
    const first = journal.segment;
    for (let offset = 2; journal.segment < first + 2; offset++) {
      const entry = put(journal, offset, large);
      journal.gone(1, entry);
      assert.ok(journal.flush());
      journal.roll();
    }
    assert.equal(journal.segmentToCompact, null);
    journal.released(stuck);
    journal.mailbox(1, JSON.stringify({ ...RECORD, nextOffset: 1000 }));
    put(journal, 999, 'later');
    const again = put(journal, 1, 'stuck');
    assert.equal(journal.segmentToCompact, first);
    assert.ok(journal.flush());
    journal.drop();
    assert.equal(segments().length, 2);
    const { mailboxes } = begin();
    assert.deepEqual(texts(mailboxes), ['1:stuck', '999:later'], 'in their order');
    assert.equal(mailboxes[0].record.nextOffset, 1000);
    const { liveBytes } = journal;
    journal.gone(1, again);
    journal.flush();
    assert.equal(journal.liveBytes, liveBytes - again.stored);
  });

  it('keeps working when the file of a dropped segment is missing', () => {
    const { journal } = begin();
    const first = journal.segment;
    for (let offset = 1; journal.segment === first; offset++) {
      journal.gone(1, put(journal, offset, 'x'.repeat(60_000)));
      assert.ok(journal.flush());
      journal.roll();
    }
    rmSync(join(dir, segments()[0]));
    journal.drop();
    journal.mailbox(1, JSON.stringify(RECORD));
    put(journal, 1000, 'later');
    assert.ok(journal.flush());
    assert.deepEqual(texts(begin().mailboxes), ['1000:later']);
  });

  it('remembers the ids of at least the last 16 MiB of acked messages', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    const first = journal.segment;
    const large = 'x'.repeat(60_000);
    let last = 0;
    while (journal.segment === first) {
      journal.gone(1, put(journal, ++last, large));
      assert.ok(journal.flush());
      journal.roll();
    }
    assert.equal(journal.segmentToCompact, null, 'the last full segment stays, even without live records');
    const [{ recent }] = begin().mailboxes;
    const knows = (offset: number): boolean => {
      const id = Buffer.from(`\xff${offset}`, 'latin1');
      return knowsId(recent, 'püblisher', id);
    };
    assert.deepEqual([knows(1), knows(last), knows(last + 1)], [true, true, false]);
  });

  it('keeps these ids, and the same file, over many restarts', () => {
    const { journal } = begin();
    journal.mailbox(1, JSON.stringify(RECORD));
    journal.gone(1, put(journal, 1, 'done'));
    journal.close();
    for (let i = 0; i < 5; i++) {
      const { journal: again, mailboxes } = begin();
      const id = Buffer.from('\xff1', 'latin1');
      assert.ok(knowsId(mailboxes[0].recent, 'püblisher', id));
      assert.equal(again.segmentToCompact, null);
      put(again, 2 + i, 'new');
      again.close();
    }
    assert.equal(segments().length, 1);
  });

  it('recovers a mailbox whose record follows its messages, but no closed mailbox', () => {
    const { journal } = begin();
    put(journal, 1, 'early', 1);
    put(journal, 1, 'closed', 2);
    journal.mailbox(2, JSON.stringify(RECORD));
    journal.closed(2);
    journal.mailbox(1, JSON.stringify(RECORD));
    journal.flush();
    assert.deepEqual(texts(begin().mailboxes), ['1:early']);
  });

  it('counts whole records towards its limit', () => {
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 1000 });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    assert.ok(journal.hasRoom(1000));
    const { stored } = put(journal, 1, '12345');
    assert.equal(journal.liveBytes, stored);
    assert.ok(journal.hasRoom(1000 - stored));
    assert.ok(!journal.hasRoom(1001 - stored));
  });

  it('counts as nearly full until a refused message would fit, unless that is huge', () => {
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 1000 });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    const entry = put(journal, 1, 'x'.repeat(600));
    assert.deepEqual([journal.hasRoom(900), journal.isNearlyFull], [false, false]);
    assert.deepEqual([journal.hasRoom(450), journal.isNearlyFull], [false, true]);
    journal.gone(1, entry);
    assert.equal(journal.isNearlyFull, false);
  });

  it('does not compact live records, however long their senders and topics are (long)', () => {
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 1_000_000_000 });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    const names = { from: 'p'.repeat(64), topic: 't'.repeat(255) };
    const bytes = new Uint8Array(40);
    for (let offset = 1; journal.fileBytes < 100 * 1024 * 1024; offset++) {
      const what = {
        from: names.from,
        topic: names.topic,
        mailbox: 1,
        offset,
        lane: 2,
        storedAt: 0,
        deadline: 0,
        bytes,
        start: 0,
        end: 40,
        idStart: 0,
        idEnd: 0,
      };
      const place = journal.message(what);
      const entry = new MailboxEntry().fill(
        offset,
        2,
        names.from,
        names.topic,
        '',
        place.bytes,
        place.start,
        place.start + 40,
        0,
        0,
        journal.segment,
      );
      entry.stored = place.stored;
      journal.holds(entry);
      if (offset % 500 === 0) {
        assert.ok(journal.flush());
        journal.roll();
        assert.equal(journal.segmentToCompact, null);
      }
    }
  });

  it('refuses writes on a full disk, then continues after the last whole block', () => {
    // Bytes left on the disk. The last write may end inside a block.
    let room = 0;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      const size = Math.min(length, room);
      if (size === 0) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      room -= size;
      return writeSync(fd, b, at, size, position);
    }) as typeof writeSync;
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 1_000_000, write });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    room = 1000;
    journal.mailbox(1, JSON.stringify(RECORD));
    put(journal, 1, 'before');
    assert.ok(journal.flush());
    const whole = journal.fileBytes;
    for (const left of [0, 1, 7, 20, 60]) {
      room = left;
      put(journal, 2, 'too much');
      assert.ok(!journal.flush(), `with ${left} bytes left`);
      assert.equal(journal.fileBytes, whole);
      assert.deepEqual(texts(begin().mailboxes), ['1:before']);
    }
    room = 1000;
    put(journal, 3, 'after');
    assert.ok(journal.flush());
    assert.deepEqual(texts(begin().mailboxes), ['1:before', '3:after']);
  });

  it('uses the reserve of a full disk for gone records, never for messages', () => {
    const reserve = join(dir, 'reserve');
    let full = false;
    // The space of the reserve is the only free space.
    let left = RESERVE_BYTES;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (full && (existsSync(reserve) || left < length))
        throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      if (full) left -= length;
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 1_000_000, write });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    assert.ok(existsSync(reserve) && journal.hasRoom(1));
    journal.mailbox(1, JSON.stringify(RECORD));
    const entries = [1, 2, 3].map((offset) => put(journal, offset, `m${offset}`));
    assert.ok(journal.flush());
    full = true;
    journal.gone(1, entries[0]);
    journal.mailbox(1, JSON.stringify({ ...RECORD, epoch: 2 }));
    put(journal, 4, 'too much');
    assert.ok(!journal.flush());
    assert.ok(!existsSync(reserve) && !journal.hasRoom(1), 'messages may not use the space of the reserve');
    const { mailboxes } = begin();
    assert.deepEqual(texts(mailboxes), ['2:m2', '3:m3']);
    assert.equal(mailboxes[0].record.epoch, 2);
    full = false;
    journal.check();
    assert.ok(existsSync(reserve) && journal.hasRoom(1));
  });

  it('releases the reserve to compact a segment that fills the disk', () => {
    const reserve = join(dir, 'reserve');
    let left = Number.POSITIVE_INFINITY;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (left < length) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      left -= length;
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 10_000_000, write });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    const first = journal.segment;
    const entries = Array.from({ length: 100 }, (_, i) => put(journal, i + 1, 'x'.repeat(16_000)));
    assert.ok(journal.flush());
    const refuse = (): void => {
      journal.released(put(journal, 1000, 'x'.repeat(16_000)));
      assert.ok(!journal.flush());
      journal.check();
      journal.roll();
    };
    left = 1000;
    refuse();
    assert.ok(existsSync(reserve), 'the reserve stays while the records are live');
    assert.equal(journal.segment, first);
    for (const entry of entries.slice(0, 99)) journal.gone(1, entry);
    assert.ok(journal.flush());
    assert.ok(left > 0 && left < 1000);
    refuse();
    assert.ok(!existsSync(reserve) && !journal.hasRoom(1));
    assert.match(journal.trouble ?? '', /disk is full/);
    assert.equal(journal.segmentToCompact, first, 'the segment is due for compaction');
    // Releasing the reserve has freed this space.
    left = RESERVE_BYTES;
    journal.released(entries[99]);
    journal.mailbox(1, JSON.stringify(RECORD));
    put(journal, 100, 'again');
    assert.ok(journal.flush());
    journal.drop();
    journal.check();
    assert.ok(existsSync(reserve) && journal.hasRoom(1));
    assert.deepEqual(texts(begin().mailboxes), ['100:again']);
  });

  it('writes refused gone records when the disk has room again', () => {
    let full = false;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (full) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    const journal = new Journal({ dir, fsync: 'never', maxBytes: 1_000_000, write });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    journal.mailbox(1, JSON.stringify(RECORD));
    const entries = [1, 2].map((offset) => put(journal, offset, `m${offset}`));
    assert.ok(journal.flush());
    full = true;
    journal.gone(1, entries[0]);
    journal.mailbox(1, JSON.stringify({ ...RECORD, epoch: 2 }));
    assert.ok(!journal.flush());
    full = false;
    journal.check();
    // This record replaces the unwritten one.
    journal.mailbox(1, JSON.stringify({ ...RECORD, epoch: 3 }));
    assert.ok(journal.flush());
    const { mailboxes } = begin();
    assert.deepEqual(texts(mailboxes), ['2:m2']);
    assert.equal(mailboxes[0].record.epoch, 3);
  });

  it('waits for the flush with fsync always, unless nothing is unflushed', async () => {
    const journal = new Journal({ dir, fsync: 'always', maxBytes: 1_000_000 });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    put(journal, 1, 'a');
    journal.flush();
    let done = false;
    const settled = new Promise<void>((resolve) => {
      journal.settled(() => {
        done = true;
        resolve();
      });
    });
    assert.ok(!done);
    await settled;
    let atOnce = false;
    journal.settled(() => {
      atOnce = true;
    });
    assert.ok(atOnce);
  });

  it('flushes with fsync always even if nobody waits, as for the acks of consumers', async () => {
    let flushes = 0;
    const sync = (_fd: number, done: (error: Error | null) => void) => {
      flushes++;
      done(null);
    };
    const journal = new Journal({ dir, fsync: 'always', maxBytes: 1_000_000, sync });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    for (const offset of [1, 2]) {
      const before = flushes;
      put(journal, offset, 'a');
      journal.flush();
      await until('the flush', () => flushes > before);
    }
  });

  it('rewrites the bytes of a failed flush before it reports them safe', () => {
    const syncs: ((error: Error | null) => void)[] = [];
    const sync = (_fd: number, done: (error: Error | null) => void) => {
      syncs.push(done);
    };
    const journal = new Journal({ dir, fsync: 'always', maxBytes: 1_000_000, sync });
    open.push(journal);
    journal.open(new Restorer(), () => {});
    const settled: string[] = [];
    const settle = (name: string) => {
      assert.ok(journal.flush());
      journal.settled((safe) => settled.push(`${name} ${safe}`));
    };
    settle('nothing');
    assert.deepEqual(settled.splice(0), ['nothing true']);
    journal.mailbox(1, JSON.stringify(RECORD));
    put(journal, 1, 'm1');
    settle('first');
    put(journal, 2, 'm2');
    settle('second');
    settle('repeat of it');
    assert.deepEqual(settled, []);
    syncs.shift()!(null);
    assert.deepEqual(settled.splice(0), ['first true']);
    const path = join(dir, segments()[0]);
    const whole = readFileSync(path);
    // The flush fails, and the system forgets the unwritten bytes.
    writeFileSync(path, Buffer.from(whole).fill(0, journal.fileBytes - 20, journal.fileBytes));
    syncs.shift()!(new Error('input/output error'));
    assert.deepEqual(settled.splice(0), ['second false', 'repeat of it false']);
    assert.match(journal.trouble ?? '', /cannot flush/);
    assert.equal(syncs.length, 0);
    // A duplicate writes no new record.
    settle('another repeat');
    assert.deepEqual(settled, []);
    assert.deepEqual(readFileSync(path), whole);
    syncs.shift()!(null);
    assert.deepEqual(settled, ['another repeat true']);
    assert.equal(journal.trouble, null);
  });

  it('rewrites its own bytes too when the first flush of a continued file fails', () => {
    let error: Error | null = null;
    let rewrittenUpTo = 0;
    const start = (): Journal => {
      const journal = new Journal({
        dir,
        fsync: 'always',
        maxBytes: 1_000_000,
        sync: (_fd, done) => done(error),
        write: ((fd: number, bytes: Uint8Array, at: number, length: number, position: number) => {
          rewrittenUpTo = Math.max(rewrittenUpTo, position + length);
          return writeSync(fd, bytes, at, length, position);
        }) as typeof writeSync,
      });
      open.push(journal);
      journal.open(new Restorer(), () => {});
      return journal;
    };
    const killed = start();
    put(killed, 1, 'm1');
    killed.flush();

    const journal = start();
    put(journal, 2, 'm2');
    journal.flush();
    rewrittenUpTo = 0;
    const results: boolean[] = [];
    for (error of [new Error('input/output error'), null]) journal.settled((safe) => results.push(safe));
    assert.deepEqual(results, [false, true]);
    assert.equal(rewrittenUpTo, journal.fileBytes);
  });

  it('rewrites the unflushed file of an earlier process before it reports a duplicate safe', () => {
    const broken = new Error('input/output error');
    let error: Error | null = broken;
    let rewritten = 0;
    const settings = {
      dir,
      fsync: 'always' as const,
      maxBytes: 1_000_000,
      sync: (_fd: number, done: (error: Error | null) => void) => done(error),
      write: ((fd: number, bytes: Uint8Array, at: number, length: number, position: number) => {
        rewritten += length;
        return writeSync(fd, bytes, at, length, position);
      }) as typeof writeSync,
    };
    const restart = (): { journal: Journal; isSafe: () => boolean } => {
      const journal = new Journal(settings);
      open.push(journal);
      journal.open(new Restorer(), () => {});
      const isSafe = (): boolean => {
        let safe = false;
        journal.settled((is) => {
          safe = is;
        });
        return safe;
      };
      return { journal, isSafe };
    };
    const first = restart();
    put(first.journal, 1, 'm1');
    first.journal.flush();
    assert.ok(!first.isSafe());
    const whole = readFileSync(join(dir, segments()[0]));
    // The first process is killed, and the disk works again.
    error = null;
    rewritten = 0;
    assert.ok(restart().isSafe());
    assert.equal(rewritten, first.journal.fileBytes);
    assert.deepEqual(readFileSync(join(dir, segments()[0])), whole);
    rewritten = 0;
    assert.ok(restart().isSafe());
    assert.equal(rewritten, 0);
    // Now the disk fails only when the new process flushes the old file.
    error = broken;
    const last = restart();
    assert.ok(!last.isSafe());
    error = null;
    assert.ok(last.isSafe());
    assert.equal(rewritten, first.journal.fileBytes);
  });

  it('removes old files in order, and only after a good flush', () => {
    let error: Error | null = new Error('input/output error');
    const sync = (_fd: number, done: (error: Error | null) => void) => done(error);
    const settings = { dir, fsync: 'interval' as const, maxBytes: 1_000_000, segmentBytes: 1000, sync };
    const journal = new Journal(settings);
    open.push(journal);
    journal.open(new Restorer(), () => {});
    journal.mailbox(1, JSON.stringify(RECORD));
    for (let offset = 1; offset < 10; offset++) {
      const entry = put(journal, offset, 'x'.repeat(1000));
      journal.flush();
      journal.roll();
      journal.gone(1, entry);
      journal.flush();
    }
    const before = segments();
    while (journal.segmentToCompact !== null) journal.drop();
    assert.deepEqual(segments(), before);
    error = null;
    journal.drop();
    assert.ok(segments().length <= 2, segments().join());
  });
});
