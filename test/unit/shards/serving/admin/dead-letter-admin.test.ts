import assert from 'node:assert/strict';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { mock } from 'node:test';
import type { LetterCount, LetterPage } from '../../../../../lib/dead-letter.js';
import { HEADER_SIZE } from '../../../../../lib/wire/frame.js';
import { RecordKind } from '../../../../../shards/base/links/links.js';
import { journalDir } from '../../../../../shards/stored/journal/directory.js';
import { takeAlone } from '../../../../../shards/stored/mailboxes/mailbox-writer.js';
import { noticesOf } from '../../notices.js';
import { ALL, addLetter, EVERY, type TestAgent, twoShards } from '../../two-shards.js';

describe('dead letters on two shards', () => {
  const pair = twoShards();
  const {
    begin,
    restart,
    lose,
    run,
    runUntil,
    answered,
    open,
    consume,
    groupOn,
    assured,
    nack,
    kill,
    shards,
    wires,
  } = pair;

  for (const op of ['replay', 'purge'] as const) {
    it(`${op} in small batches, and each letter only once for two concurrent requests`, async () => {
      const { session, subscriber } = open(0, 'c');
      const { group } = await groupOn(0, 0, session, { prefetch: 0 });
      const ids = Array.from({ length: 200 }, (_, i) => `${i}`);
      for (const id of ids) assured(0, session, 'work.x', id, 0, { ttl: 1 });
      const { mailboxes, deadLetterAdmin } = shards[0];
      await pair.runUntil(() => {
        mailboxes.check();
        return mailboxes.letters.size === ids.length;
      });
      const asked = Promise.all([1, 2].map(() => deadLetterAdmin[op]({ filter: EVERY, cursor: null })));
      for (let left = ids.length; left > 0; left = mailboxes.letters.size) {
        await new Promise((resolve) => setImmediate(resolve));
        assert.ok(left - mailboxes.letters.size <= 64);
      }
      const [first, second] = await answered(asked);
      assert.equal(first.done + second.done, ids.length);
      await pair.consume(0, session, group, 'work.*', { prefetch: ids.length });
      run();
      assert.deepEqual(subscriber.texts, op === 'replay' ? ids : []);
    });
  }

  for (const home of [0, 1]) {
    it(`arise from repeated failures, and any shard shows and replays them: mailbox on ${home}`, async () => {
      const publisher = open(1, 'p');
      const consumer = open(0, 'c');
      const { mailbox } = await groupOn(home, 0, consumer.session);
      assured(1, publisher.session, 'work.x', 'doomed');
      run();
      await kill(0, consumer.session, mailbox, 'out\n of paper');
      assert.equal(consumer.subscriber.got.length, 5);
      assert.equal(shards[home].mailboxes.letters.size, 1);

      const { deadLetterAdmin } = shards[1];
      const page = await answered(deadLetterAdmin.list({ ...EVERY, pattern: 'work.*' }, null, 10));
      assert.deepEqual([page.letters.length, page.cursor, page.missing], [1, null, []]);
      const [{ id, kind, cause, from, topic, failures, reason }] = page.letters;
      assert.deepEqual([kind, cause, from, topic, failures], ['unknown-error', 'attempts', 'p', 'work.x', 5]);
      assert.equal(reason, 'out  of paper');
      const letter = await answered(deadLetterAdmin.show(id));
      assert.deepEqual([letter.data, letter.messageId, letter.lives], ['doomed', 'doomed', []]);
      assert.deepEqual(
        letter.attempts.map(({ consumer: who, outcome }) => `${who} ${outcome}`),
        Array.from({ length: 5 }, () => 'c nack'),
      );

      // The journal holds exactly what was shown, so a crash changes nothing.
      assert.deepEqual(await answered(deadLetterAdmin.replay({ id })), {
        done: 1,
        refused: [],
        cursor: null,
        missing: [],
      });
      run();
      assert.equal(shards[home].mailboxes.letters.size, 0);
      assert.deepEqual(
        consumer.subscriber.got.slice(5).map(({ text, attempt, repeated }) => [text, attempt, repeated]),
        [['doomed', 1, true]],
      );
      consumer.subscriber.got.splice(0, 5);
      await kill(0, consumer.session, mailbox, 'again');
      const [again] = (await answered(deadLetterAdmin.list(EVERY, null, 10))).letters;
      const twice = await answered(deadLetterAdmin.show(again.id));
      assert.deepEqual([twice.failures, twice.reason], [5, 'again']);
      assert.deepEqual(
        twice.lives.map(({ cause: why, failures: times, attempts }) => [why, times, attempts.at(-1)?.reason]),
        [['attempts', 5, 'out  of paper']],
      );
      await answered(deadLetterAdmin.replay(ALL));
      run();
      consumer.subscriber.got.splice(0, 5);
      await kill(0, consumer.session, mailbox, 'never');
      const [last] = (await answered(deadLetterAdmin.list(EVERY, null, 10))).letters;
      const { lives } = await answered(deadLetterAdmin.show(last.id));
      assert.deepEqual(
        lives.map(({ attempts }) => attempts.at(-1)?.reason),
        ['out  of paper', 'again'],
      );
      assert.equal(
        (await answered(deadLetterAdmin.purge({ filter: { ...EVERY, kind: 'unknown-error' }, cursor: null })))
          .done,
        1,
      );
      assert.deepEqual((await answered(deadLetterAdmin.list(EVERY, null, 10))).letters, []);
      await assert.rejects(answered(deadLetterAdmin.show(id)), { code: 'NOT_FOUND' });
      await assert.rejects(answered(deadLetterAdmin.replay({ id: '7-1' })), { code: 'NOT_FOUND' });
    });
  }

  it('can be published again with the same id after a purge, even after a restart', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(0, 0, consumer.session);
    const publish = (id: string): void => {
      assured(0, publisher.session, 'work.x', id, 0, { retry: { maxAttempts: 1, base: 1, cap: 1 } });
      run();
    };
    for (const id of ['a', 'b']) {
      publish(id);
      nack(0, consumer.session, mailbox, consumer.subscriber.got.at(-1)!.offset, 'no address');
    }
    assert.equal((await answered(shards[1].deadLetterAdmin.purge(ALL))).done, 2);
    publish('a');
    assert.deepEqual(consumer.subscriber.texts, ['a', 'b', 'a']);
    await restart();
    const [again, worker] = [open(0, 'p'), open(0, 'c')];
    await consume(0, worker.session, group, 'work.*');
    run();
    for (const id of ['a', 'b']) assured(0, again.session, 'work.x', id);
    run();
    assert.deepEqual(worker.subscriber.texts, ['a', 'b'], 'the first was waiting, and is not stored twice');
  });

  it('survive a shard restart, with their attempts and earlier lives', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { mailbox } = await groupOn(1, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    run();
    await kill(0, consumer.session, mailbox, 'first');
    const [{ id }] = (await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10))).letters;
    await answered(shards[0].deadLetterAdmin.replay({ id }));
    run();
    nack(0, consumer.session, mailbox, consumer.subscriber.got[5].offset, 'second');
    shards[1].mailboxes.cycle();

    // Kill the shard, so that it closes nothing.
    lose(1);
    const { missing } = await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10));
    assert.deepEqual(missing, ['1']);
    await assert.rejects(answered(shards[0].deadLetterAdmin.show(id)), { code: 'MAILBOX_UNAVAILABLE' });
    const dead = shards[1];
    shards[1] = begin(1, 2);
    consumer.subscriber.got.length = 0;
    await shards[1].start([]);
    run();
    await kill(0, consumer.session, mailbox, 'third');
    dead.mailboxes.close();
    const [letter] = (await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10))).letters;
    const { attempts, lives } = await answered(shards[0].deadLetterAdmin.show(letter.id));
    assert.deepEqual(
      attempts.map(({ reason }) => reason),
      ['second', 'third', 'third', 'third', 'third'],
    );
    assert.deepEqual(lives.length, 1);
  });

  it('do not wait out their delay again after a replay and a restart', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { mailbox } = await groupOn(0, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a', 0, { delay: 1000 });
    await runUntil(() => consumer.subscriber.got.length > 0);
    await kill(0, consumer.session, mailbox, 'no');
    shards[0].consuming.leave(consumer.session, mailbox);
    assert.equal((await answered(shards[0].deadLetterAdmin.replay(ALL))).done, 1);
    await restart();
    const [home] = noticesOf(shards[0]).map(({ name }) => shards[0].table.named(name)!.home!);
    assert.deepEqual([home.mailbox.waiting, home.mailbox.delayed], [1, 0]);
  });

  it('arise from a message damaged on a link, and its publisher is told to retry', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    await groupOn(1, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    for (const shard of shards) shard.exchange.endCycle();
    const [record] = wires.queues[1].flat().filter(({ kind }) => kind === RecordKind.assured);
    record.bytes[record.bytes.length - 1] ^= 1;
    run();
    assert.deepEqual(publisher.subscriber.refused, ['a: CHECKSUM_MISMATCH']);
    assert.deepEqual(consumer.subscriber.got, []);
    const [{ id, kind }] = (await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10))).letters;
    assert.equal(kind, 'message-corruption');
    const refused = [{ id, code: 'CHECKSUM_MISMATCH' }];
    assert.deepEqual(await answered(shards[0].deadLetterAdmin.replay({ id })), {
      done: 0,
      refused,
      cursor: null,
      missing: [],
    });
    assured(0, publisher.session, 'work.x', 'a');
    run();
    assert.deepEqual(publisher.subscriber.stored, ['a=1']);
  });

  it('keep a message that crashed its shard twice as poison, and ignore its repeats', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    await groupOn(1, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    for (const shard of shards) shard.exchange.endCycle();
    const [path] = wires.queues[1].filter((items) => items.some(({ kind }) => kind === RecordKind.assured));
    const [{ bytes }] = path.splice(
      path.findIndex(({ kind }) => kind === RecordKind.assured),
      1,
    );
    const crashCount = { step: 0 };
    const { mock: take } = mock.method(shards[1].mailboxes.writer, 'take', () => {
      throw new Error('it dies');
    });
    assert.throws(() => takeAlone(shards[1].mailboxes, 0, bytes, 0, bytes.length, crashCount), /it dies/);
    take.restore();
    takeAlone(shards[1].mailboxes, 0, bytes, 0, bytes.length, crashCount);
    // The publisher has heard that the shard is gone.
    shards[0].assured.peerLost(1);
    assert.deepEqual(publisher.subscriber.refused, ['a: MAILBOX_UNAVAILABLE']);
    assured(0, publisher.session, 'work.x', 'a');
    run();
    assert.deepEqual([publisher.subscriber.stored, consumer.subscriber.got], [['a=1'], []]);
    const [{ kind, cause, topic, id }] = (await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10)))
      .letters;
    assert.deepEqual([kind, cause, topic], ['poison-message', 'crash', 'work.x']);
    assert.equal((await answered(shards[0].deadLetterAdmin.show(id))).data, 'a');
  });

  it('arise only from the damaged messages when the journal loses a byte', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(1, 0, consumer.session);
    shards[0].consuming.leave(consumer.session, mailbox);
    run();
    for (const id of ['before', 'first', 'second', 'behind']) {
      assured(0, publisher.session, 'work.x', id, 50);
      if (id !== 'first') run();
    }
    lose(1);
    shards[1].mailboxes.close();
    const dir = journalDir(pair.dataDir, 1);
    const file = join(
      dir,
      readdirSync(dir)
        .filter((name) => name.endsWith('.journal'))
        .at(-1)!,
    );
    const bytes = readFileSync(file);
    const at = bytes.indexOf('second ');
    assert.ok(at > 0);
    bytes[at + 20] ^= 1;
    writeFileSync(file, bytes);
    shards[1] = begin(1, 2);
    await shards[1].start([]);
    run();
    await consume(0, consumer.session, group, 'work.*');
    run();
    const texts = consumer.subscriber.texts.map((text) => text.trim());
    assert.deepEqual(texts, ['before', 'first', 'behind']);
    const { letters } = await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10));
    assert.deepEqual(
      letters.map(({ kind, topic, from }) => [kind, topic, from]),
      [['message-corruption', 'work.x', 'p']],
    );
  });

  it('hold messages that exceed a lowered maxPayload, and replay them once it is raised', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group } = await groupOn(1, 0, consumer.session);
    shards[0].sessions.lost(consumer.session, false);
    for (const size of [60_000, 15_000]) assured(0, publisher.session, 'work.x', `${size}`, size);
    run();
    await restart({}, { maxPayload: 16 * 1024 });
    const small = open(0, 'c');
    await consume(0, small.session, group, 'work.*');
    run();
    const texts = ({ subscriber }: TestAgent): string[] => subscriber.texts.map((text) => text.trim());
    assert.deepEqual(texts(small), ['15000']);
    const [{ id, kind, cause, size }] = (await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10)))
      .letters;
    assert.deepEqual([kind, cause, size > 60_000], ['unknown-error', 'too-large', true]);
    const { done, refused } = await answered(shards[0].deadLetterAdmin.replay({ id }));
    assert.deepEqual([done, refused], [0, [{ id, code: 'PAYLOAD_TOO_LARGE' }]]);
    await restart();
    const large = open(0, 'c');
    await consume(0, large.session, group, 'work.*');
    assert.equal((await answered(shards[0].deadLetterAdmin.replay({ id }))).done, 1);
    run();
    assert.deepEqual(texts(large), ['15000', '60000']);
  });

  it('go to all matching mailboxes if theirs was removed, and stay if none matches', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { group, mailbox } = await groupOn(1, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    run();
    await kill(0, consumer.session, mailbox, 'no paper');
    const [{ id }] = (await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10))).letters;
    shards[0].consuming.leave(consumer.session, mailbox);
    await answered(shards[0].mailboxAdmin.remove(`group:${group}:work.*`, true));
    await runUntil(() => noticesOf(shards[1]).length === 0);
    const { done, refused } = await answered(shards[0].deadLetterAdmin.replay({ id }));
    assert.deepEqual([done, refused], [0, [{ id, code: 'NO_MAILBOX' }]]);
    const heirs = [open(0, 'h0'), open(1, 'h1')];
    // One mailbox on each shard.
    const first = await groupOn(0, 0, heirs[0].session);
    const second = await groupOn(1, 1, heirs[1].session, {}, 'work.**');
    assert.notEqual(first.mailbox >>> 24, second.mailbox >>> 24);
    assert.equal((await answered(shards[0].deadLetterAdmin.replay({ id }))).done, 1);
    run();
    for (const { subscriber } of heirs)
      assert.deepEqual(
        subscriber.got.map(({ text, attempt, repeated }) => [text, attempt, repeated]),
        [['a', 1, true]],
      );
    assert.deepEqual((await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10))).letters, []);
    // The message still carries its earlier life.
    await kill(1, heirs[1].session, second.mailbox, 'never');
    const [again] = (await answered(shards[0].deadLetterAdmin.list(EVERY, null, 10))).letters;
    assert.equal((await answered(shards[0].deadLetterAdmin.show(again.id))).lives.length, 1);
  });

  it('are replayed once by a replay of all, even if each dies again at once', async () => {
    const names: string[] = [];
    for (const home of [0, 1]) {
      const { group } = await groupOn(home, 0, open(0, `c${home}`).session);
      names.push(`group:${group}:work.*`);
    }
    const homes = names.map((name, slot) => shards[slot].table.named(name)!.home!);
    const { session } = open(0, 'p');
    for (const { mailbox, consumers } of homes)
      for (const consumer of consumers.values()) mailbox.detach(consumer, null, 0);
    for (let i = 0; i < 2500; i++) assured(0, session, 'work.x', `${i}`);
    run();
    const die = (): void => {
      for (const [slot, home] of homes.entries()) {
        for (const entry of [...home.mailbox.entries()]) {
          home.mailbox.withdraw(entry);
          home.onDead(entry, 'expired');
        }
        while (home.dying > 0) shards[slot].mailboxes.cycle();
      }
    };
    die();
    let done = 0;
    let cursor: string | null = null;
    do {
      const count: LetterCount = await answered(shards[0].deadLetterAdmin.replay({ filter: EVERY, cursor }));
      done += count.done;
      cursor = count.cursor;
      die();
    } while (cursor !== null);
    assert.equal(done, 5000);
  });

  it('are replayed once when two requests replay them concurrently', async () => {
    const publisher = open(0, 'p');
    const consumer = open(0, 'c');
    const { mailbox } = await groupOn(1, 0, consumer.session);
    assured(0, publisher.session, 'work.x', 'a');
    run();
    await kill(0, consumer.session, mailbox, 'no');
    consumer.subscriber.got.length = 0;
    const { deadLetterAdmin } = shards[0];
    const counts = await answered(Promise.all([deadLetterAdmin.replay(ALL), deadLetterAdmin.replay(ALL)]));
    run();
    assert.deepEqual(
      counts.map(({ done }) => done),
      [1, 0],
    );
    assert.equal(consumer.subscriber.got.length, 1);
  });

  it('are listed across all shards in one order, newest first', async () => {
    const consumer = open(0, 'c');
    for (const home of [0, 1]) await groupOn(home, 0, consumer.session);
    const publisher = open(0, 'p');
    for (let i = 0; i < 7; i++) assured(0, publisher.session, 'work.x', `m${i}`);
    run();
    for (const shard of shards) {
      for (const { handle } of noticesOf(shard)) {
        const home = shard.table.find(handle)?.home ?? null;
        if (home === null) continue;
        for (const entry of [...home.mailbox.entries()]) {
          home.mailbox.withdraw(entry);
          home.onDead(entry, 'expired');
        }
      }
      shard.mailboxes.cycle();
    }
    const all: string[] = [];
    let cursor: string | null = null;
    do {
      const page: LetterPage = await answered(shards[1].deadLetterAdmin.list(EVERY, cursor, 3));
      assert.ok(page.letters.length <= 3);
      all.push(...page.letters.map(({ id }) => id));
      cursor = page.cursor;
    } while (cursor !== null);
    assert.equal(all.length, 14);
    assert.equal(new Set(all).size, 14);
    const numbers = all.map((id) => Number(id.split('-')[1]));
    assert.deepEqual(
      numbers,
      numbers.toSorted((a, b) => b - a),
    );
    await assert.rejects(shards[0].deadLetterAdmin.list(EVERY, 'nonsense', 3), { code: 'BAD_OPTION' });
  });

  it('stay in order when one shard returns a short page', async () => {
    const die = (slot: number, count: number): void => {
      for (let i = 0; i < count; i++)
        addLetter(shards[slot], 'agent:a', 't'.repeat(200), new Uint8Array(HEADER_SIZE));
    };
    die(1, 1);
    const first = Date.now();
    while (Date.now() === first) await Promise.resolve();
    // These letters do not fit into one answer.
    die(0, 300);
    const seen: string[] = [];
    let cursor: string | null = null;
    let pages = 0;
    do {
      const page: LetterPage = await answered(shards[1].deadLetterAdmin.list(EVERY, cursor, 500));
      seen.push(...page.letters.map(({ id }) => id));
      cursor = page.cursor;
      pages++;
    } while (cursor !== null);
    assert.ok(pages > 1);
    assert.equal(seen.length, 301);
    assert.ok(seen.at(-1)?.startsWith('1-'));
  });
});
