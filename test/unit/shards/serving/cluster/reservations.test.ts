/** The `begin` that goes to the copy together with its job. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import type { TaskAnswer } from '../../../../../lib/wire/task.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import { GOODBYE } from '../../../../../shards/live/control/leaving.js';
import type { Shard } from '../../../../../shards/serving/shard.js';
import type { Node } from '../../cluster.js';
import {
  type Agent,
  add,
  answered,
  cluster,
  copiesOf,
  eachWithCluster,
  kill,
  open,
  skipUntil,
} from './mailbox-cluster.js';
import { BODY, call, MAILBOX, step, submit, work } from './task-calls.js';

describe('a new task with a copy and an idle worker', () => {
  eachWithCluster();
  let home: Node;
  let shard: Shard;
  let copy: Node;
  let ann: Agent;

  const ask = (id: string, node = home): Promise<TaskAnswer> =>
    call(node, 'boss', { call: 'ask', to: MAILBOX, id, body: { ...BODY, data: utf8(id) }, lane: 2 });
  const kindsOf = async (task: string, node = home): Promise<string[]> =>
    (await answered(call(node, 'boss', { call: 'read', task, after: 0 }))).steps.map(({ kind }) => kind);
  const finish = (task: string, worker: string): Promise<TaskAnswer> => {
    const { run } = shard.tasks.headOf(shard.table.named(MAILBOX)!.home!, task)!;
    return answered(step(home, worker, { task, kind: 'done', run, seq: 1, body: BODY }));
  };

  /** Lets the copy get what the home has sent so far, and nothing that it sends when it has the answers. */
  async function oneRoundTrip(begin: () => void, meanwhile = (): void => {}): Promise<void> {
    const [there, back] = [cluster.way(home.name, copy.name), cluster.way(copy.name, home.name)];
    back.stuck = true;
    begin();
    await cluster.run();
    meanwhile();
    [there.stuck, back.stuck] = [true, false];
    await cluster.run();
    there.stuck = false;
  }

  beforeEach(async () => {
    for (const name of 'abc') await add(name);
    await work(open(cluster.nodes[0], 0, 'founder'), { prefetch: 0 });
    home = cluster.named(cluster.nodes[0].shards[0].table.named(MAILBOX)!.notice.node);
    [shard] = home.shards;
    ann = open(home, 0, 'ann');
    await work(ann, { begins: true, prefetch: 1 });
    const { replica } = shard.table.named(MAILBOX)!.home!;
    await skipUntil(() => replica!.isWhole && replica!.home.notice.placement !== undefined);
    // Just after its start, a home asks the other nodes about each new id.
    await skipUntil(() => !shard.tasks.archive.recall.isInDoubt);
    copy = cluster.named(replica!.place!.notice.node);
  });

  it('crosses nodes as bytes, in batches with the other tasks of its cycle', async () => {
    const third = cluster.nodes.find((node) => node !== home && node !== copy)!;
    const ids = Array.from({ length: 50 }, (_, i) => `"task ${i}"`);
    const carried = { [home.name]: [] as number[], [copy.name]: [] as number[] };
    cluster.onBatch = (_from, to, batch) => {
      const { length } = ids.filter((id) => Buffer.from(batch).includes(`input of ${id}`));
      if (length > 0) carried[to].push(length);
    };
    const bodyOf = (id: string) => ({ ...BODY, data: utf8(`input of ${id}`) });
    await answered(
      Promise.all(
        ids.map((id) => call(third, 'boss', { call: 'ask', to: MAILBOX, id, body: bodyOf(id), lane: 2 })),
      ),
    );
    for (const counts of Object.values(carried)) {
      assert.equal(
        counts.reduce((sum, count) => sum + count, 0),
        ids.length,
      );
      assert.ok(counts.length <= 3, String(counts));
    }
  });

  it('reaches the worker after one round trip to the copy, and not before', async () => {
    let asking!: Promise<TaskAnswer>;
    await oneRoundTrip(
      () => (asking = ask('one')),
      () => assert.deepEqual([ann.sink.texts, copiesOf(copy, MAILBOX)[0].byOffset.size], [[], 2]),
    );
    assert.deepEqual(ann.sink.texts, ['one']);
    const { task } = await asking;
    assert.equal(task.state, 'waiting');
    await finish(task.address, 'ann');
    assert.deepEqual(await kindsOf(task.address), ['begin', 'done']);
  });

  it('begins for a durable worker too, which can store a checkpoint at once', async () => {
    await work(ann, { beginsDurable: true, prefetch: 1 });
    await oneRoundTrip(() => void ask('one'));
    assert.deepEqual(ann.sink.texts, ['one']);
    const task = await submit(home, 'one');
    const { run } = shard.tasks.headOf(shard.table.named(MAILBOX)!.home!, task)!;
    const checkpoint = { name: 'a', ms: 0 };
    await answered(step(home, 'ann', { task, kind: 'checkpoint', run, seq: 1, checkpoint, body: BODY }));
    assert.deepEqual(await kindsOf(task), ['begin', 'checkpoint']);
  });

  it('takes no reserved slot, and overtakes no earlier task', async () => {
    const [one, two] = await answered(Promise.all([ask('one'), ask('two')]));
    assert.deepEqual([ann.sink.texts, await kindsOf(two.task.address)], [['one'], []]);
    await finish(one.task.address, 'ann');
    await finish(two.task.address, 'ann');
    await work(ann, { begins: true, prefetch: 0 });
    cluster.way(copy.name, home.name).stuck = true;
    const asks = [ask('three')];
    await work(ann, { begins: true, prefetch: 1 });
    asks.push(ask('four'));
    cluster.way(copy.name, home.name).stuck = false;
    await answered(Promise.all(asks));
    assert.deepEqual(ann.sink.texts, ['one', 'two', 'three']);
  });

  it('uses no attempt if that worker leaves before the copy has answered', async () => {
    await oneRoundTrip(
      () => void ask('one'),
      () => shard.consuming.left(ann.session, GOODBYE),
    );
    const bob = open(home, 0, 'bob');
    await work(bob, { begins: true });
    await skipUntil(() => bob.sink.got.length > 0);
    const { task } = await finish(await submit(home, 'one'), 'bob');
    assert.deepEqual([task.attempts, await kindsOf(task.address)], [1, ['begin', 'later', 'begin', 'done']]);
  });

  it('frees the slot if the disk refuses it', async () => {
    home.isFull = true;
    await assert.rejects(answered(ask('one')), { code: 'JOURNAL_FULL' });
    home.isFull = false;
    await skipUntil(
      () => shard.mailboxes.writer.refusalOfOwn(shard.table.named(MAILBOX)!.home!, 1, 'job') === null,
    );
    await answered(ask('two'));
    assert.deepEqual(ann.sink.texts, ['two']);
  });

  it('does not exist after a takeover if only its begin has reached the copy', async () => {
    const pass = shard.assured.pass.bind(shard.assured);
    mock.method(
      shard.assured,
      'pass',
      (...args: Parameters<typeof pass>) => args[0].from === 'boss' || pass(...args),
    );
    ask('one').catch(() => undefined);
    await cluster.run();
    assert.equal(copiesOf(copy, MAILBOX)[0].byOffset.size, 1);
    await kill(home.name);
    const newHome = () => copy.shards[0].table.named(MAILBOX)?.home;
    await skipUntil(() => newHome()?.replica?.isWhole === true && newHome()!.role.name === 'serving');
    const { task, isRepeat } = await answered(ask('one', copy));
    assert.deepEqual([task.id, task.state, isRepeat], ['one', 'waiting', undefined]);
  });
});
