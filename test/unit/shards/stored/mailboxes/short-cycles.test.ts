import assert from 'node:assert/strict';
import { writeSync } from 'node:fs';
import { mock } from 'node:test';
import { NOT_BEGUN, RETRY_AS_USUAL } from '../../../../../lib/wire/delivery.js';
import { TimingWheel } from '../../../../../shards/base/queues/timing-wheel.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import { LOST, SEVERED } from '../../../../../shards/live/control/leaving.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { Journal } from '../../../../../shards/stored/journal/journal.js';
import { EntryBlock } from '../../../../../shards/stored/mailbox-queue/entry-block.js';
import { Home } from '../../../../../shards/stored/mailboxes/home.js';
import { spec, twoShards } from '../../two-shards.js';

const ROOMY = { maxBytes: 100_000_000 };
const CONFIG = { lease: 600_000, backlog: 8 * 1024 * 1024 };

describe('shards with many mailboxes or messages', () => {
  const {
    shards,
    wires,
    restart,
    run,
    runUntil,
    answered,
    open,
    consume,
    groupOn,
    assured,
    ack,
    lose,
    revive,
  } = twoShards();
  beforeEach(() => restart(ROOMY, CONFIG));
  afterEach(() => mock.restoreAll());

  const idle = () => runUntil(() => shards.every(({ exchange }) => exchange.chores.isIdle));
  const total = (cell: number) => shards.reduce((sum, { exchange }) => sum + exchange.counters[cell], 0);
  const homesOf = (slot: number) => [...shards[slot].table.inSlot(slot)].map(({ home }) => home!);
  const consumed = (slot: number) => homesOf(slot).filter(({ consumers }) => consumers.size > 0).length;

  async function check(): Promise<void> {
    for (const { mailboxes } of shards) mailboxes.check();
    await idle();
  }

  /** Ends a cycle of shard 0, in which `ms` pass between two reads of the clock. */
  function endCycleAtPace(ms: number): void {
    const start = performance.now();
    let reads = 0;
    const clock = mock.method(performance, 'now', () => start + ms * reads++);
    shards[0].exchange.endCycle();
    clock.mock.restore();
  }

  function joinMany(session: Session): Promise<number[]> {
    const join = (_: unknown, i: number) =>
      shards[0].consuming.consume(session, spec(session, 'g', `job.${i}`));
    return answered(Promise.all(Array.from({ length: 400 }, join)));
  }

  /** A mailbox on shard 0 without a consumer. */
  async function backlog(topic: string, count: number, size = 0) {
    const { session } = open(0, `maker-${topic}`);
    const { group, mailbox } = await groupOn(0, 0, session, {}, topic);
    shards[0].consuming.leave(session, mailbox);
    const ids = Array.from({ length: count }, (_, i) => `${i}`);
    for (const id of ids) {
      assured(0, session, topic, id, size);
      if (Number(id) % 100 === 0) run();
    }
    run();
    return { group, mailbox, ids, home: shards[0].table.find(mailbox)!.home! };
  }

  it('check no idle mailbox, and keep their gauges right', async () => {
    const { session } = open(0, 'c');
    const [first] = await joinMany(session);
    for (let i = 0; i < 400; i++) assured(0, session, `job.${i}`, `${i}`);
    run();
    await check();
    const weigh = mock.method(Home.prototype, 'weigh');
    await check();
    assert.equal(weigh.mock.callCount(), 0);
    ack(0, session, first, 1);
    await check();
    assert.deepEqual([C.mailboxes, C.mailboxMessages, C.mailboxInFlight].map(total), [400, 399, 399]);
  });

  it('deliver a backlog over several cycles, in order', async () => {
    const { group, ids, home } = await backlog('work', 3000);
    const { session, subscriber } = open(0, 'c');
    const joined = shards[0].consuming.consume(session, spec(session, group, 'work', { prefetch: 3000 }));
    endCycleAtPace(0);
    assert.ok(home.mailbox.inFlight > 1000 && home.mailbox.inFlight < 1500);
    await answered(joined);
    await runUntil(() => subscriber.got.length === 3000);
    assert.deepEqual(subscriber.texts, ids);
  });

  it('deliver less in a cycle if the code is slow', async () => {
    const { group, ids, home } = await backlog('work', 500);
    const { session, subscriber } = open(0, 'c');
    const joined = shards[0].consuming.consume(session, spec(session, group, 'work', { prefetch: 500 }));
    endCycleAtPace(5);
    assert.ok(home.mailbox.inFlight > 0 && home.mailbox.inFlight < 100);
    await answered(joined);
    await runUntil(() => subscriber.got.length === 500);
    assert.deepEqual(subscriber.texts, ids);
  });

  it('deliver as much as a cycle has stored, however slow the code is', async () => {
    const { session, subscriber } = open(0, 'c');
    await groupOn(0, 0, session, { prefetch: 500 });
    for (let i = 0; i < 500; i++) assured(0, session, 'work.x', `${i}`);
    endCycleAtPace(5);
    assert.equal(subscriber.got.length, 500);
  });

  it('share the time for deliveries among the cycles of one pass of the event loop', async () => {
    const { group, home } = await backlog('work', 3000);
    const { session } = open(0, 'c');
    const joined = shards[0].consuming.consume(session, spec(session, group, 'work', { prefetch: 3000 }));
    const delivered = (): number => {
      const before = home.mailbox.inFlight;
      endCycleAtPace(0.5);
      return home.mailbox.inFlight - before;
    };
    const [first, second] = [delivered(), delivered()];
    shards[0].exchange.cycle.pass++;
    const third = delivered();
    assert.ok(first > 200 && second < 100 && third > 200, `${[first, second, third]}`);
    await answered(joined);
  });

  it('deliver from a short mailbox before a round through the long ones', async () => {
    const { session, subscriber } = open(0, 'bystander');
    await groupOn(0, 0, session, {}, 'quick');
    const long = [];
    for (let i = 0; i < 5; i++) long.push(await backlog(`work${i}`, 1100));
    const worker = open(0, 'c').session;
    const joined = long.map(({ group }, i) =>
      shards[0].consuming.consume(worker, spec(worker, group, `work${i}`, { prefetch: 1100 })),
    );
    assured(0, session, 'quick', 'now');
    endCycleAtPace(0);
    assert.deepEqual(subscriber.texts, ['now']);
    await answered(Promise.all(joined));
  });

  it('deliver from a long mailbox while short ones use up each cycle', async () => {
    const { group, home } = await backlog('work', 100);
    const { session } = open(0, 'c');
    await joinMany(session);
    const joined = shards[0].consuming.consume(session, spec(session, group, 'work', { prefetch: 100 }));
    // Each pass has two cycles, and the first one uses up its time.
    for (let pass = 0; pass < 2; pass++) {
      shards[0].exchange.cycle.pass++;
      for (let cycle = 0; cycle < 2; cycle++) {
        for (const other of homesOf(0)) shards[0].mailboxes.touch(other);
        endCycleAtPace(0.5);
      }
    }
    assert.equal(home.mailbox.inFlight, 100);
    await answered(joined);
  });

  it('write a few jobs at once, and many behind the new messages of other sessions', async () => {
    const { session } = open(0, 'c');
    await groupOn(0, 0, session, { prefetch: 100 });
    const queues = (['soon', 'later'] as const).map(
      (name) => mock.method(shards[0].exchange.cycle.flushes, name).mock,
    );
    const publisher = open(1, 'p').session;
    const queuesFor = (count: number): boolean[] => {
      for (const queue of queues) queue.resetCalls();
      for (let i = 0; i < count; i++) assured(1, publisher, 'work.x', `${count}-${i}`);
      run();
      return queues.map(({ calls }) => calls.some((call) => call.arguments[0] === session));
    };
    assert.deepEqual(
      [queuesFor(3), queuesFor(50)],
      [
        [true, false],
        [false, true],
      ],
    );
  });

  it('journal returned messages as ranges', async () => {
    const { group, mailbox, home } = await backlog('work', 500);
    const { session } = open(0, 'c');
    await answered(shards[0].consuming.consume(session, spec(session, group, 'work', { prefetch: 500 })));
    await runUntil(() => home.mailbox.inFlight === 500);
    shards[0].mailboxes.ack(session.sender.number, home.number, 101, 300);
    const taken = mock.method(Journal.prototype, 'taken').mock;
    shards[0].consuming.leave(session, mailbox);
    const ranges = taken.calls.map(({ arguments: [, first, count] }) => `${first} + ${count}`);
    assert.deepEqual(ranges, ['401 + 100', '1 + 100']);
  });

  /** A consumer on shard 0 that holds the first 1,000 of 1,100 messages. */
  async function holder() {
    const made = await backlog('work', 1100);
    const { session } = open(0, 'holder');
    await consume(0, session, made.group, 'work', { prefetch: 1000 });
    await runUntil(() => made.home.mailbox.inFlight === 1000);
    return { ...made, session };
  }

  it('requeue the messages of a consumer over several cycles, and let none overtake them', async () => {
    const { group, mailbox, ids, home, session } = await holder();
    shards[0].consuming.leave(session, mailbox);
    assert.ok(home.mailbox.inFlight > 500);
    const next = open(0, 'next');
    await consume(0, next.session, group, 'work', { prefetch: 1100 });
    await runUntil(() => next.subscriber.got.length === 1100);
    assert.deepEqual(next.subscriber.texts, ids);
  });

  it('finish a requeue before the journal closes', async () => {
    const { mailbox, session } = await holder();
    shards[0].consuming.leave(session, mailbox);
    await restart(ROOMY, CONFIG);
    assert.deepEqual([C.mailboxMessages, C.mailboxInFlight].map(total), [1100, 0]);
  });

  it('count no failure for a released message that is not requeued yet', async () => {
    const { home, session } = await holder();
    const { mailboxes } = shards[0];
    const consumer = home.consumers.get(session.sender.number)!;
    assert.deepEqual([mailboxes.takeAway(home, consumer), mailboxes.takeAway(home, consumer)], [1000, 0]);
    mailboxes.nack(consumer.id, home.number, 1, 'aborted', RETRY_AS_USUAL);
    home.mailbox.due(consumer.leases.head!, performance.now(), Date.now());
    mailboxes.leave(consumer.id, home.number, LOST);
    await idle();
    assert.equal(home.mailbox.inFlight, 0);
    assert.equal([...home.mailbox.entries()].filter(({ failures }) => failures === 0).length, 1100);
  });

  it('purge the messages that are not requeued yet', async () => {
    const { mailbox, home, session } = await holder();
    shards[0].consuming.leave(session, mailbox);
    const removal = shards[0].mailboxAdmin.remove(home.notice.name, true);
    assert.equal(home.mailbox.inFlight, 0);
    assert.equal((await answered(removal)).purged, 1100);
    await check();
    assert.deepEqual([home.mailbox.messages, total(C.mailboxMessages)], [0, 0]);
  });

  it('set only one timer when a consumer reconnects with many messages', async () => {
    const { group, home, session } = await holder();
    const { mailboxes } = shards[0];
    const { number } = session.sender;
    const timers = mock.method(TimingWheel.prototype, 'add').mock;
    mailboxes.leave(number, home.number, SEVERED);
    mailboxes.consume(number, spec(session, group, 'work', { prefetch: 1000 }));
    assert.deepEqual([timers.callCount(), home.consumers.get(number)!.inFlight], [1, 1000]);
  });

  it('check the time after a few nacks, a few declined messages or many acks', async () => {
    const { group, home } = await backlog('work', 16);
    const { session } = open(0, 'c');
    await answered(shards[0].consuming.consume(session, spec(session, group, 'work', { prefetch: 16 })));
    const { exchange, mailboxes, inbound } = shards[0];
    const { number } = session.sender;
    exchange.cycle.work = 0;
    for (let offset = 1; offset <= 8; offset++)
      mailboxes.nack(number, home.number, offset, '', RETRY_AS_USUAL);
    assert.ok(inbound.isClockDue());
    for (let offset = 9; offset <= 16; offset++) mailboxes.ack(number, home.number, offset, NOT_BEGUN);
    assert.ok(inbound.isClockDue());
    mailboxes.ack(number, home.number, 1, 200);
    assert.ok(inbound.isClockDue());
  });

  for (const [reason, fail] of [
    ['lost', () => lose(1)],
    ['silent', () => shards[0].assured.check(shards[0].exchange.now + 60_000)],
  ] as const)
    it(`refuse the publishes for a ${reason} shard over several turns`, async () => {
      const { session, subscriber } = open(0, 'p');
      await groupOn(1, 0, session);
      wires.full = true;
      for (let i = 0; i < 300; i++) assured(0, session, 'work.x', `${i}`);
      fail();
      assert.ok(subscriber.refused.length < 100);
      await runUntil(() => subscriber.refused.length === 300);
    });

  it('purge and compact in small steps, while a consumer works', async () => {
    let largest = 0;
    const write = ((fd: number, bytes: Uint8Array, at: number, length: number, position: number): number => {
      largest = Math.max(largest, length);
      return writeSync(fd, bytes, at, length, position);
    }) as typeof writeSync;
    await restart({ ...ROOMY, write, segmentBytes: 300_000 }, CONFIG);
    const { group, mailbox, ids } = await backlog('work', 4000);
    const { home: ballast } = await backlog('ballast', 1000, 3000);
    const worker = open(0, 'worker');
    await consume(0, worker.session, group, 'work');
    largest = 0;
    const removal = shards[0].mailboxAdmin.remove(ballast.notice.name, true);
    assert.ok(ballast.mailbox.messages > 500);
    assert.equal((await answered(removal)).purged, 1000);
    let acked = 0;
    await runUntil(() => {
      if (acked < 2000) ack(0, worker.session, mailbox, ++acked);
      shards[0].mailboxes.check();
      return total(C.journalBytes) < 2_500_000;
    });
    assert.ok(largest < 70_000, `one write had ${largest} bytes`);
    shards[0].consuming.leave(worker.session, mailbox);
    await restart(ROOMY, CONFIG);
    assert.equal(total(C.mailboxMessages), 4000 - acked);
    const { session, subscriber } = open(0, 'next');
    await consume(0, session, group, 'work', { prefetch: 4000 });
    await runUntil(() => subscriber.got.length === 4000 - acked);
    assert.deepEqual(subscriber.texts, ids.slice(acked));
  });

  it('detach a consumer from its mailboxes in steps, and let it return midway', async () => {
    const { session } = open(0, 'c');
    await joinMany(session);
    shards[0].consuming.left(session, SEVERED);
    run();
    assert.ok(consumed(0) + consumed(1) > 300);
    await joinMany(session);
    await idle();
    run();
    assert.equal(consumed(0) + consumed(1), 400);
  });

  it('drop the consumers of a lost shard in steps, and tell its successor of all mailboxes', async () => {
    await joinMany(open(0, 'c').session);
    lose(0);
    assert.ok(consumed(1) > 100);
    await revive(0);
    await runUntil(() => shards[0].table.isComplete && consumed(1) === 0);
    await idle();
    assert.deepEqual(
      shards.map(({ table }) => table.size),
      [400, 400],
    );
  });

  it('write a clock change for each mailbox once, before its next message', async () => {
    const { session } = open(0, 'c');
    const tags = await joinMany(session);
    for (const tag of tags) shards[0].consuming.leave(session, tag);
    const fill = (id: string): void => {
      for (let i = 0; i < 400; i++) assured(0, session, `job.${i}`, id);
      run();
    };
    fill('before');
    const { now } = Date;
    mock.method(Date, 'now', () => now() - 1e10);
    for (const { mailboxes } of shards) mailboxes.check();
    fill('after');
    await idle();
    await restart(ROOMY, CONFIG);
    const entries = [0, 1].flatMap(homesOf).flatMap(({ mailbox }) => [...mailbox.entries()]);
    assert.equal(entries.filter(({ storedAt }) => Math.abs(Date.now() - storedAt) < 1e6).length, 800);
  });

  it('pack the backlogs of many groups over several cycles', async () => {
    const { session } = open(0, 'c');
    for (let i = 0; i < 20; i++) await consume(0, session, `g${i}`, 'work', { prefetch: 0 });
    for (let i = 0; i < 2048; i++) assured(0, session, 'work', `${i}`);
    run();
    const blocks = mock.method(EntryBlock, 'take').mock;
    assured(0, session, 'work', 'one too many');
    shards[0].exchange.endCycle();
    // The 1,025 messages behind the front of a mailbox take two blocks.
    assert.equal(blocks.callCount(), 2);
    await runUntil(() => blocks.callCount() === 20 * 2);
  });

  it('count open circuit breakers without looking at other consumers', async () => {
    const { group, home } = await backlog('work', 0);
    for (const name of ['a', 'b']) await consume(0, open(0, name).session, group, 'work');
    const [{ breaker }, other] = home.consumers.values();
    Object.defineProperty(other.breaker, 'state', { get: () => assert.fail('looked') });
    while (breaker.state === 'closed') breaker.failed(1, 'nack', false, 0);
    breaker.admits(Number.POSITIVE_INFINITY);
    assert.deepEqual([breaker.state, home.broken], ['half-open', 1]);
    breaker.gave(2);
    breaker.succeeded(2);
    assert.equal(home.broken, 0);
    Object.defineProperty(other.breaker, 'state', { value: 'closed' });
  });
});
