import assert from 'node:assert/strict';
import { writeSync } from 'node:fs';
import { mock } from 'node:test';
import { Reason } from '../../../../../shards/base/telemetry/ledger.js';
import { STRIDE_WORK } from '../../../../../shards/stored/mailboxes/fan-out.js';
import { localGroupsOf } from '../../../../../shards/stored/mailboxes/mailbox-ref.js';
import { Integrity } from '../../../../../shards/stored/mailboxes/mailbox-writer.js';
import { spec, type TestAgent, twoShards } from '../../two-shards.js';
import { drops, publish } from '../../wires.js';

const GROUPS = 900;
const NORMAL = 2;

describe('a message for many mailboxes', () => {
  const { shards, blocks, restart, run, runUntil, answered, open, groupOn, assured, lose, revive } =
    twoShards();
  let publisher: TestAgent;
  let isDiskFull = false;
  const write = ((...args: Parameters<typeof writeSync>) => {
    if (isDiskFull) throw new Error('ENOSPC');
    return writeSync(...args);
  }) as typeof writeSync;
  const journal = { maxBytes: 1_000_000_000, write };

  const homesOf = (slot: number) => [...shards[slot].table.inSlot(slot)].map(({ home }) => home!);
  const heldOn = (slot: number) => homesOf(slot).reduce((sum, { mailbox }) => sum + mailbox.messages, 0);
  const idle = () => runUntil(() => shards.every(({ exchange }) => exchange.chores.isIdle));

  beforeEach(async () => {
    isDiskFull = false;
    await restart(journal, { lease: 600_000 });
    publisher = open(0, 'p');
    const { session } = open(0, 'maker');
    const join = (_: unknown, i: number) =>
      shards[0].consuming.consume(session, spec(session, `many${i}`, 'work.all', { prefetch: 0 }));
    await answered(Promise.all(Array.from({ length: GROUPS }, join)));
  });
  afterEach(() => mock.restoreAll());

  it('is stored over several cycles, and acked once all mailboxes have it', async () => {
    assured(0, publisher.session, 'work.all', 'a');
    run();
    assert.deepEqual([heldOn(0), publisher.subscriber.stored], [STRIDE_WORK, []]);
    await runUntil(() => publisher.subscriber.stored.length > 0);
    assert.deepEqual([heldOn(0) + heldOn(1), publisher.subscriber.stored], [GROUPS, [`a=${GROUPS}`]]);
  });

  it('is stored over several cycles if it is live', async () => {
    publish(shards[0], publisher.session, 'work.all', NORMAL);
    run();
    assert.deepEqual([heldOn(0), heldOn(1)], [STRIDE_WORK, STRIDE_WORK]);
    await idle();
    assert.equal(heldOn(0) + heldOn(1), GROUPS);
  });

  it('searches its route for local groups only once', () => {
    const route = shards[0].exchange.route('work.all');
    assert.equal(localGroupsOf(route).length, homesOf(0).length);
    assert.equal(localGroupsOf(route), localGroupsOf(route));
  });

  it('reaches fewer mailboxes in a cycle if it is large, and is verified once on each shard', async () => {
    const checks = mock.method(Integrity.prototype, 'holds').mock;
    publish(shards[0], publisher.session, 'work.all', NORMAL, 16_000);
    assert.equal(heldOn(0), STRIDE_WORK / 8);
    await idle();
    assert.deepEqual([heldOn(0) + heldOn(1), checks.callCount()], [GROUPS, 2]);
  });

  for (const home of [0, 1])
    it(`holds up only its own publisher and lane, on shard ${home}`, async () => {
      const { session, subscriber } = open(0, 'c');
      await groupOn(home, 0, session);
      assured(0, publisher.session, 'work.all', 'first');
      assured(0, publisher.session, 'work.one', 'second');
      assured(0, publisher.session, 'work.one', 'critical', 0, {}, 0);
      assured(0, session, 'work.one', 'other');
      run();
      assert.deepEqual(subscriber.texts, ['critical', 'other']);
      await idle();
      assert.deepEqual(subscriber.texts.slice(2), ['first', 'second']);
    });

  it("is finished by its publisher's later messages, so the queue empties", async () => {
    await groupOn(0, 0, open(0, 'c').session, { prefetch: 0 });
    assured(0, publisher.session, 'work.all', 'first');
    for (let i = 0; i < GROUPS; i++) assured(0, publisher.session, 'work.one', `${i}`);
    assert.ok(shards[0].mailboxes.writer.fanOut.isEmpty);
  });

  it('fails if the disk refuses a part, and its repeat fills only the gaps', async () => {
    isDiskFull = true;
    assured(0, publisher.session, 'work.all', 'a');
    run();
    isDiskFull = false;
    await idle();
    assert.deepEqual([publisher.subscriber.stored, publisher.subscriber.refused], [[], ['a: JOURNAL_FULL']]);
    for (const { mailboxes } of shards) mailboxes.check();
    assured(0, publisher.session, 'work.all', 'a');
    await idle();
    assert.deepEqual([heldOn(0) + heldOn(1), publisher.subscriber.stored], [GROUPS, [`a=${GROUPS}`]]);
  });

  it('is acked although one of its mailboxes is removed meanwhile', async () => {
    for (const id of ['a', 'b']) assured(0, publisher.session, 'work.all', id);
    const late = homesOf(0).find(({ mailbox }) => mailbox.messages === 0)!;
    shards[0].mailboxes.relocation.shut(late, 'a test removes it');
    shards[0].mailboxes.relocation.movedAway(late);
    await idle();
    assert.deepEqual(publisher.subscriber.stored, [`a=${GROUPS}`, `b=${GROUPS}`]);
  });

  it('counts towards the pressure of its mailboxes while it waits, so that none drops it', async () => {
    const homes = homesOf(0);
    for (const { mailbox } of homes) mailbox.policy = { ...mailbox.policy, maxMessages: 20 };
    while (!homes.some(({ pressure }) => pressure.holds))
      publish(shards[0], publisher.session, 'work.all', NORMAL);
    await idle();
    assert.deepEqual([heldOn(0), drops(blocks[0], Reason.shed)], [16 * homes.length, 0]);
  });

  it('spends its time to live while it waits', () => {
    const { exchange, mailboxes } = shards[0];
    assured(0, publisher.session, 'work.all', 'a', 0, { ttl: 60_000 });
    exchange.cycle.clock += 60_000.5;
    mailboxes.writer.fanOut.finish();
    const alive = homesOf(0).filter(({ mailbox }) => mailbox.expiresAt > exchange.wall.now());
    assert.equal(alive.length, STRIDE_WORK);
  });

  it('is stored everywhere before the journal closes', async () => {
    publish(shards[0], publisher.session, 'work.all', NORMAL);
    run();
    await restart(journal);
    assert.equal(heldOn(0) + heldOn(1), GROUPS);
  });

  it("gets no ack after its publisher's shard has restarted", async () => {
    assured(0, publisher.session, 'work.all', 'a');
    run();
    lose(0);
    await revive(0);
    const answers = mock.method(shards[1], 'stored').mock;
    await idle();
    assert.deepEqual([heldOn(1), answers.callCount()], [homesOf(1).length, 0]);
  });

  it('is stored at once until the queue is within its bound', () => {
    const { writer } = shards[0].mailboxes;
    let stores = 0;
    writer.storeOrDrop = () => stores++;
    lose(1);
    for (let i = 0; i < 100; i++) publish(shards[0], publisher.session, 'work.all', NORMAL, 60_000);
    const all = 100 * homesOf(0).length;
    assert.ok(stores > all / 2 && stores < all, `${stores} of ${all}`);
    writer.fanOut.finish();
    assert.equal(stores, all);
  });
});
