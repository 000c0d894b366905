import assert from 'node:assert/strict';
import { makeConfig } from '../../../../lib/config/index.js';
import { withoutToken } from '../../../../lib/security/identity.js';
import { BatchReader } from '../../../../lib/wire/batch.js';
import { Encoding, LANES, type Priority } from '../../../../lib/wire/frame.js';
import { utf8 } from '../../../../lib/wire/text.js';
import { FrameWriter } from '../../../../lib/wire/writer.js';
import { atOnce } from '../../../../shards/base/queues/chores.js';
import type { Chunk } from '../../../../shards/base/queues/chunks.js';
import type { Session } from '../../../../shards/live/routing/session.js';
import type { Refusal } from '../../../../shards/live/routing/sink.js';
import type { Pulse } from '../../../../shards/serving/admin/pulse.js';
import { mergeReports } from '../../../../shards/serving/admin/route-reports.js';
import { searchRoute } from '../../../../shards/serving/admin/route-search.js';
import { ROUND_TIME, ROUNDS } from '../../../../shards/serving/handover/affinity.js';
import type { Movable, MovedAgent } from '../../../../shards/serving/handover/movable.js';
import { nameOn } from '../../../integration/broker/node.js';
import { endSkipping, skipTime } from '../../../support/skip-time.js';
import { until } from '../../../support/until.js';
import { frameOf, type Node, Reader } from '../cluster.js';
import { contextOf, FakeClient } from '../fake-client.js';
import { Subscriber } from '../two-shards.js';
import { publishFrames } from '../wires.js';
import {
  type Agent,
  answered,
  assured,
  begin as beginCluster,
  cluster,
  consume,
  eachWithCluster,
  groupOn,
  open,
  settingsOf,
} from './cluster/mailbox-cluster.js';

const SHARDS = 3;

/** An agent that begins on shard 0, and belongs on shard 1 once two shards are active. */
class Mover extends Subscriber implements Movable, Agent {
  readonly canMove = true;
  readonly node: Node;
  readonly sink = this;
  /** Reads the live messages. */
  readonly reader = new Reader();
  override announces = true;
  slot = 0;
  session: Session;
  isFrozen = false;
  /** Called when the session freezes, and when its socket is between the shards. */
  onStep = (): void => {};
  /** The trouble of its node, as it was last told. */
  trouble: string | null = null;

  constructor(node: Node) {
    super();
    this.node = node;
    this.session = node.agentWith(this, nameOn(1, 'mover'), 0).session;
  }

  override send(chunk: Chunk): void {
    super.send(chunk);
    this.reader.send(chunk);
  }

  tellAddresses(): void {
    this.trouble = this.node.shards[this.slot].cluster.trouble;
  }

  freeze(): void {
    this.isFrozen = true;
    this.onStep();
  }

  async handOver(slot: number, agent: MovedAgent): Promise<void> {
    this.onStep();
    const { arrivals } = this.node.shards[slot];
    this.slot = slot;
    this.session = arrivals.expecting(agent)!;
    this.isFrozen = false;
    arrivals.takeOver(this.session, this, agent);
  }
}

