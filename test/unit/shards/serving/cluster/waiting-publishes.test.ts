import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { StoredRecords } from '../../../../../shards/stored/mailboxes/mailbox-records.js';
import { assured, cluster, eachWithCluster, open, replicated, runUntil } from './mailbox-cluster.js';

const IDS = Array.from({ length: 300 }, (_, i) => `${i}`);
const REFUSALS = IDS.map((id) => `${id}: MAILBOX_UNAVAILABLE`);

describe('many publishes that wait for another node', () => {
  eachWithCluster();
  afterEach(() => mock.restoreAll());

  it('are refused over several cycles when its link is lost', async () => {
    const { publisher, topic } = await replicated();
    cluster.way('a', 'b').stuck = true;
    await assured(publisher, topic, ...IDS);
    const answers = mock.method(StoredRecords.prototype, 'add').mock;
    cluster.cut('a', 'b');
    assert.ok(answers.callCount() > 0 && answers.callCount() < 100, `${answers.callCount()} answers`);
    await runUntil(() => publisher.sink.refused.length === IDS.length);
    assert.deepEqual(publisher.sink.refused, REFUSALS);
  });

  it('are refused over several cycles when no copy comes', async () => {
    const { name, topic } = await replicated();
    const b = cluster.named('b');
    const slot = b.shards.findIndex(({ table }) => table.named(name)!.home !== null);
    const { table, mailboxes } = b.shards[slot];
    const publisher = open(b, slot, 'own');
    for (const other of ['a', 'c']) cluster.cut('b', other);
    await assured(publisher, topic, ...IDS);
    table.named(name)!.home!.replica!.brokenSince -= 60_000;
    mailboxes.relocation.check();
    const { refused } = publisher.sink;
    assert.ok(refused.length < 100, `${refused.length} refusals`);
    await runUntil(() => refused.length === IDS.length);
    assert.deepEqual(refused, REFUSALS);
  });

  it('are named in the request for a copy without a look at each', async () => {
    const { name, topic } = await replicated();
    const b = cluster.named('b');
    const replica = b.shards.flatMap(({ table }) => table.named(name)!.home?.replica ?? [])[0];
    for (const other of ['a', 'c']) cluster.cut('b', other);
    await assured(open(b, 0, 'own'), topic, ...IDS);
    const [first, second] = replica.held.keys();
    replica.withdraw(second);
    replica.refused.clear();
    const unread = replica.held.keys();
    mock.method(replica.held, 'keys', () => unread);
    assert.deepEqual(replica.keeps(), [first.offset, 1, 1, IDS.length - 2]);
    assert.equal([...unread].length, IDS.length - 3);
  });
});
