import assert from 'node:assert/strict';
import { readdirSync, writeSync } from 'node:fs';
import { mock } from 'node:test';
import type { BrokerConfig } from '../../../../../lib/config/index.js';
import type { LetterFilter } from '../../../../../lib/dead-letter.js';
import { NO_RETRY } from '../../../../../lib/wire/delivery.js';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { journalDir } from '../../../../../shards/stored/journal/directory.js';
import type { JournalSettings } from '../../../../../shards/stored/journal/journal.js';
import type { Home } from '../../../../../shards/stored/mailboxes/home.js';
import { frameOf } from '../../cluster.js';
import { ALL, addLetter, EVERY, type TestAgent, twoShards } from '../../two-shards.js';
import { publishFrames } from '../../wires.js';

const MIB = 1024 * 1024;
const DAY = 86_400_000;

describe('the dead letters of a shard', () => {
  const pair = twoShards();
  const { restart, run, runUntil, answered, open, consume, groupOn, assured, nack, ack, shards, blocks } =
    pair;
  let publisher: TestAgent;
  let consumer: TestAgent;
  let group: string;
  let mailbox: number;
  let home: Home;
  afterEach(() => mock.restoreAll());

  /** Starts the node again, with a group on shard 0. */
  async function begin(
    journal: Partial<JournalSettings> = {},
    config: Partial<BrokerConfig> = {},
    options = {},
  ): Promise<void> {
    await restart(journal, { breakerFailures: 100, ...config });
    [publisher, consumer] = [open(0, 'p'), open(0, 'c')];
    ({ group, mailbox } = await groupOn(0, 0, consumer.session, options));
    home = shards[0].table.find(mailbox)!.home!;
  }

  function publish(id: string, size = 0, extra = {}): void {
    assured(0, publisher.session, 'work.x', id, size, extra);
    run();
  }

  function rejectLast(): void {
    nack(0, consumer.session, mailbox, consumer.subscriber.got.at(-1)!.offset, 'no', NO_RETRY);
  }

  function fail(id: string, size = 0): void {
    publish(id, size);
    rejectLast();
  }

  function checkUntil(holds: () => boolean): Promise<void> {
    return runUntil(() => {
      shards[0].mailboxes.check();
      return holds();
    });
  }

  /** The texts of the letters, oldest first. */
  async function texts(filter: Partial<LetterFilter> = {}): Promise<string[]> {
    const admin = shards[0].deadLetterAdmin;
    const { letters } = await answered(admin.list({ ...EVERY, ...filter }, null, 500));
    const shown: string[] = [];
    for (const { id } of letters) shown.unshift(String((await answered(admin.show(id))).data).trim());
    return shown;
  }

  const count = (): number => shards[0].mailboxes.letters.size;

  it('come back whole and under the same ids after a restart', async () => {
    await begin();
    // The largest frames leave no room for their letter's note.
    for (const id of ['a', 'b', 'c']) fail(id, 64_900);
    const list = () => answered(shards[0].deadLetterAdmin.list(EVERY, null, 10));
    const before = await list();
    await restart();
    assert.deepEqual([await texts(), await list()], [['a', 'b', 'c'], before]);
    const worker = open(0, 'c');
    await consume(0, worker.session, group, 'work.*', { prefetch: 1 });
    assert.equal((await answered(shards[0].deadLetterAdmin.replay(ALL))).done, 3);
    run();
    assert.deepEqual(worker.subscriber.texts, ['a'.padEnd(64_901)]);
  });

  for (const [limit, config, size] of [
    ['mailboxSize', { mailboxSize: 70_000 }, 20_000],
    ['mailboxMessages', { mailboxMessages: 3 }, 0],
  ] as const)
    it(`make their mailbox refuse new messages at ${limit}, and can still be replayed`, async () => {
      await begin({}, config);
      for (const id of ['a', 'b', 'c']) fail(id, size);
      const { mock: refuse } = mock.method(publisher.subscriber, 'refuse');
      publish('d', size);
      assert.deepEqual(publisher.subscriber.refused, ['d: MAILBOX_FULL']);
      const { message } = refuse.calls[0].arguments[0];
      assert.ok(message!.startsWith(`The mailbox ${home.notice.name} is full.`), message!);
      assert.match(message!, /dead letters.*flowbus dlq/);
      assert.deepEqual(await texts(), ['a', 'b', 'c']);
      assert.equal((await answered(shards[0].deadLetterAdmin.replay(ALL))).done, 3);
      run();
      ack(0, consumer.session, mailbox, consumer.subscriber.got.at(-1)!.offset);
      publish('d', size);
      assert.equal(publisher.subscriber.stored.at(-1), 'd=1');
    });

  it('can be replayed when they fill the journal', async () => {
    await begin({ maxBytes: 100_000 }, {}, { prefetch: 0 });
    for (let i = 0; i < 400; i++) assured(0, publisher.session, 'work.x', `${i}`, 0, { ttl: 1 });
    await checkUntil(() => count() === 400);
    publish('new');
    assert.deepEqual(publisher.subscriber.refused, ['new: JOURNAL_FULL']);
    assert.equal((await answered(shards[0].deadLetterAdmin.replay(ALL))).done, 400);
  });

  it("do not count towards a consumer's maxMessages", async () => {
    await begin({}, {}, { maxMessages: 1 });
    for (const id of ['a', 'b', 'c']) fail(id);
    assert.deepEqual([await texts(), publisher.subscriber.refused], [['a', 'b', 'c'], []]);
  });

  it('drop only letters of live messages at deadLetterSize, oldest first', async () => {
    // Each of the two shards gets half of it.
    await begin({ maxBytes: 64 * MIB }, { deadLetterSize: 16 * MIB });
    const { session } = publisher;
    const frames = new FrameWriter(65_536);
    for (let i = 0; i < 150; i++) {
      fail(`${i}`, 60_000);
      const live = {
        topic: 'work.live',
        sender: session.sender.number,
        from: 'p',
        lane: 2,
        encoding: Encoding.text,
      };
      publishFrames(
        shards[0],
        session,
        frames.publish({ ...live, payload: Buffer.from(`${i}`.padEnd(60_000)) }),
      );
      run();
      rejectLast();
    }
    const numbers = Array.from({ length: 150 }, (_, i) => `${i}`);
    const dropped = blocks[0].counters[C.deadLettersTooMany];
    assert.ok(dropped > 0 && dropped < 15, `${dropped}`);
    assert.deepEqual(await texts({ pattern: 'work.x' }), numbers);
    assert.deepEqual(await texts({ pattern: 'work.live' }), numbers.slice(dropped));
  });

  it('stay for deadLetterAge, also when their mailbox is gone', async () => {
    await begin({}, { mailboxAge: DAY, deadLetterAge: 30 * DAY });
    fail('a', 40_000);
    shards[0].consuming.leave(consumer.session, mailbox);
    const { wall } = shards[0].exchange;
    const diedBy = wall.now();
    const now = mock.method(wall, 'now', () => diedBy + 29 * DAY);
    mock.method(wall, 'follow', () => null);
    await answered(shards[0].mailboxAdmin.remove(`group:${group}:work.*`, true));
    await checkUntil(() => shards[0].table.find(mailbox) === undefined);
    assert.deepEqual(await texts(), ['a']);
    now.mock.mockImplementation(() => diedBy + 30 * DAY);
    await checkUntil(() => shards[0].mailboxes.liveBytes === 0);
    assert.deepEqual([count(), blocks[0].counters[C.deadLettersTooOld]], [0, 1]);
  });

  describe('on a full disk', () => {
    let isFull = false;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      // Records that only remove a message still fit.
      if (isFull && length > 1000)
        throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;

    beforeEach(async () => {
      isFull = false;
      await begin({ write });
      publish('a', 40_000);
      isFull = true;
      rejectLast();
      for (let i = 0; i < 20; i++) {
        shards[0].mailboxes.check();
        run();
      }
      assert.deepEqual([count(), home.dying, consumer.subscriber.got.length], [0, 1, 1]);
    });

    it('are written once it has room', async () => {
      isFull = false;
      await checkUntil(() => home.mailbox.messages === 0);
      assert.deepEqual(await texts(), ['a']);
    });

    it('leave their messages in the journal until then', async () => {
      await restart();
      assert.equal(shards[0].table.named(home.notice.name)!.home!.mailbox.jobs, 1);
    });
  });

  it('take the place of their messages only after the flush, with fsync always', async () => {
    let waiting: (() => void)[] | null = null;
    const sync = (_fd: number, done: (error: Error | null) => void): void => {
      if (waiting === null) queueMicrotask(() => done(null));
      else waiting.push(() => done(null));
    };
    await begin({ fsync: 'always', sync });
    publish('a');
    await runUntil(() => publisher.subscriber.stored.length + consumer.subscriber.got.length === 2);
    const held: (() => void)[] = [];
    waiting = held;
    rejectLast();
    await runUntil(() => held.length > 0);
    assert.equal(home.mailbox.messages, 1);
    waiting = null;
    for (const done of held) done();
    await runUntil(() => home.mailbox.messages === 0);
    assert.equal(count(), 1);
  });

  it('outlast compaction, and free their room when they are purged', async () => {
    await begin({ segmentBytes: 64 * 1024 });
    fail('stays');
    for (let i = 0; i < 20; i++) {
      publish(`${i}`, 50_000);
      ack(0, consumer.session, mailbox, consumer.subscriber.got.at(-1)!.offset);
    }
    await checkUntil(() => !readdirSync(journalDir(pair.dataDir, 0)).includes('0000000001.journal'));
    await restart();
    assert.deepEqual(await texts(), ['stays']);
    await answered(shards[0].deadLetterAdmin.purge(ALL));
    await restart();
    assert.deepEqual([count(), shards[0].mailboxes.liveBytes], [0, 0]);
  });

  it('lie in a box that clients neither see nor reach', async () => {
    await begin();
    fail('a');
    const [{ notice }] = shards[0].mailboxes.letterWriter.boxes;
    const { mailboxAdmin } = shards[0];
    assert.deepEqual((await answered(mailboxAdmin.list('agent', null, 10))).mailboxes, []);
    await assert.rejects(answered(mailboxAdmin.remove(notice.name, true)), { code: 'NOT_FOUND' });
    assured(0, publisher.session, notice.pattern, 'forged');
    run();
    assert.deepEqual(publisher.subscriber.refused, ['forged: NO_MAILBOX']);
    await checkUntil(() => blocks[0].counters[C.deadLetters] === 1);
    assert.equal(blocks[0].counters[C.mailboxBacklog], 0);
  });

  it('are found by mailbox, kind, topic and time', async () => {
    await begin();
    fail('1');
    addLetter(shards[0], 'agent:b', 'x.y.z', frameOf(1, 'x.y.z', 1, 'p', 2, '2'));
    assert.deepEqual(await texts({ mailbox: 'agent:b' }), ['2']);
    assert.deepEqual(await texts({ kind: 'poison-message' }), ['1']);
    assert.deepEqual(await texts({ pattern: 'x.**' }), ['2']);
    assert.deepEqual(await texts({ since: Date.now() - DAY }), ['1', '2']);
    assert.deepEqual(await texts({ since: Date.now() + DAY }), []);
  });

  it('are reported once, by kind, with at most ten mailboxes', () => {
    const { letters } = shards[0].mailboxes;
    assert.equal(letters.takeReport(), null);
    for (const name of ['agent:a', 'agent:b', 'agent:a']) letters.died(name, 'unknown-error');
    letters.died('agent:a', 'poison-message');
    assert.deepEqual(letters.takeReport(), {
      ...{ 'unknown-error': 3, 'poison-message': 1 },
      mailboxes: ['agent:a', 'agent:b'],
    });
    assert.equal(letters.takeReport(), null);
    for (let n = 0; n < 20; n++) letters.died(`agent:${n}`, 'unknown-error');
    assert.equal(Object(letters.takeReport()?.mailboxes).length, 10);
  });
});