describe('an agent that is handed over', () => {
  eachWithCluster();

  async function begin(): Promise<{ a: Node; b: Node; mover: Mover }> {
    const a = await cluster.add('a', SHARDS, { ...settingsOf('a'), backlog: 128 * 1024 });
    const b = await cluster.add('b', 2, settingsOf('b'));
    cluster.link('a', 'b');
    await cluster.run();
    return { a, b, mover: new Mover(a) };
  }

  async function move({ node }: Mover): Promise<void> {
    assert.equal(await answered(node.shards[0].departures.rebalance(2)), 0);
    await cluster.run();
  }

  const homeOf = ({ shards }: Node, name: string) =>
    shards.flatMap(({ table }) => table.named(name)?.home ?? [])[0];

  it('keeps its updated record on all shards and nodes', async () => {
    const { a, b, mover } = await begin();
    const changes = { capabilities: ['ocr'], metadata: '7', busy: true, offers: '{"ocr":{}}' };
    a.shards[0].sessions.update(mover.session, changes);
    await move(mover);
    for (const { sessions } of [...a.shards, ...b.shards]) {
      const { shard, capabilities, metadata, busy, offers } = sessions.directory.get(
        mover.session.agent.agentId,
      )!;
      assert.deepEqual({ shard, capabilities, metadata, busy, offers }, { shard: 1, ...changes });
    }
  });

  it('learns that its new shard lacks the trouble of the old one', async () => {
    const { a, mover } = await begin();
    const { cluster: view, sessions } = a.shards[0];
    view.checkGateway({ isGatewayGone: true } as Pulse, sessions);
    await cluster.run();
    assert.match(mover.trouble!, /mesh worker/);
    await move(mover);
    assert.equal(mover.trouble, null);
  });

  it('goes to the shard that it calls once that has file descriptors for it, and stays there', async () => {
    const { a, mover } = await begin();
    const { affinity, exchange } = a.shards[0];
    const cycle = async (active: number, onlyUnsettled: boolean, spare: number): Promise<number> => {
      const terms = { onlyUnsettled, spare: Array(SHARDS).fill(spare) };
      await answered(a.shards[mover.slot].departures.rebalance(active, terms));
      await cluster.run();
      return mover.slot;
    };
    assert.equal(await cycle(2, true, 1), 0);
    for (let round = 0; round <= ROUNDS.gain; round++) {
      for (let call = 0; call < 1000; call++) affinity.called(mover.session.agent.agentId, 2);
      atOnce(affinity.judge(exchange.clock + round * 2 * ROUND_TIME));
    }
    assert.deepEqual([await cycle(2, true, 0), await cycle(2, true, 1), await cycle(1, false, 1)], [0, 2, 2]);
  });

  it('keeps its session if a resume reaches the new shard before the socket', async () => {
    const { a, mover } = await begin();
    const { agentId, session } = mover.session.agent;
    const clients: FakeClient[] = [];
    mover.session.window.delivered = 3;
    mover.onStep = () => {
      const client = FakeClient.binary(contextOf(a.shards[1], 1, makeConfig({})));
      client.greet(agentId, [], { session, received: 3 });
      clients.push(client);
    };
    await move(mover);
    assert.deepEqual(
      [...clients.map(({ errors }) => errors[0]?.code), mover.session.ended],
      ['OVERLOADED', 'OVERLOADED', false],
    );
  });

  it('keeps its session if it moves while the token of a resume is checked', async () => {
    const { a, mover } = await begin();
    const { agentId, session } = mover.session.agent;
    const client = FakeClient.binary({
      ...contextOf(a.shards[0], 0, makeConfig({})),
      node: 'a',
      move: () => false,
      authorise: () => move(mover).then(() => withoutToken(agentId)),
    });
    client.greet(agentId, [], { session, received: 0 });
    await until('the answer', () => client.errors.length > 0 || client.welcome !== null);
    assert.deepEqual([client.errors[0]?.code, mover.slot, mover.session.ended], ['OVERLOADED', 1, false]);
  });

  it('is listed once as a receiver at each step', async () => {
    const { a, mover } = await begin();
    a.shards[0].sessions.subscribe(mover.session, ['news']);
    const seen: number[][] = [];
    const look = (): void => {
      const parts = a.shards.map(({ sessions, table, exchange }) => {
        const steps = searchRoute({ op: 'route', topic: 'news' }, sessions, table, exchange.settings);
        for (let step = steps.next(); ; step = steps.next()) if (step.done) return step.value;
      });
      const { agents, counts } = mergeReports('news', parts, []);
      seen.push([agents.length, counts.agents]);
    };
    mover.onStep = look;
    await move(mover);
    look();
    assert.deepEqual(seen, Array(3).fill([1, 1]));
  });

  it('is held by a slow subscriber while marks are still on their way to its new shard', async () => {
    const { a, mover } = await begin();
    const slow = new Reader();
    slow.unsent = 1 << 20;
    a.agentWith(slow, 'slow', 1, ['flood']);
    await cluster.run();
    void a.shards[0].departures.rebalance(2);
    const queue = a.wires.queues[1];
    while (mover.slot === 0) {
      await cluster.step();
      // The bulk path from shard 2 is far behind.
      queue.splice(0, queue.length, ...queue.filter(({ from, urgent }) => from !== 2 || urgent));
    }
    for (let i = 0; i < 200; i++) a.publish(1, mover.session, 'flood', 2, ['x'.repeat(1000)]);
    assert.ok(mover.session.credit.holds.has('flood'));
  });

  it('cannot learn the topics of other agents by guessing their ids', async () => {
    const { a, mover } = await begin();
    await move(mover);
    const { exchange, publishing } = a.shards[mover.slot];
    const { id } = exchange.idOf(exchange.topic('blue.merger')!)!;
    const { number, text } = mover.session.sender;
    const frame = frameOf(id, 'a.guess', number, text, 2, 'x');
    const reader = new BatchReader();
    reader.open(frame, 0, frame.length, frame.length);
    reader.next();
    const refusals: Refusal[] = [];
    publishing.publishRun(mover.session, reader, { refuse: (refusal) => refusals.push(refusal) });
    assert.deepEqual(
      refusals.map(({ code, topic }) => [code, topic]),
      [['CHECKSUM_MISMATCH', null]],
    );
  });

  it('still gets expedited jobs beyond its send limit', async () => {
    const { a, mover } = await begin();
    const { topic } = await groupOn('a', mover);
    mover.session.setSendLimit(0);
    mover.session.queue.expedite('_reply.a.1.x');
    await move(mover);
    await assured(open(a, 2, 'publisher'), topic, 'job');
    assert.deepEqual(mover.texts, ['job']);
  });

  describe('with a backlog beyond its send limit', () => {
    const DOCS = Array.from({ length: 240 }, (_, i) => String(i).padEnd(1000));

    /** Three shards have sent documents to the mover, which takes none. */
    async function behind(): Promise<{ a: Node; mover: Mover; boss: Agent }> {
      const a = await cluster.add('a', SHARDS, settingsOf('a'));
      const mover = new Mover(a);
      a.shards[0].sessions.subscribe(mover.session, ['doc.*', 'control']);
      a.shards[0].sessions.subscribe(mover.session, ['position'], 'latest');
      mover.session.setSendLimit(0);
      const writers = [0, 1, 2].map((slot) => open(a, slot, nameOn(slot % 2, `writer${slot}`)));
      for (const { slot, session } of writers) {
        for (const doc of DOCS.slice(slot * 80, slot * 80 + 80))
          a.publish(slot, session, `doc.${slot}`, 2, [doc]);
        await cluster.run();
      }
      return { a, mover, boss: writers[2] };
    }

    function say(
      { node, slot, session }: Agent,
      topic: string,
      text: string,
      { priority = 'normal', retain, ttl }: { priority?: Priority; retain?: boolean; ttl?: number } = {},
    ): void {
      node.shards[slot].exchange.tick();
      const frame = new FrameWriter(65_536).publish({
        topic,
        sender: session.sender.number,
        from: session.sender.text,
        lane: LANES.indexOf(priority),
        encoding: Encoding.text,
        payload: utf8(text),
        retain,
        extensions: ttl === undefined ? undefined : { ttl },
      });
      assert.deepEqual(publishFrames(node.shards[slot], session, frame), []);
    }

    async function allow(mover: Mover, bytes: number): Promise<string[]> {
      mover.session.setSendLimit(mover.session.window.handed + bytes);
      await cluster.run();
      return mover.reader.heard;
    }

    it('gets critical, latest and high messages ahead of that backlog', async () => {
      const { a, mover, boss } = await behind();
      await move(mover);
      say(boss, 'control', 'stop', { priority: 'critical' });
      say(boss, 'position', 'here');
      say(boss, 'control', 'soon', { priority: 'high' });
      await cluster.run();
      a.shards[1].sessions.check();
      await cluster.run();
      assert.deepEqual([mover.slot, mover.reader.heard], [1, ['stop', 'here']]);
      assert.ok((await allow(mover, 8192)).includes('soon'));
    });

    it('still gets other topics ahead of those on which it is behind', async () => {
      const { mover, boss } = await behind();
      mover.session.setOvertaking({ patterns: ['doc.*'], limit: 1 << 20 });
      mover.onStep = () => say(boss, 'control', 'meanwhile');
      await move(mover);
      say(boss, 'control', 'after');
      await cluster.run();
      assert.deepEqual([mover.slot, mover.reader.heard], [1, ['meanwhile', 'meanwhile', 'after']]);
    });

    it('gets each message once and in order, with its topic and sender', async () => {
      const { mover, boss } = await behind();
      mover.onStep = () => say(boss, 'doc.2', 'meanwhile');
      await move(mover);
      assert.deepEqual(await allow(mover, 1 << 20), [...DOCS, 'meanwhile', 'meanwhile']);
      for (const { topic, from, whole } of mover.reader.got)
        assert.ok(whole && from.startsWith(`writer${topic.at(-1)}`), `${topic} from ${from}`);
    });

    it('ends with the newest last value, although that one is more urgent', async () => {
      const { a, mover } = await behind();
      const boss = open(a, 1, nameOn(1, 'boss'));
      say(boss, 'control', 'old', { priority: 'low', retain: true });
      await cluster.run();
      mover.onStep = () => {
        if (mover.session.ended) say(boss, 'control', 'new', { priority: 'high', retain: true });
      };
      await move(mover);
      const values = (await allow(mover, 1 << 20)).filter((text) => !DOCS.includes(text));
      assert.deepEqual(values, ['old', 'new']);
    });

    it('does not get a message whose time to live ends after the move', async () => {
      const { a, mover, boss } = await behind();
      say(boss, 'control', 'brief', { ttl: 20 });
      say(boss, 'control', 'lasting', { ttl: 60_000 });
      const sent = performance.now();
      await move(mover);
      await until('the time to live has passed', () => performance.now() > sent + 22);
      a.shards[1].exchange.tick();
      assert.deepEqual(await allow(mover, 1 << 20), [...DOCS, 'lasting']);
    });
  });

  it('keeps the counts of its activity', async () => {
    const { mover } = await begin();
    const counts = {
      sent: 1,
      jobs: 2,
      finished: 4,
      shed: 3,
      owesSince: 6,
      handlers: { running: 1, longest: 8000, topic: 'job', queued: 0 },
      hangsOnJob: true,
      warnAfter: 7000,
    };
    Object.assign(mover.session.tally, counts);
    await move(mover);
    assert.deepEqual([mover.slot, mover.session.tally.state()], [1, { ...counts, owed: null }]);
  });

  it('leaves its mailbox the options that another consumer has set since', async () => {
    const { a, mover } = await begin();
    const { name, topic } = await groupOn('a', mover, { lease: 1000 });
    await consume(open(a, 2, 'newer'), 'g', topic.replace(/x$/, '*'), { lease: 90_000 });
    await move(mover);
    assert.equal(homeOf(a, name).options.lease, 90_000);
  });

  afterEach(endSkipping);

  it('stays, and is not paused, while a silent node owes it an answer', async () => {
    const { a, b, mover } = await begin();
    const { topic } = await groupOn('b', open(b, 0, 'worker'));
    cluster.way('a', 'b').stuck = true;
    await assured(mover, topic, 'one');
    skipTime(520);
    const left = a.shards[0].departures.rebalance(2);
    await cluster.run();
    const { isFrozen } = mover;
    cluster.way('a', 'b').stuck = false;
    assert.deepEqual([await answered(left), isFrozen], [1, false]);
    await cluster.run();
    await move(mover);
  });

  it('goes on consuming from another node when its first shard dies', async () => {
    const { a, b, mover } = await begin();
    const { topic } = await groupOn('b', mover);
    await move(mover);
    a.killShard(0);
    await cluster.run();
    await assured(open(b, 0, 'boss'), topic, 'one');
    assert.deepEqual(
      mover.got.map(({ text }) => text),
      ['one'],
    );
  });

  it('leaves its mailbox on another node when its new shard dies', async () => {
    const { a, b, mover } = await begin();
    const { name } = await groupOn('b', mover);
    await move(mover);
    assert.equal(homeOf(b, name).consumers.size, 1);
    a.killShard(1);
    await cluster.run();
    assert.equal(homeOf(b, name).consumers.size, 0);
  });
});

describe('a shard that wakes in a cluster', () => {
  eachWithCluster();

  it('is ready only when it knows the subscribers of other nodes', async () => {
    const [a, b] = await beginCluster('a', 'b');
    const { sink } = b.agent('listener', 0, ['news']);
    a.killShard(1);
    await cluster.run();
    const published = a.restartShard(1, true).then(() => {
      a.publish(1, a.agent('first', 1).session, 'news', 2, ['hello']);
    });
    await answered(published);
    await cluster.run();
    assert.deepEqual(sink.heard, ['hello']);
  });
});
