import assert from 'node:assert/strict';
import { FIRST_KEYS } from '../../lib/large-map.js';
import type { MailboxNotice } from '../../shards/live/control/mailbox-notice.js';
import type { RemoteNode } from '../../shards/serving/cluster/remote-node.js';
import { largestCollection } from '../support/largest-collection.js';
import {
  add,
  answered,
  begin,
  cluster,
  copiedSettingsOf,
  eachWithCluster,
  groupOn,
  kill,
  open,
  runUntil,
} from '../unit/shards/serving/cluster/mailbox-cluster.js';
import { spec } from '../unit/shards/two-shards.js';

const AGENTS = 10;
const EACH = 500;

describe('nodes with many mailboxes, patterns and topics', () => {
  eachWithCluster();

  // V8 copies a whole Map when it grows. The simulator cannot see that cost, because it counts only our steps.
  it('keep none of them in one large Map or Set', async () => {
    // With a single shard, fewer mailboxes fill the tables.
    for (const name of 'ab') await cluster.add(name, 1, copiedSettingsOf(name));
    cluster.link('a', 'b');
    await cluster.run();
    const a = cluster.named('a');
    const [{ consuming, interest, exchange, table }] = a.shards;
    const largest = await largestCollection(async () => {
      for (let agent = 0; agent < AGENTS; agent++) {
        const { session } = open(a, 0, `agent-${agent}`);
        const topics = Array.from({ length: EACH }, (_, i) => `job.${agent}-${i}`);
        for (const topic of topics) {
          exchange.topic(topic);
          interest.subscribe(session, [`${topic}.*`]);
        }
        await answered(
          Promise.all(topics.map((topic) => consuming.consume(session, spec(session, 'g', topic)))),
        );
      }
      await add('c');
      await runUntil(() =>
        cluster.nodes.every(({ shards }) => shards[0].mailboxes.relocation.replication!.lacking === 0),
      );
      await kill('b', 'left');
      await runUntil(() => table.countIn(0) === AGENTS * EACH);
    });
    assert.deepEqual([table.countIn(0), largest], [AGENTS * EACH, FIRST_KEYS]);
  });

  it('neither learn nor request a mailbox when no handle is left', async () => {
    const [a] = await begin('a', 'b');
    const { mailboxes } = a.gateway;
    const node = { name: 'b' } as RemoteNode;
    const noticeOf = (handle: number): MailboxNotice => {
      const name = `agent:${handle}`;
      return { handle, name, kind: 'agent', pattern: '', epoch: 1, node: 'b' };
    };
    let known = 0;
    while (mailboxes.learn(node, noticeOf(known + 1)) !== null) known++;
    assert.equal(known, 131_070);
    assert.ok(mailboxes.learn(node, noticeOf(1))! > 0);
    // The shards must read all notices first. On a busy machine that outlasts the time limit of a request.
    await cluster.run();
    // No local handle is left for a new mailbox on the other node.
    await assert.rejects(groupOn('b', open(a, 0, 'late')), { code: 'LIMIT_REACHED' });
  });
});
