import assert from 'node:assert/strict';
import {
  CopyStage,
  rejectChange,
  type StageName,
} from '../../../../../shards/stored/mailboxes/copy-stage.js';
import type { Home } from '../../../../../shards/stored/mailboxes/home.js';
import { MailboxReplica } from '../../../../../shards/stored/mailboxes/replica.js';
import { Replicas } from '../../../../../shards/stored/replication/home/replicas.js';
import { ReplicationLog } from '../../../../../shards/stored/replication/replication-log.js';

describe('The stages of a copy', () => {
  function replicaIn(replicas: Replicas, name: string, ...stages: StageName[]): MailboxReplica {
    const home = { notice: { name, node: 'a', epoch: 2 } } as Home;
    const replica = new MailboxReplica(home, 0, false, replicas);
    replicas.add(replica);
    for (const stage of stages) replica.become(CopyStage[stage]);
    return replica;
  }

  const open = (): Replicas => new Replicas({ clock: 0 }, rejectChange);

  it('all lead to a whole copy', () => {
    for (const stage of Object.values(CopyStage)) {
      const reached = new Set(stage.next);
      for (const name of reached) for (const next of CopyStage[name].next) reached.add(next);
      assert.ok(reached.has('whole'), stage.name);
    }
  });

  it('let no copy become whole without a fill', () => {
    assert.throws(() => replicaIn(open(), 'agent:a', 'asking', 'whole'), /agent:a.*asking.*whole/);
  });

  it('make a real shard log an impossible change, and go on', () => {
    const errors: object[] = [];
    const log = new ReplicationLog({ error: (fields: object) => errors.push(fields) } as never);
    const replicas = new Replicas({ clock: 0 }, (change) => log.impossible(change));
    assert.ok(replicaIn(replicas, 'agent:a', 'asking', 'whole').isWhole);
    assert.deepEqual(errors, [
      { mailbox: 'agent:a', epoch: 2, from: 'asking', to: 'whole', code: 'INTERNAL' },
    ]);
  });

  it('keep the open request of a copy that breaks, and drop its stream', () => {
    const replicas = open();
    const replica = replicaIn(replicas, 'agent:a', 'asking', 'filling', 'whole');
    replica.beginRequest(7);
    assert.ok(replica.isWhole && replica.stream !== null);
    replicas.broken(replica);
    assert.deepEqual([replica.stage.name, replica.request, replica.stream], ['asking', 7, null]);
    replica.endRequest();
    assert.deepEqual([replica.stage.name, replica.request], ['lacking', 0]);
  });

  it('queue a candidate before the homes that came earlier', () => {
    const replicas = open();
    const home = replicaIn(replicas, 'agent:a', 'queued');
    const candidate = replicaIn(replicas, 'agent:b');
    Object.assign(candidate.home.notice, { store: 'copy', placement: { homeStore: 'home' } });
    candidate.become(CopyStage.queued);
    assert.equal(replicas.nextQueued, candidate);
    candidate.become(CopyStage.asking);
    assert.equal(replicas.nextQueued, home);
  });

  it('decide the queue and the counts of a shard, which leave out unlisted replicas', () => {
    const replicas = open();
    const counts = (): number[] => [
      Number(replicas.nextQueued !== undefined),
      replicas.filling,
      replicas.notWhole,
    ];
    const all = [
      replicaIn(replicas, 'agent:a', 'queued'),
      replicaIn(replicas, 'agent:b', 'queued', 'asking', 'filling'),
      replicaIn(replicas, 'agent:c', 'asking', 'filling', 'whole'),
    ];
    assert.deepEqual(counts(), [1, 1, 2]);
    for (const replica of all) replicas.delete(replica);
    assert.deepEqual(counts(), [0, 0, 0]);
    for (const replica of all) replicas.broken(replica);
    assert.deepEqual(counts(), [0, 0, 0]);
  });
});
