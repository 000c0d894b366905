/** Calls of tasks that meet a full disk, a missing copy or a restart. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { GOODBYE } from '../../../../../shards/live/control/leaving.js';
import { handleOf } from '../../../../../shards/live/control/mailbox-notice.js';
import { Journal } from '../../../../../shards/stored/journal/journal.js';
import type { Node } from '../../cluster.js';
import {
  add,
  answered,
  begin,
  checkAfter,
  cluster,
  copiedSettingsOf,
  eachWithCluster,
  end,
  open,
  runUntil,
  settingsOf,
  skipUntil,
} from './mailbox-cluster.js';
import { OwnTime } from './own-time.js';
import { BODY, call, MAILBOX, step, submit, work } from './task-calls.js';

describe('a task', () => {
  eachWithCluster();

  it('gets no answer that was meant for a call from before its node restarted', async () => {
    const [a] = await begin('a');
    await work(open(a, 0, 'ann'));
    const [one, two] = [await submit(a, 'one'), await submit(a, 'two')];
    const startB = async (): Promise<Node> => {
      const b = await cluster.add('b', 2, settingsOf('b'));
      cluster.link('a', 'b');
      await cluster.run();
      return b;
    };
    const follow = (node: Node, task: string) =>
      call(node, 'boss', { call: 'read', task, after: 0, wait: 10_000 });
    follow(await startB(), one).catch(() => undefined);
    await cluster.run();
    end('b');
    await checkAfter(1000);
    const following = follow(await startB(), two);
    await cluster.run();
    for (const task of [one, two]) await answered(step(a, 'boss', { task, kind: 'cancelled' }));
    assert.equal((await answered(following)).task.id, 'two');
  });

  it('stays with its worker after a restart, if the disk was full when that worker got it', async () => {
    const [a] = await begin('a');
    const [ann, bob] = [open(a, 0, 'ann'), open(a, 0, 'bob')];
    await work(ann);
    const task = await submit(a, 'one', 'red');
    await submit(a, 'two', 'red');
    await work(bob);
    a.isFull = true;
    a.shards[0].consuming.left(ann.session, GOODBYE);
    await cluster.run();
    a.isFull = false;
    await checkAfter(250);
    await answered(step(a, 'bob', { task, kind: 'begin', run: 'r', seq: 1 }));
    const { slot } = a.shards[0].table.named(MAILBOX)!;
    a.killShard(slot);
    await a.restartShard(slot);
    await checkAfter(250);
    const done = await answered(step(a, 'bob', { task, kind: 'done', run: 'r', seq: 2 }));
    assert.deepEqual([done.task.state, done.task.attempts], ['done', 1]);
  });

  it('keeps its record and its steps when its mailbox moves', async () => {
    const [a] = await begin('a');
    await work(open(a, 0, 'ann'));
    const task = await submit(a, 'one');
    await answered(step(a, 'ann', { task, kind: 'begin', run: 'r', seq: 1 }));
    await answered(step(a, 'ann', { task, kind: 'progress', run: 'r', seq: 2, body: BODY }));
    const b = await add('b', settingsOf('b'));
    await skipUntil(() => a.shards.reduce((left, shard) => left + shard.retire(), 0) === 0);
    assert.equal(b.shards[0].table.named(MAILBOX)!.notice.node, 'b');
    const moved = await answered(call(b, 'boss', { call: 'read', task, after: 0 }));
    assert.deepEqual(
      [moved.task.id, ...moved.steps.slice(0, 2).map(({ kind }) => kind)],
      ['one', 'begin', 'progress'],
    );
  });

  it('waits for the next check when the disk has refused a step of the bus', async () => {
    const [a] = await begin('a');
    const ann = open(a, 0, 'ann');
    await work(ann);
    const task = await submit(a, 'one');
    await answered(step(a, 'ann', { task, kind: 'begin', run: 'r', seq: 1 }));
    const { writer } = a.shards[a.shards[0].table.named(MAILBOX)!.slot].mailboxes;
    const tries = mock.method(writer, 'storeOwn').mock;
    a.isFull = true;
    a.shards[0].consuming.left(ann.session, GOODBYE);
    for (let cycle = 0; cycle < 20; cycle++) await cluster.step();
    assert.equal(tries.callCount(), 1);
    a.isFull = false;
    await checkAfter(250);
    assert.equal((await answered(call(a, 'boss', { call: 'read', task, after: 0 }))).task.state, 'waiting');
  });

  it('is not lost to its worker by a cancel that the disk refuses', async () => {
    const [a] = await begin('a');
    await work(open(a, 0, 'ann'));
    const task = await submit(a, 'one');
    await answered(step(a, 'ann', { task, kind: 'begin', run: 'r', seq: 1 }));
    a.isFull = true;
    const calls = [
      step(a, 'boss', { task, kind: 'cancelled' }),
      call(a, 'ann', { call: 'read', task, run: 'r', after: 0 }),
    ];
    const codes = await answered(Promise.all(calls.map((one) => one.catch(({ code }) => code))));
    assert.deepEqual(codes, ['JOURNAL_FULL', 'MAILBOX_UNAVAILABLE']);
  });

  it('keeps its job after a restart until its end is flushed, because a power cut may yet undo that', async () => {
    const [a] = await begin('a');
    await work(open(a, 0, 'ann'));
    const task = await submit(a, 'one');
    const { slot } = a.shards[0].table.named(MAILBOX)!;
    const jobs = (): number => a.shards[slot].table.named(MAILBOX)!.home!.mailbox.jobs;
    const flushes = mock.method(Journal.prototype, 'settled', (done: (isSafe: boolean) => void) =>
      done(false),
    );
    step(a, 'boss', { task, kind: 'cancelled' }).catch(() => undefined);
    await cluster.run();
    a.killShard(slot);
    await a.restartShard(slot);
    await checkAfter(250);
    assert.equal(jobs(), 1);
    flushes.mock.restore();
    await checkAfter(250);
    assert.equal(jobs(), 0);
  });

  it('finds a mailbox whose home is announced a moment after the call', async () => {
    const [a] = await begin('a', 'b');
    const asking = call(a, 'boss', { call: 'ask', to: MAILBOX, id: 'one', body: BODY, lane: 2 });
    await work(open(a, 0, 'ann'));
    let state = '';
    void asking.then(({ task }) => (state = task.state));
    await runUntil(() => state === 'waiting');
  });

  it('is not called unknown by a node that has just lost its majority', async () => {
    const [a] = await begin('a');
    await work(open(a, 0, 'ann'));
    const read = () =>
      answered(call(a, 'boss', { call: 'read', task: `${'0'.repeat(20)}@${MAILBOX}`, after: 0 }));
    a.shards[0].cluster.heardMajority(false);
    await assert.rejects(read(), { code: 'MAILBOX_UNAVAILABLE' });
    a.shards[0].cluster.heardMajority(true);
    await assert.rejects(read(), { code: 'UNKNOWN_TASK' });
  });

  it('is only unavailable while its node stops', async () => {
    const [a] = await begin('a');
    await work(open(a, 0, 'ann'));
    const task = await submit(a, 'one');
    for (const shard of a.shards) shard.close();
    await assert.rejects(answered(call(a, 'boss', { call: 'read', task, after: 0 })), {
      code: 'MAILBOX_UNAVAILABLE',
    });
  });

  it('refuses an answer only when readers can see that the question is closed', async () => {
    const [a, b] = [
      await cluster.add('a', 2, copiedSettingsOf('a')),
      await cluster.add('b', 2, copiedSettingsOf('b')),
    ];
    cluster.link('a', 'b');
    await cluster.run();
    await work(open(a, 0, 'ann'));
    const [home, other] = a.shards[0].table.named(MAILBOX)!.notice.node === 'a' ? [a, b] : [b, a];
    const task = await submit(home, 'one');
    await answered(step(home, 'ann', { task, kind: 'begin', run: 'r', seq: 1 }));
    await answered(step(home, 'ann', { task, kind: 'question', run: 'r', seq: 2, body: BODY }));
    cluster.way(home.name, other.name).stuck = true;
    const later = step(home, 'ann', { task, kind: 'later', run: 'r', seq: 3, ms: 60_000 });
    const questionAfterRefusal = step(home, 'boss', { task, kind: 'answer', question: 2, body: BODY }).catch(
      async ({ code }) => [code, (await call(home, 'boss', { call: 'read', task, after: 0 })).task.question],
    );
    await cluster.run();
    cluster.way(home.name, other.name).stuck = false;
    await answered(later);
    assert.deepEqual(await answered<unknown>(questionAfterRefusal), ['NO_QUESTION', null]);
  });
});

describe('a task whose worker stays away', () => {
  let time: OwnTime;
  eachWithCluster();
  beforeEach(() => {
    time = new OwnTime(1);
  });
  afterEach(() => time.end());

  async function stateAfter(ms: number, node: Node, task: string): Promise<string> {
    for (let passed = 0; passed < ms; passed += 100) {
      time.pass(100);
      await cluster.run();
    }
    return (await answered(call(node, 'boss', { call: 'read', task, after: 0 }))).task.state;
  }

  it("is queued again after a restart, although that worker's oldest task is cancelled", async () => {
    const [a] = await begin('a');
    await work(open(a, 0, 'ann'));
    const [one, two] = [await submit(a, 'one'), await submit(a, 'two')];
    for (const task of [one, two]) await answered(step(a, 'ann', { task, kind: 'begin', run: 'r', seq: 1 }));
    end('a');
    const [restarted] = await begin('a');
    for (const shard of restarted.shards) shard.check(0);
    await answered(step(restarted, 'boss', { task: one, kind: 'cancelled' }));
    assert.equal(await stateAfter(1000, restarted, two), 'working');
    assert.equal(await stateAfter(20_000, restarted, two), 'waiting');
  });

  it('is queued again if the worker left while another home outranked its own', async () => {
    const [a] = await begin('a');
    const ann = open(a, 0, 'ann');
    await work(ann);
    const task = await submit(a, 'one');
    await answered(step(a, 'ann', { task, kind: 'begin', run: 'r', seq: 1 }));
    const { slot, notice } = a.shards[0].table.named(MAILBOX)!;
    const { table } = a.shards[slot];
    const rival = { ...notice, node: 'b', epoch: notice.epoch + 1, handle: handleOf(a.shards.length, 1) };
    table.add(rival, null);
    a.shards[0].consuming.left(ann.session, GOODBYE);
    await cluster.run();
    table.remove(rival.handle);
    assert.equal(await stateAfter(1000, a, task), 'working');
    assert.equal(await stateAfter(20_000, a, task), 'waiting');
  });
});
