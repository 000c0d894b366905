/** The shards of a node share one archive, and the shard that stores another node's rows need not be their next home. */
import assert from 'node:assert/strict';
import { skipTime } from '../../../../support/skip-time.js';
import { answered, begin, cluster, eachWithCluster, open, settingsOf, skipUntil } from './mailbox-cluster.js';
import { BODY, call, MAILBOX, openArchive, step, submit, work } from './task-calls.js';

describe('an archived task', () => {
  eachWithCluster();

  it('does not run again right after its mailbox has moved to a node that had no archive', async () => {
    const [a] = await begin('a');
    openArchive(a);
    await work(open(a, 0, 'ann'));
    const task = await submit(a, 'one');
    await answered(step(a, 'ann', { task, kind: 'begin', run: 'r', seq: 1 }));
    await answered(step(a, 'ann', { task, kind: 'done', run: 'r', seq: 2 }));
    await skipUntil(() => a.shards[0].archive.has(MAILBOX));

    const b = await cluster.add('b', 4, settingsOf('b'));
    openArchive(b);
    cluster.link('a', 'b');
    await cluster.run();
    // The shards of b make no periodic check, in which they would find the new file.
    while (a.shards.reduce((left, shard) => left + shard.retire(), 0) > 0) {
      skipTime(20);
      for (const shard of a.shards) shard.check(0);
      await cluster.run();
    }
    const { slot } = b.shards[0].table.named(MAILBOX)!;
    assert.notEqual(slot, 0, 'the home must not be on the shard that has stored the rows');
    const again = call(b, 'boss', { call: 'ask', to: MAILBOX, id: 'one', body: BODY, lane: 2 });
    assert.equal((await answered(again)).task.state, 'done');
  });
});
