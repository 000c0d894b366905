import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { GOODBYE } from '../../../../../shards/live/control/leaving.js';
import type { Node } from '../../cluster.js';
import { Subscriber, spec } from '../../two-shards.js';
import { HELLO } from '../../wires.js';
import {
  type Agent,
  ack,
  answered,
  assured,
  cluster,
  consume,
  eachWithCluster,
  end,
  open,
  runUntil,
  settingsOf,
} from './mailbox-cluster.js';

const PATTERN = 'edit.*';
const OPTIONS = { prefetch: 1 };

describe('jobs in flight', () => {
  eachWithCluster();

  /** Starts two nodes with four shards each. The mailbox lives on shard `home` of `a`. */
  async function begin(): Promise<{ a: Node; b: Node; home: number; boss: Agent }> {
    const a = await cluster.add('a', 4, settingsOf('a'));
    await cluster.run();
    const boss = open(a, 0, 'boss');
    await consume(boss, 'crew', PATTERN);
    const { handle } = a.gateway.mailboxes.table.named(`group:crew:${PATTERN}`)!.notice;
    const { consuming } = a.shards[0];
    consuming.left(boss.session, GOODBYE);
    const b = await cluster.add('b', 4, settingsOf('b'));
    cluster.link('a', 'b');
    await cluster.run();
    return { a, b, home: handle >>> 24, boss };
  }

  /** Reconnects an agent, perhaps to another shard or node, and asks to resume its session. */
  function comeBack(node: Node, slot: number, { session: before }: Agent): Agent {
    const { sessions } = node.shards[slot];
    const resume = { session: before.id, received: before.window.delivered };
    const { session } = sessions.open({ ...HELLO, agentId: before.agent.agentId, resume });
    const sink = new Subscriber();
    sessions.attach(session, sink);
    return { node, slot, session, sink };
  }

  const lose = ({ node, slot, session }: Agent): void => node.shards[slot].sessions.lost(session, true);
  const attemptsOf = ({ sink }: Agent) => sink.got.map(({ text, attempt }) => `${text} ${attempt}`);

  for (const where of ['the shard of the mailbox', 'another shard', 'another node'] as const) {
    const placeOf = (a: Node, b: Node, home: number): [Node, number] =>
      where === 'another node' ? [b, 2] : [a, where === 'another shard' ? (home + 1) % 4 : home];

    it(`stay with a worker on ${where} that loses its connection and comes back`, async () => {
      const { a, b, home, boss } = await begin();
      const [node, slot] = placeOf(a, b, home);
      const ann = open(node, slot, 'ann');
      await consume(ann, 'crew', PATTERN, OPTIONS);
      await assured(boss, 'edit.x', 'one');
      lose(ann);
      const bob = open(a, 1, 'bob');
      await consume(bob, 'crew', PATTERN, OPTIONS);
      await assured(boss, 'edit.x', 'two');
      const back = comeBack(node, slot, ann);
      await consume(back, 'crew', PATTERN, OPTIONS);
      await cluster.run();
      assert.deepEqual([attemptsOf(back), attemptsOf(bob)], [['one 1'], ['two 1']]);
    });

    it(`go to others at once when a new process takes the name of a worker on ${where}`, async () => {
      const { a, b, home, boss } = await begin();
      const [node, slot] = placeOf(a, b, home);
      const ann = open(node, slot, 'ann');
      await consume(ann, 'crew', PATTERN, OPTIONS);
      await assured(boss, 'edit.x', 'one');
      lose(ann);
      const bob = open(a, 1, 'bob');
      await consume(bob, 'crew', PATTERN, OPTIONS);
      await cluster.run();
      assert.deepEqual(attemptsOf(bob), []);
      const restarted = open(node, slot, 'ann');
      await consume(restarted, 'crew', PATTERN, OPTIONS);
      await cluster.run();
      assert.deepEqual([...attemptsOf(restarted), ...attemptsOf(bob)], ['one 2']);
    });

    it(`stay with a worker on ${where} when the shard of the mailbox crashes`, async () => {
      const { a, b, home, boss } = await begin();
      const [node, slot] = placeOf(a, b, home);
      let ann = open(node, slot, 'ann');
      await consume(ann, 'crew', PATTERN, OPTIONS);
      const away = open(a, boss.slot === home ? 1 : 0, 'p');
      await assured(away, 'edit.x', 'one');
      a.killShard(home);
      await cluster.run();
      await a.restartShard(home);
      await cluster.run();
      const bob = open(a, home, 'bob');
      await consume(bob, 'crew', PATTERN, OPTIONS);
      if (ann.node === a && ann.slot === home) {
        ann = comeBack(a, home, ann);
        await consume(ann, 'crew', PATTERN, OPTIONS);
      }
      await cluster.run();
      assert.deepEqual([attemptsOf(ann).at(-1), attemptsOf(bob)], ['one 1', []]);
      assert.ok(ann.sink.got.at(-1)!.repeated);
    });
  }

  it('stay with a worker that returns through another node, whatever its first node does', async () => {
    const { a, b, boss } = await begin();
    const ann = open(b, 2, 'ann');
    await consume(ann, 'crew', PATTERN, OPTIONS);
    const bob = open(a, 1, 'bob');
    await consume(bob, 'crew', PATTERN, OPTIONS);
    await assured(boss, 'edit.x', 'one', 'two');
    const [job] = attemptsOf(ann);
    end('b');
    await cluster.run();
    cluster.tellState('b', 'dead');
    await cluster.run();
    await ack(bob, bob.sink.got[0].mailbox, bob.sink.got[0].offset);
    const back = comeBack(a, 3, ann);
    await consume(back, 'crew', PATTERN, OPTIONS);
    await cluster.run();
    assert.deepEqual([attemptsOf(back), attemptsOf(bob).length], [[job], 1]);
  });

  it('stay with a worker that loses its connection again before its request is answered', async () => {
    const { a, b, boss } = await begin();
    const ann = open(a, 2, 'ann');
    await consume(ann, 'crew', PATTERN, OPTIONS);
    await assured(boss, 'edit.x', 'one');
    const bob = open(a, 1, 'bob');
    await consume(bob, 'crew', PATTERN, OPTIONS);
    lose(ann);
    const brief = comeBack(b, 2, ann);
    await cluster.run();
    cluster.way('a', 'b').stuck = true;
    void b.shards[2].consuming.consume(brief.session, spec(brief.session, 'crew', PATTERN, OPTIONS));
    await cluster.run();
    lose(brief);
    b.shards[2].sessions.end(brief.session, null, '');
    const back = comeBack(a, 3, brief);
    await consume(back, 'crew', PATTERN, OPTIONS);
    cluster.way('a', 'b').stuck = false;
    await cluster.run();
    assert.deepEqual([attemptsOf(back), attemptsOf(bob)], [['one 1'], []]);
  });

  it('stay with a worker whose shard crashes before its request is answered', async () => {
    const { a, b, home, boss } = await begin();
    const ann = open(b, 2, 'ann');
    await consume(ann, 'crew', PATTERN, OPTIONS);
    await assured(boss, 'edit.x', 'one');
    const bob = open(a, 1, 'bob');
    await consume(bob, 'crew', PATTERN, OPTIONS);
    let answer = (): void => {};
    const copied = new Promise<void>((resolve) => (answer = resolve));
    mock.method(a.shards[home].mailboxes, 'ready', () => copied);
    b.shards[2].consuming.consume(ann.session, spec(ann.session, 'crew', PATTERN, OPTIONS)).catch(() => {});
    await cluster.run();
    b.killShard(2);
    await cluster.run();
    answer();
    await cluster.run();
    const back = comeBack(a, 3, ann);
    await consume(back, 'crew', PATTERN, OPTIONS);
    await cluster.run();
    assert.deepEqual([attemptsOf(back), attemptsOf(bob)], [['one 1'], []]);
  });

  it('leave no answer on a link that has ended, when their shard crashes during a request', async () => {
    const { a, b, home } = await begin();
    const ann = open(b, 2, 'ann');
    await consume(open(a, 1, 'bob'), 'crew', PATTERN, OPTIONS);
    mock.method(a.shards[home].mailboxes, 'ready', () => new Promise(() => {}));
    b.shards[2].consuming.consume(ann.session, spec(ann.session, 'crew', PATTERN, OPTIONS)).catch(() => {});
    await cluster.run();
    cluster.cut('a', 'b');
    await cluster.run();
    a.killShard(home);
    await cluster.run();
    assert.equal(a.gateway.exchange.pool.held, 0);
  });

  it('stay with a worker whose own request is the first that the restarted mailbox gets', async () => {
    const { a, b, home, boss } = await begin();
    const ann = open(b, 2, 'ann');
    await consume(ann, 'crew', PATTERN, OPTIONS);
    await assured(boss, 'edit.x', 'one');
    const bob = open(a, (home + 1) % 4, 'bob');
    await consume(bob, 'crew', PATTERN, { prefetch: 10 });
    a.killShard(home);
    cluster.way('a', 'b').stuck = true;
    await a.restartShard(home);
    await cluster.run();
    const request = b.shards[2].consuming.consume(
      ann.session,
      spec(ann.session, 'crew', PATTERN, { prefetch: 0 }),
    );
    await cluster.run();
    cluster.way('a', 'b').stuck = false;
    await answered(request);
    assert.deepEqual(attemptsOf(bob), []);
  });

  it('stay with a worker that loses its connection while a silent node still has its first one', async () => {
    const { a, b, boss } = await begin();
    const first = open(b, 2, 'ann');
    await consume(first, 'crew', PATTERN, { prefetch: 0 });
    cluster.way('a', 'b').stuck = cluster.way('b', 'a').stuck = true;
    const ann = comeBack(a, 3, first);
    await consume(ann, 'crew', PATTERN, OPTIONS);
    await assured(boss, 'edit.x', 'one');
    const bob = open(a, 1, 'bob');
    await consume(bob, 'crew', PATTERN, OPTIONS);
    lose(ann);
    await cluster.run();
    const back = comeBack(a, 3, ann);
    await consume(back, 'crew', PATTERN, OPTIONS);
    await cluster.run();
    assert.deepEqual([attemptsOf(back), attemptsOf(bob)], [['one 1'], []]);
  });

  it('go to others without a failure when a worker returns but has left the group', async () => {
    const { a, home, boss } = await begin();
    const ann = open(a, (home + 1) % 4, 'ann');
    await consume(ann, 'crew', PATTERN, OPTIONS);
    await assured(boss, 'edit.x', 'one');
    lose(ann);
    const bob = open(a, home, 'bob');
    await consume(bob, 'crew', PATTERN, OPTIONS);
    const back = comeBack(a, ann.slot, ann);
    const { consuming } = a.shards[ann.slot];
    for (const now of [0, 1999]) consuming.check(now);
    await cluster.run();
    assert.deepEqual(attemptsOf(bob), []);
    consuming.check(2000);
    await cluster.run();
    assert.deepEqual([attemptsOf(bob), attemptsOf(back)], [['one 1'], []]);
  });

  it('go to others without a failure when their worker does not return after a broker restart', async () => {
    const a = await cluster.add('a', 4, { ...settingsOf('a'), resumeWindow: 100 });
    await cluster.run();
    const boss = open(a, 0, 'boss');
    const ann = open(a, 1, 'ann');
    await consume(ann, 'crew', PATTERN, OPTIONS);
    await assured(boss, 'edit.x', 'one');
    end('a');
    const restarted = await cluster.add('a', 4, { ...settingsOf('a'), resumeWindow: 100 });
    await cluster.run();
    const bob = open(restarted, 2, 'bob');
    await consume(bob, 'crew', PATTERN, OPTIONS);
    await cluster.run();
    assert.deepEqual(attemptsOf(bob), []);
    await runUntil(() => bob.sink.got.length > 0);
    assert.deepEqual(attemptsOf(bob), ['one 1']);
  });
});
