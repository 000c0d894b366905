import assert from 'node:assert/strict';
import { type Node, Reader } from '../../cluster.js';
import { checkAfter, cluster, eachWithCluster } from './mailbox-cluster.js';

class GapReader extends Reader {
  readonly gaps: string[] = [];

  override gap(missed: number, reason?: string): void {
    this.gaps.push(`${missed} ${reason}`);
  }
}

describe('a break between two nodes', () => {
  const GAP = '-1 mesh';
  let a: Node;
  let b: Node;
  eachWithCluster();
  beforeEach(async () => {
    a = await cluster.add('a', 1);
    b = await cluster.add('b', 1);
    await play(() => cluster.link('a', 'b'));
  });

  const subscriber = (name: string, ...patterns: string[]) => a.agentWith(new GapReader(), name, 0, patterns);

  async function play(event: () => unknown): Promise<void> {
    await event();
    await cluster.run();
    await checkAfter(250);
  }

  it('gives subscribers a gap at its start and at its end', async () => {
    const early = subscriber('early', 'news').sink;
    const idle = subscriber('idle').sink;
    await play(() => cluster.cut('a', 'b'));
    const late = subscriber('late', 'news').sink;
    await play(() => cluster.link('a', 'b'));
    assert.deepEqual([early.gaps, late.gaps, idle.gaps], [[GAP, GAP], [GAP], []]);
  });

  it('gives no gap if the node has said goodbye', async () => {
    const { sink } = subscriber('reader', 'news');
    cluster.tellState('b', 'left');
    await play(() => cluster.cut('a', 'b'));
    await play(() => cluster.link('a', 'b'));
    assert.deepEqual(sink.gaps, []);
  });

  it('keeps the gap for a subscriber that resumes', async () => {
    const { session, sink } = subscriber('reader', 'news');
    a.shards[0].sessions.lost(session, true);
    await play(() => cluster.cut('a', 'b'));
    await play(() => a.shards[0].sessions.attach(session, sink));
    assert.deepEqual(sink.gaps, [GAP]);
  });

  it('includes messages that the other node has shed', async () => {
    const { sink } = subscriber('reader', 'news');
    await play(() => b.gateway.nextHopTo('a')!.queue.missing(3));
    assert.deepEqual(sink.gaps, [GAP]);
  });

  it('includes a restart of the mesh engine', async () => {
    const { sink } = subscriber('reader', 'news');
    await play(() => a.killGateway());
    await play(() => a.restartGateway());
    assert.deepEqual(sink.gaps, [GAP, GAP]);
  });

  it('leaves subscribers with the true presence of each agent', async () => {
    b.agent('stays', 0);
    const { session } = b.agent('goes', 0);
    await cluster.run();
    const { sink } = subscriber('reader', 'system.agent.**');
    const lastStates = () =>
      Object.fromEntries(
        sink.got
          .map(({ payload }) => JSON.parse(payload))
          .filter(({ node }) => node === 'b')
          .map(({ agentId, state }) => [agentId, state]),
      );
    cluster.tellState('b', 'dead');
    await play(() => cluster.cut('a', 'b'));
    assert.deepEqual(lastStates(), { goes: 'offline', stays: 'offline' });
    b.agent('comes', 0);
    await play(() => b.shards[0].sessions.end(session, null, ''));
    await play(() => cluster.link('a', 'b'));
    assert.deepEqual(lastStates(), { comes: 'online', goes: 'offline', stays: 'online' });
  });
});
