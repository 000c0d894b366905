/** A home and its copy flush at the same time, so a power cut may leave a message on the copy alone. */
import assert from 'node:assert/strict';
import { statSync, truncateSync } from 'node:fs';
import { membersOf, nodeOf } from '../../../../../shards/live/control/placement.js';
import { journalDir, segmentPath } from '../../../../../shards/stored/journal/directory.js';
import {
  add,
  assured,
  checkAfter,
  cluster,
  consume,
  eachWithCluster,
  end,
  kill,
  open,
  settingsOf,
  skipUntil,
  total,
} from './mailbox-cluster.js';

const GROUP = 'group:g:job';

describe('a job that a power cut has taken from its home', () => {
  eachWithCluster();

  for (const restartsCopy of [false, true])
    it(`is stored when it is repeated after a failover${restartsCopy ? ', and a restart of the copy' : ''}`, async () => {
      for (const name of 'abc') await add(name);
      const founder = open(cluster.named('a'), 0, 'founder');
      const [shard] = founder.node.shards;
      shard.consuming.leave(founder.session, await consume(founder, 'g', 'job'));
      await checkAfter(1000);
      const [home, copy, witness] = membersOf(shard.table.named(GROUP)!.notice.placement!).map(nodeOf);
      const isWholeOn = (node: string) => (): boolean =>
        cluster.named(node).shards[0].table.named(GROUP)?.home?.replica?.isWhole === true;
      const publisher = open(cluster.named(witness), 0, 'publisher');
      const journal = segmentPath(journalDir(settingsOf(home).dataDir, 0), 1);
      const { size } = statSync(journal);
      await assured(publisher, 'job', 'order-1');
      end(home);
      truncateSync(journal, size);
      await add(home);
      await skipUntil(isWholeOn(home));
      assert.equal(total(), 0);
      if (restartsCopy) {
        end(copy);
        await add(copy);
        await skipUntil(isWholeOn(home));
      }
      await kill(home);
      await skipUntil(isWholeOn(copy));
      await assured(publisher, 'job', 'order-1');
      assert.equal(total(), 1);
    });
});
