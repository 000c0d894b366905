import assert from 'node:assert/strict';
import { writeSync } from 'node:fs';
import type { MailboxPage, MailboxSummary } from '../../../../../lib/mailbox.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { spec, twoShards } from '../../two-shards.js';

describe('MailboxAdmin on two shards', () => {
  const { restart, lose, revive, run, answered, open, consume, groupOn, assured, nack, shards, wires } =
    twoShards();

  async function listed(slot: number, limit = 100, kind: string | null = null): Promise<MailboxSummary[]> {
    const all: MailboxSummary[] = [];
    let cursor: string | null = null;
    do {
      const page: MailboxPage = await answered(shards[slot].mailboxAdmin.list(kind, cursor, limit));
      assert.ok(page.mailboxes.length <= limit);
      assert.deepEqual(page.missing, []);
      all.push(...page.mailboxes);
      cursor = page.cursor;
    } while (cursor !== null);
    return all;
  }

  for (const home of [0, 1])
    it(`shows the messages and consumers of a mailbox from any shard: mailbox on ${home}`, async () => {
      const before = Date.now();
      const { session } = open(0, 'c');
      const { group, mailbox } = await groupOn(home, 0, session, { prefetch: 2 });
      for (const id of ['a', 'b', 'c', 'd', 'e']) assured(0, session, 'work.x', id);
      run();
      const name = `group:${group}:work.*`;
      const { node } = shards[0].exchange.settings;
      for (const slot of [0, 1]) {
        const [{ oldest, bytes, ...rest }] = (await listed(slot)).filter((one) => one.name === name);
        assert.ok(oldest !== null && oldest >= before && oldest <= Date.now());
        assert.ok(bytes > 5 * 40);
        const place = { name, kind: 'group', pattern: 'work.*', node, shard: home };
        assert.deepEqual(rest, { ...place, waiting: 3, unacked: 2, consumers: 1, unusedSince: null });
      }
      shards[0].consuming.leave(session, mailbox);
      run();
      const [left] = (await listed(1)).filter((one) => one.name === name);
      assert.deepEqual([left.waiting, left.unacked, left.consumers], [5, 0, 0]);
      assert.ok(left.unusedSince !== null && left.unusedSince >= before);
    });

  it('reports how many waiting messages are not due yet', async () => {
    const { session, subscriber } = open(0, 'c');
    const { group, mailbox } = await groupOn(1, 0, session);
    assured(0, session, 'work.x', 'tomorrow', 0, { delay: 86_400_000 });
    assured(0, session, 'work.x', 'put off');
    run();
    nack(0, session, mailbox, subscriber.got[0].offset, '429', 3_600_000);
    const [{ waiting, delayed, oldest }] = (await listed(0)).filter(({ name }) =>
      name.includes(`:${group}:`),
    );
    assert.deepEqual([waiting, delayed, oldest], [2, 2, null]);
  });

  it('keeps a mailbox until the disk has room for its dead letters', async () => {
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (Buffer.from(b.buffer, b.byteOffset + at, length).includes('"cause"'))
        throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    await restart({ write });
    const { session, subscriber } = open(0, 'c');
    const { group, mailbox } = await groupOn(0, 0, session, { maxAttempts: 1 });
    assured(0, session, 'work.x', 'a');
    run();
    nack(0, session, mailbox, subscriber.got[0].offset, 'no');
    shards[0].consuming.leave(session, mailbox);
    run();
    await assert.rejects(answered(shards[0].mailboxAdmin.remove(`group:${group}:work.*`, false)), {
      code: 'MAILBOX_IN_USE',
    });
    // Kill the shards, so that pending writes never reach the disk.
    const killed = shards.splice(0);
    wires.cut();
    await restart();
    const left = shards.map(({ mailboxes: { letters }, table, exchange }) => {
      const homes = [...table.inSlot(exchange.settings.slot)].map(({ home }) => home?.mailbox.messages ?? 0);
      return exchange && letters.size + homes.reduce((sum, one) => sum + one, 0);
    });
    assert.deepEqual(left, [1, 0]);
    for (const { mailboxes } of killed) mailboxes.close();
  });

  it('lists the mailboxes of all shards by name, across several pages', async () => {
    const { session } = open(0, 'c');
    const pattern = `${'x'.repeat(200)}.*`;
    for (let i = 0; i < 300; i++) await consume(0, session, `g${i}`, pattern);
    const own = { kind: 'agent' as const, pattern: '_agent.c' };
    await answered(shards[0].consuming.consume(session, spec(session, 'c', '', own)));
    const names = Array.from({ length: 300 }, (_, i) => `group:g${i}:${pattern}`);
    for (const limit of [7, 100, 500]) {
      const found = await listed(1, limit);
      assert.deepEqual(
        found.map(({ name }) => name),
        ['agent:c', ...names.sort()],
      );
      assert.deepEqual([...new Set(found.map(({ shard }) => shard))].sort(), [0, 1]);
    }
    assert.deepEqual(
      (await listed(0, 100, 'agent')).map(({ name }) => name),
      ['agent:c'],
    );
  });

  for (const home of [0, 1])
    it(`permanently removes an unused mailbox, and its messages with force: mailbox on ${home}`, async () => {
      await restart({ maxBytes: 3000 });
      const publisher = open(0, 'p');
      const consumer = open(0, 'c');
      const { group, mailbox } = await groupOn(home, 0, consumer.session);
      const name = `group:${group}:work.*`;
      const { mailboxAdmin } = shards[0];
      const remove = (force: boolean) => answered(mailboxAdmin.remove(name, force));
      for (const id of ['a', 'b']) assured(0, publisher.session, 'work.x', id, 1000);
      run();
      await assert.rejects(remove(true), { code: 'MAILBOX_IN_USE', message: /^c consumes from the mailbox/ });
      shards[0].consuming.leave(consumer.session, mailbox);
      run();
      await assert.rejects(remove(false), { code: 'MAILBOX_IN_USE', message: /messages \(2\)/ });
      assured(0, publisher.session, 'work.x', 'full', 1000);
      run();
      assert.deepEqual(publisher.subscriber.refused, ['full: JOURNAL_FULL']);

      assert.deepEqual(await remove(true), { name, purged: 2 });
      assert.equal(shards[home].exchange.counters[C.mailboxPurged], 2);
      assert.equal(shards[home].mailboxes.letters.size, 0);
      await assert.rejects(remove(true), { code: 'NOT_FOUND' });
      run();
      for (const { table } of shards) assert.equal(table.named(name), undefined);
      assured(0, publisher.session, 'work.x', 'late');
      run();
      assert.equal(publisher.subscriber.refused.at(-1), 'late: NO_MAILBOX');

      // The room is free for other mailboxes, and a new consumer creates the mailbox again.
      consumer.subscriber.got.length = 0;
      await consume(0, consumer.session, group, 'work.*');
      for (const id of ['c', 'd']) assured(0, publisher.session, 'work.x', id, 1000);
      run();
      assert.deepEqual(
        consumer.subscriber.texts.map((text) => text.trim()),
        ['c', 'd'],
      );
      shards[0].consuming.leave(consumer.session, shards[0].table.named(name)!.notice.handle);
      run();
      assert.equal((await remove(true)).purged, 2);
      await restart();
      assert.ok((await listed(0)).every((one) => one.name !== name));
    });

  it('remembers when the last consumer left, even across a restart', async () => {
    const [gone, there] = [open(0, 'gone'), open(0, 'there')];
    const left = await groupOn(0, 0, gone.session);
    const used = await groupOn(0, 0, there.session, {}, 'other.*');
    shards[0].consuming.leave(gone.session, left.mailbox);
    run();
    const sinceOf = async ({ group }: { group: string }, pattern: string): Promise<number | null> =>
      (await listed(0)).find(({ name }) => name === `group:${group}:${pattern}`)!.unusedSince;
    const since = await sinceOf(left, 'work.*');
    assert.equal(await sinceOf(used, 'other.*'), null);
    const before = Date.now();
    while (Date.now() === before) await Promise.resolve();
    // Kill the shard, so that no consumer says goodbye.
    lose(0);
    await revive(0);
    assert.equal(await sinceOf(left, 'work.*'), since);
    assert.ok((await sinceOf(used, 'other.*'))! > before);
  });

  it('names the shard that does not answer', async () => {
    const { session } = open(0, 'c');
    const { group } = await groupOn(1, 0, session);
    lose(1);
    const { missing } = await answered(shards[0].mailboxAdmin.list(null, null, 10));
    assert.deepEqual(missing, ['1']);
    await assert.rejects(answered(shards[0].mailboxAdmin.remove(`group:${group}:work.*`, true)), {
      code: 'MAILBOX_UNAVAILABLE',
    });
  });
});
