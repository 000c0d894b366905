import assert from 'node:assert/strict';
import {
  closeSync,
  cpSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { join } from 'node:path';
import { mock } from 'node:test';
import { NOT_BEGUN, nackPayload } from '../../../../../lib/wire/delivery.js';
import { Flag } from '../../../../../lib/wire/frame.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import {
  MAX_MAILBOX_NUMBER,
  numberOfHandle,
  slotOfHandle,
} from '../../../../../shards/live/control/mailbox-notice.js';
import { journalDir, segmentPath } from '../../../../../shards/stored/journal/directory.js';
import { Journal } from '../../../../../shards/stored/journal/journal.js';
import { Restorer } from '../../../../../shards/stored/mailboxes/restorer.js';
import { noticesOf } from '../../notices.js';
import { publishAssured, spec, twoShards } from '../../two-shards.js';
import { HELLO, publish } from '../../wires.js';

describe('mailboxes of two shards', () => {
  const pair = twoShards();
  const {
    begin,
    restart,
    closeAll,
    lose,
    revive,
    run,
    runUntil,
    open,
    consume,
    groupOn,
    assured,
    ack,
    nack,
    shards,
    wires,
  } = pair;

  for (const home of [0, 1]) {
    for (const from of [0, 1]) {
      for (const to of [0, 1]) {
        it(`journal, ack and deliver from shard ${from} through a mailbox on ${home} to shard ${to}`, async () => {
          const publisher = open(from, 'p');
          const consumer = open(to, 'c');
          const { mailbox } = await groupOn(home, to, consumer.session);
          for (const id of ['a', 'b', 'c']) assured(from, publisher.session, 'work.x', id);
          assert.equal(consumer.subscriber.got.length, 0, 'before the turn ends nothing is journaled');
          run();
          assert.deepEqual(publisher.subscriber.stored, ['a=1', 'b=1', 'c=1']);
          assert.deepEqual(consumer.subscriber.texts, ['a', 'b', 'c']);
          assert.ok(consumer.subscriber.got.every(({ repeated, attempt }) => !repeated && attempt === 1));
          ack(to, consumer.session, mailbox, consumer.subscriber.got[0].offset, 2);
          // When this consumer leaves, the next one gets its unacked message.
          shards[to].sessions.lost(consumer.session, false);
          run();
          const heir = open(1 - to, 'heir');
          const again = await consume(
            1 - to,
            heir.session,
            shards[home].table.find(mailbox)!.notice.name.split(':')[1],
            'work.*',
          );
          run();
          assert.equal(again, mailbox);
          assert.deepEqual(heir.subscriber.texts, ['c']);
          assert.ok(heir.subscriber.got[0].repeated);
        });
      }
    }
  }

  it('redeliver unconsumed messages after their shard restarts, and refuse publishes meanwhile', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { mailbox } = await groupOn(1, 0, consumer.session);
    for (const id of ['a', 'b', 'c']) assured(0, publisher.session, 'work.x', id);
    run();
    ack(0, consumer.session, mailbox, consumer.subscriber.got[1].offset);

    lose(1);
    assured(0, publisher.session, 'work.x', 'refused');
    shards[0].exchange.endCycle();
    assert.deepEqual(publisher.subscriber.refused, ['refused: MAILBOX_UNAVAILABLE']);
    await revive(1);
    assured(0, publisher.session, 'work.x', 'b');
    assured(0, publisher.session, 'work.x', 'd');
    run();
    assert.deepEqual(publisher.subscriber.stored, ['a=1', 'b=1', 'c=1', 'b=1', 'd=1']);
    const back = consumer.subscriber.got.slice(3);
    assert.deepEqual(
      back.map(({ text, repeated }) => [text, repeated]),
      [
        ['a', true],
        ['c', true],
        ['d', false],
      ],
    );
  });

  it('give no new job the offset of one that a power cut has taken', async () => {
    const [publisher, consumer] = [open(0, 'p'), open(0, 'c')];
    await groupOn(1, 0, consumer.session);
    const path = segmentPath(journalDir(pair.dataDir, 1), 1);
    const flushed = readFileSync(path);
    assured(0, publisher.session, 'work.x', 'lost');
    run();
    lose(1);
    writeFileSync(path, flushed);
    await revive(1);
    assured(0, publisher.session, 'work.x', 'new');
    run();
    const [lost, next] = consumer.subscriber.got;
    assert.deepEqual([lost.text, next.text], ['lost', 'new']);
    assert.ok(next.offset > lost.offset);
  });

  it('keep running jobs for twice resumeWindow when the shard of their consumer is killed', async () => {
    await restart({}, { resumeWindow: 60_000, lease: 30_000 });
    const { mailbox } = await groupOn(0, 1, open(1, 'c').session);
    assured(0, open(0, 'p').session, 'work.x', 'a');
    run();
    const lostAt = performance.now();
    lose(1);
    const [job] = shards[0].table.find(mailbox)!.home!.mailbox.entries();
    await runUntil(() => job.consumer!.left);
    assert.ok(job.due >= lostAt + 120_000);
  });

  it('keep a delay across a restart, and hide delayed messages from live subscribers', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    await groupOn(1, 0, consumer.session);
    shards[0].interest.subscribe(publisher.session, ['work.*']);
    const stored = Date.now();
    assured(0, publisher.session, 'work.x', 'later', 0, { delay: 300 });
    assured(0, publisher.session, 'work.x', 'now');
    assured(0, publisher.session, 'work.x', 'last value', 0, { delay: 300 }, 2, Flag.retain);
    run();
    assert.deepEqual(publisher.subscriber.refused, ['last value: BAD_EXTENSION']);
    assert.deepEqual(publisher.subscriber.stored, ['later=1', 'now=1']);
    assert.deepEqual(consumer.subscriber.texts, ['now']);
    lose(1);
    await revive(1);
    await runUntil(() => consumer.subscriber.texts.includes('later'));
    assert.ok(Date.now() >= stored + 300);
    assert.equal(publisher.subscriber.frames, 1, 'live subscribers get no delayed message');
  });

  it('keep the retry time of a nack, and the order of its key, across a restart', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { mailbox } = await groupOn(1, 0, consumer.session);
    for (const id of ['a', 'b']) assured(0, publisher.session, 'work.x', id, 0, { key: 'k' });
    run();
    const failed = Date.now();
    nack(0, consumer.session, mailbox, consumer.subscriber.got[0].offset, 'come back later', 300);
    lose(1);
    await revive(1);
    assured(0, publisher.session, 'work.x', 'free');
    run();
    assert.deepEqual(consumer.subscriber.texts, ['a', 'free']);
    ack(0, consumer.session, mailbox, consumer.subscriber.got[1].offset);
    await runUntil(() => consumer.subscriber.got.length === 3);
    assert.ok(Date.now() >= failed + 300);
    const again = consumer.subscriber.got[2];
    assert.deepEqual([again.text, again.attempt], ['a', 2]);
    ack(0, consumer.session, mailbox, again.offset);
    assert.equal(consumer.subscriber.texts.at(-1), 'b');
  });

  it('keep the last requested balance and breaker options across a restart', async () => {
    const publisher = open(0, 'p');
    const sick = open(0, 'sick');
    const { group, mailbox } = await groupOn(0, 0, sick.session);
    for (let i = 0; i < 5; i++) assured(0, publisher.session, 'work.x', `${i}`);
    run();
    for (const { offset } of sick.subscriber.got) {
      const nack = nackPayload(mailbox, offset, 'no paper');
      shards[0].delivery.nack(sick.session, nack, 0, nack.length);
    }
    assert.deepEqual(sick.subscriber.changes, [`group:${group}:work.* open nack`]);
    const breaker = { failures: -1, window: 0, coolDown: 7, slowAck: 9 };
    const other = open(1, 'other');
    await consume(1, other.session, group, 'work.*', { balance: 'round-robin', breaker });
    assert.equal(sick.subscriber.changes.at(-1), `group:${group}:work.* closed recovered`);
    const policy = () => shards[0].table.find(mailbox)?.home?.mailbox.policy;
    const expected = { failures: -1, window: 300_000, coolDown: 7, slowAck: 9 };
    assert.deepEqual([policy()?.balance, policy()?.breaker], ['round-robin', expected]);
    shards[0].mailboxes.close();
    shards[0] = begin(0, 2);
    assert.deepEqual([policy()?.balance, policy()?.breaker], ['round-robin', expected]);
    // A request without options changes nothing.
    const late = open(0, 'late');
    await consume(0, late.session, group, 'work.*');
    assert.deepEqual([policy()?.balance, policy()?.breaker], ['round-robin', expected]);
  });

  it('give each live message from any shard to one member of a group', async () => {
    const members = [open(0, 'm0'), open(1, 'm1')];
    const { group } = await groupOn(0, 0, members[0].session);
    await consume(1, members[1].session, group, 'work.*');
    const publishers = [open(0, 'p0'), open(1, 'p1')];
    for (const [slot, { session }] of publishers.entries())
      for (let i = 0; i < 4; i++) publish(shards[slot], session, 'work.live', i);
    run();
    assert.deepEqual([members[0].subscriber.got.length, members[1].subscriber.got.length], [4, 4]);
  });

  it('refuse messages while the journal is full, and accept them again later', async () => {
    await restart({ maxBytes: 2000 });
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { mailbox } = await groupOn(0, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a', 1000);
    assured(0, publisher.session, 'work.x', 'b', 1000);
    run();
    assert.deepEqual(publisher.subscriber.stored, ['a=1']);
    assert.deepEqual(publisher.subscriber.refused, ['b: JOURNAL_FULL']);
    ack(0, consumer.session, mailbox, consumer.subscriber.got[0].offset);
    assured(0, publisher.session, 'work.x', 'b', 1000);
    run();
    assert.deepEqual(publisher.subscriber.stored, ['a=1', 'b=1']);
  });

  it('get acks even when the link is too full for messages', async () => {
    const publisher = open(0, 'p');
    const consumer = open(1, 'c');
    const { mailbox } = await groupOn(0, 1, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    run();
    const way = shards[1].exchange.peers[0]!;
    way.backlog = 48 * 1024 * 1024;
    ack(1, consumer.session, mailbox, consumer.subscriber.got[0].offset);
    way.backlog = 0;
    run();
    assert.equal(shards[0].table.find(mailbox)?.home?.mailbox.messages, 0);
  });

  it('recover the messages after a damaged part of the journal', async () => {
    const journal = { segmentBytes: 4096 };
    await restart(journal);
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(0, 0, consumer.session);
    shards[0].consuming.leave(consumer.session, mailbox);
    for (let i = 0; i < 10; i++) {
      assured(0, publisher.session, 'work.x', `${i}`, 1000);
      run();
    }
    closeAll();
    const dir = journalDir(pair.dataDir, 0);
    const [first, ...others] = readdirSync(dir).filter((name) => name.endsWith('.journal'));
    assert.ok(others.length > 1);
    const fd = openSync(join(dir, first), 'r+');
    writeSync(fd, Buffer.alloc(512), 0, 512, 0);
    closeSync(fd);
    await restart(journal);
    const home = shards[0].table.named(`group:${group}:work.*`)?.home;
    assert.ok(home != null && home.mailbox.messages >= 6);
  });

  it('merge when two shards have a mailbox of the same name', async () => {
    closeAll();
    wires.cut();
    for (const slot of [0, 1]) {
      const shard = begin(slot, 1);
      // Act like an older broker, which created mailboxes without waiting for the other shard's list.
      shard.table.heardAll(1 - slot);
      const { session } = shard.sessions.open({ ...HELLO, agentId: 'c' });
      shard.mailboxes.consume(session.sender.number, spec(session, 'g', 'work.*', { prefetch: 0 }));
      publishAssured(shard, session, 'work.x', `${slot}`);
      shard.mailboxes.close();
    }
    await restart();
    const consumer = open(0, 'c');
    await consume(0, consumer.session, 'g', 'work.*');
    await runUntil(() => consumer.subscriber.got.length === 2);
    assert.deepEqual(consumer.subscriber.texts.sort(), ['0', '1']);
    for (const { mailboxes } of shards) mailboxes.check();
    assert.equal(shards.flatMap((shard) => noticesOf(shard)).length, 1);
  });

  it('expire no message or dead letter when the clock jumps years ahead', async () => {
    const { session } = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(0, 0, consumer.session);
    assured(0, session, 'work.x', 'dies', 0, { retry: { maxAttempts: 1, base: 1, cap: 1 } });
    run();
    nack(0, consumer.session, mailbox, consumer.subscriber.got[0].offset, 'no');
    shards[0].consuming.leave(consumer.session, mailbox);
    for (const [id, extra] of [
      ['plain', {}],
      ['short', { ttl: 60_000 }],
      ['tried', {}],
    ] as const)
      assured(0, session, 'work.x', id, 0, extra);
    run();
    const { now } = Date;
    const clock = mock.method(Date, 'now', () => now() + 6 * 365 * 86_400_000);
    try {
      for (let i = 0; i < 2; i++) {
        for (const { mailboxes } of shards) mailboxes.check();
        run();
        assert.equal(shards[0].mailboxes.letters.size, 1);
        await restart();
      }
      const { session: again, subscriber } = open(0, 'c');
      await consume(0, again, group, 'work.*');
      run();
      assert.deepEqual(subscriber.texts, ['plain', 'short', 'tried']);
    } finally {
      clock.mock.restore();
    }
  });

  it('expire a large backlog over many cycles, and deliver the rest', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(0, 0, consumer.session, { lease: 60_000 });
    shards[0].consuming.leave(consumer.session, mailbox);
    const { home } = shards[0].table.find(mailbox)!;
    for (let i = 0; i < 2500; i++) assured(0, publisher.session, 'work.x', `${i}`, 0, { ttl: 1 });
    assured(0, publisher.session, 'work.x', 'last');
    run();
    const stored = Date.now();
    await runUntil(() => Date.now() > stored + 1);
    shards[0].mailboxes.check();
    assert.equal(home!.mailbox.messages, 2501);
    publish(shards[0], publisher.session, 'work.x', 2);
    await runUntil(() => home!.mailbox.messages === 2);
    await consume(0, consumer.session, group, 'work.*');
    run();
    assert.deepEqual(consumer.subscriber.texts, ['last', '\0']);
    assert.equal(shards[0].mailboxes.letters.size, 2500);
  });

  it('stay for a group that has had no consumer for maxAge, and make dead letters of its jobs', async () => {
    const publisher = open(1, 'p');
    const consumer = open(1, 'c');
    const { mailbox } = await groupOn(0, 1, consumer.session, { maxAge: 50 });
    shards[1].consuming.leave(consumer.session, mailbox);
    for (const count of [1, 2]) {
      assured(1, publisher.session, 'work.x', `job ${count}`);
      await runUntil(() => {
        shards[0].mailboxes.check();
        return shards[0].mailboxes.letters.size === count;
      });
    }
    await restart();
    assert.equal(noticesOf(shards[0]).length, 1);
  });

  it('reuse free numbers after the highest one, but none that is in use', async () => {
    closeAll();
    const journal = new Journal({
      dir: journalDir(pair.dataDir, 0),
      fsync: 'never',
      maxBytes: 1_000_000,
    });
    journal.open(new Restorer(), () => {});
    const record = { kind: 'group', epoch: 1, policy: {}, nextOffset: 1 };
    for (const [number, pattern] of [
      [1, 'one'],
      [3, 'three'],
      [MAX_MAILBOX_NUMBER, 'last'],
    ] as const)
      journal.mailbox(number, JSON.stringify({ ...record, name: `group:g:${pattern}`, pattern }));
    const copy = { ...record, name: 'group:g:copy', pattern: 'copy', copyOf: 'elsewhere' };
    journal.mailbox(4, JSON.stringify(copy));
    journal.close();
    await restart();
    const { session } = open(0, 'c');
    const numbers: number[] = [];
    for (let n = 0; numbers.length < 3; n++) {
      const mailbox = await consume(0, session, `g${n}`, 'work.*');
      if (slotOfHandle(mailbox) === 0) numbers.push(numberOfHandle(mailbox));
    }
    assert.deepEqual(numbers, [2, 5, 6]);
  });

  it('are removed when another mailbox is announced with their handle', async () => {
    const publisher = open(0, 'p');
    const { mailbox } = await groupOn(1, 0, open(0, 'c').session);
    const { table } = shards[0];
    const { notice } = table.find(mailbox)!;
    table.add({ ...notice, name: 'group:g:other.*', pattern: 'other.*' }, null);
    assured(0, publisher.session, 'work.x', 'a');
    assured(0, publisher.session, 'other.x', 'b');
    run();
    assert.deepEqual(publisher.subscriber.refused, ['a: NO_MAILBOX']);
    assert.deepEqual(publisher.subscriber.stored, ['b=1']);
  });

  it('refuse messages and new mailboxes only while the disk is full', async () => {
    let full = false;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (full) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    await restart({ write });
    const publisher = open(0, 'p');
    const consumer = open(1, 'c');
    await groupOn(1, 1, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    run();
    full = true;
    assured(0, publisher.session, 'work.x', 'b');
    assured(0, publisher.session, 'work.x', 'c');
    run();
    await assert.rejects(consume(1, consumer.session, 'another', 'work.*'), { code: 'JOURNAL_FULL' });
    full = false;
    assured(0, publisher.session, 'work.x', 'b');
    run();
    assert.deepEqual(publisher.subscriber.refused, ['b: JOURNAL_FULL', 'c: JOURNAL_FULL']);
    assert.deepEqual(publisher.subscriber.stored, ['a=1', 'b=1']);
    assert.deepEqual(consumer.subscriber.texts, ['a', 'b']);
    for (const shard of shards) shard.mailboxes.check();
    await restart();
    const names = shards.flatMap((shard) => noticesOf(shard).map(({ name }) => name));
    assert.equal(
      names.includes('group:another:work.*'),
      false,
      'the refused mailbox is absent after a restart',
    );
  });

  it('keep their messages when compaction hits a full disk, and compact later (long)', async () => {
    let full = false;
    let torn = false;
    let refused = 0;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (torn) {
        torn = false;
        refused++;
        throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      }
      // Only compaction writes these messages while the disk is full.
      torn = full && length > 1000 && Buffer.from(b.subarray(at, at + length)).includes('work.x');
      return writeSync(fd, b, at, torn ? length >> 1 : length, position);
    }) as typeof writeSync;
    await restart({ write, segmentBytes: 50_000, maxBytes: 10_000_000 });
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(0, 0, consumer.session);
    shards[0].consuming.leave(consumer.session, mailbox);
    const busy = open(0, 'busy');
    const { mailbox: other } = await groupOn(0, 0, busy.session, {}, 'busy.*');
    // Enough messages that most of them are packed.
    const ids = Array.from({ length: 3000 }, (_, i) => `${i}`);
    for (const id of ids) {
      assured(0, publisher.session, 'work.x', id);
      if (Number(id) % 100 === 99) run();
    }
    const files = (): number => readdirSync(journalDir(pair.dataDir, 0)).length;
    const texts = (): string[] => {
      const { home } = shards[0].table.named(`group:${group}:work.*`)!;
      return [...home!.mailbox.entries()].map(({ bytes, end, offset }) =>
        Buffer.from(bytes.subarray(end - ids[offset - 1].length, end)).toString(),
      );
    };
    const cycle = (n: number): void => {
      assured(0, publisher.session, 'busy.x', `x${n}`, 10_000);
      shards[0].exchange.endCycle();
      ack(0, busy.session, other, busy.subscriber.got.at(-1)!.offset);
    };
    full = true;
    for (let i = 0; i < 300 && refused === 0; i++) cycle(i);
    assert.ok(refused > 0);
    const most = files();
    full = false;
    shards[0].mailboxes.check();
    // Counts the messages that recovery would find if the process were killed now.
    const found = (): number => {
      const dir = join(pair.dataDir, 'copy');
      cpSync(journalDir(pair.dataDir, 0), dir, { recursive: true });
      const journal = new Journal({ dir, fsync: 'never', maxBytes: 1_000_000 });
      const restorer = new Restorer();
      journal.open(restorer, () => {});
      journal.close();
      rmSync(dir, { recursive: true });
      const home = [...restorer.mailboxes()].find(({ record }) => record.name.startsWith(`group:${group}:`));
      return [...home!.entries].length;
    };
    for (let i = 0; i < 40; i++) {
      cycle(1000 + i);
      assert.equal(found(), ids.length);
    }
    await runUntil(() => shards[0].exchange.chores.isIdle);
    assert.equal(found(), ids.length);
    assert.ok(files() <= most + 1, `${files()} files after ${most}`);
    assert.deepEqual(texts(), ids);
    await restart();
    assert.deepEqual(texts(), ids);
  });

  it('know the id of a waiting message after compaction and a restart', async () => {
    await restart({ segmentBytes: 50_000, maxBytes: 10_000_000 });
    const { session } = open(0, 'p');
    const { group } = await groupOn(0, 0, session, { prefetch: 0 });
    const busy = open(0, 'busy');
    const { mailbox } = await groupOn(0, 0, busy.session, {}, 'busy.*');
    const messages = () => [...shards[0].table.named(`group:${group}:work.*`)!.home!.mailbox.entries()];
    assured(0, session, 'work.x', 'waits');
    run();
    const [{ segment }] = messages();
    for (let n = 0; messages()[0].segment === segment; n++) {
      assured(0, session, 'busy.x', `x${n}`, 10_000);
      await runUntil(() => busy.subscriber.got.length > n);
      ack(0, busy.session, mailbox, busy.subscriber.got[n].offset);
    }
    await runUntil(() => shards[0].exchange.chores.isIdle);
    await restart();
    const again = open(0, 'p');
    assured(0, again.session, 'work.x', 'waits');
    run();
    assert.deepEqual([again.subscriber.stored.length, messages().length], [1, 1]);
  });

  it('accept and count an ack after the lease, and keep it across a restart', async () => {
    const publisher = open(0, 'p');
    const slow = open(0, 'slow');
    const { mailbox, group } = await groupOn(0, 0, slow.session, {
      prefetch: 1,
      lease: 100,
      retryBase: 60_000,
      retryCap: 60_000,
    });
    assured(0, publisher.session, 'work.x', 'a');
    run();
    const { offset } = slow.subscriber.got[0];
    const { counters } = shards[0].exchange;
    await runUntil(() => shards[0].table.find(mailbox)?.home?.mailbox.overdue === 1);
    ack(0, slow.session, mailbox, offset, 1);
    run();
    shards[0].mailboxes.check();
    assert.deepEqual([counters[C.mailboxAcks], counters[C.mailboxMessages]], [1, 0]);
    await restart();
    const next = open(0, 'next');
    await consume(0, next.session, group, 'work.*');
    run();
    assert.deepEqual(next.subscriber.got, []);
  });

  it('keep in-flight messages for their consumer after a restart, but not returned ones', async () => {
    const publisher = open(0, 'p');
    const consumer = open(1, 'c');
    const { mailbox, group } = await groupOn(0, 1, consumer.session);
    for (const id of ['a', 'b']) assured(0, publisher.session, 'work.x', id);
    run();
    ack(1, consumer.session, mailbox, consumer.subscriber.got[0].offset, NOT_BEGUN);
    await restart();
    const next = open(0, 'next');
    await consume(0, next.session, group, 'work.*');
    run();
    assert.deepEqual(next.subscriber.texts, ['a']);
  });

  it('retry a failed message after its backoff, without a periodic check', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { mailbox } = await groupOn(0, 0, consumer.session, { lease: 100 });
    assured(0, publisher.session, 'work.x', 'a');
    run();
    const nack = nackPayload(mailbox, consumer.subscriber.got[0].offset, 'no');
    shards[0].delivery.nack(consumer.session, nack, 0, nack.length);
    // The lease also ends without a check.
    await runUntil(() => consumer.subscriber.got.length >= 3);
    assert.deepEqual(
      consumer.subscriber.got.map(({ attempt }) => attempt),
      [1, 2, 3],
    );
  });
});
