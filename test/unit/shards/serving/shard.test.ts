import assert from 'node:assert/strict';
import { OFFSET_LANE } from '../../../../lib/wire/frame.js';
import { Reason } from '../../../../shards/base/telemetry/ledger.js';
import { encodeControlMessage } from '../../../../shards/live/control/messages.js';
import type { Session } from '../../../../shards/live/routing/session.js';
import { everywhere } from '../../../../shards/serving/connections/commands.js';
import type { Shard } from '../../../../shards/serving/shard.js';
import { Counter, drops, HELLO, hasMessages, makeBlock, makeShard, publish, Wires } from '../wires.js';

describe('two shards', () => {
  // The two paths of a link have no common order.
  for (const [name, paths] of [
    ['urgent first', [0, 1]],
    ['bulk first', [1, 0]],
  ] as const) {
    for (const read of paths) {
      it(`hear both paths after a process read only greeting ${read + 1} of 2 and died (${name})`, async () => {
        const wires = new Wires();
        const survivor = makeShard(wires, 0, 1);
        await Promise.all([survivor.start([]), makeShard(wires, 1, 1).start([])]);
        wires.readers[1] = null;
        wires.queues[1][read].shift();
        wires.run(paths);
        survivor.peerDown(1, 1);
        const successor = makeShard(wires, 1, 2);
        await successor.start([]);
        wires.run(paths);

        // This message travels on both paths.
        const peers = [survivor.exchange.peers[1]!, successor.exchange.peers[0]!];
        for (const peer of peers) peer.tellBothPaths(encodeControlMessage({ t: 'finished' }));
        wires.run(paths);
        assert.deepEqual(
          peers.map(({ unfinished }) => unfinished),
          [0, 0],
        );
      });
    }

    it(`reach each other in every lane after a restart, whichever path is read first (${name})`, async () => {
      const wires = new Wires();
      const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
      await Promise.all(shards.map((shard) => shard.start([])));
      wires.run(paths);
      for (let incarnation = 1; incarnation <= 4; incarnation++) {
        if (incarnation > 1) {
          // The old process is gone, and records for it still wait in the rings.
          wires.readers[1] = null;
          shards[0].peerDown(1, incarnation - 1);
          shards[1] = makeShard(wires, 1, incarnation);
          await shards[1].start([]);
          wires.run(paths);
        }
        const sinks = [new Counter(), new Counter()];
        const sessions = shards.map((shard, slot) => {
          const agentId = `agent-${slot}-${incarnation}`;
          const { session } = shard.sessions.open({ ...HELLO, agentId, subscriptions: [`to.${slot}`] });
          shard.sessions.attach(session, sinks[slot]);
          return session;
        });
        wires.run(paths);
        for (const [slot, shard] of shards.entries()) {
          for (let lane = 0; lane < 5; lane++) publish(shard, sessions[slot], `to.${1 - slot}`, lane);
        }
        wires.run(paths);
        assert.deepEqual(
          sinks.map(({ frames }) => frames),
          [5, 5],
          `incarnation ${incarnation}`,
        );
        for (const [slot, shard] of shards.entries()) shard.sessions.end(sessions[slot], null, '');
        wires.run(paths);
      }
    });
  }

  it('send critical and high messages on the urgent path, ahead of all others', async () => {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    shards[1].sessions.open({ ...HELLO, agentId: 'subscriber', subscriptions: ['x'] });
    const { session } = shards[0].sessions.open({ ...HELLO, agentId: 'publisher' });
    wires.run([0, 1]);
    for (let lane = 0; lane < 5; lane++) publish(shards[0], session, 'x', lane);
    const lanes = wires.queues[1].map((path) =>
      path.filter(hasMessages).map(({ bytes }) => bytes[OFFSET_LANE] & 7),
    );
    assert.deepEqual(lanes, [
      [0, 1],
      [2, 3, 4],
    ]);
  });

  it('count the time on their link against the time to live', async () => {
    const wires = new Wires();
    const block = makeBlock();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1, {}, block)];
    await Promise.all(shards.map((shard) => shard.start([])));
    const subscriber = shards[1].sessions.open({
      ...HELLO,
      agentId: 'subscriber',
      subscriptions: ['x'],
    }).session;
    const sink = new Counter();
    shards[1].sessions.attach(subscriber, sink);
    const { session } = shards[0].sessions.open({ ...HELLO, agentId: 'publisher' });
    wires.run([0, 1]);
    publish(shards[0], session, 'x', 2, 1, 60_000);
    publish(shards[0], session, 'x', 2, 1, 3_600_000);
    // Pretend that they were in flight for two minutes.
    for (const item of wires.queues[1][1]) item.stamp = (item.stamp - 120_000) >>> 0;
    wires.run([0, 1]);
    shards[1].exchange.endCycle();
    assert.equal(sink.frames, 1);
    assert.equal(drops(block, Reason.expired), 1);
  });
});

describe('the routes of a shard', () => {
  it('are recomputed only when a subscription changes them', async () => {
    const wires = new Wires();
    const shard = makeShard(wires, 0, 1);
    await shard.start([]);
    const { exchange, interest } = shard;
    const [first, second] = ['first', 'second'].map(
      (agentId) => shard.sessions.open({ ...HELLO, agentId }).session,
    );
    const routes = () => ['a.x', 'b.x'].map((text) => exchange.routeOf(exchange.topic(text)!));
    let before = routes();
    const changed = () => {
      const now = routes();
      const which = now.map((route, index) => route !== before[index]);
      before = now;
      return which;
    };
    publish(shard, first, 'a.x', 2);
    assert.deepEqual(changed(), [false, false]);
    interest.subscribe(first, ['a.*']);
    assert.deepEqual(changed(), [true, false]);
    interest.subscribe(second, ['**.x']);
    assert.deepEqual(changed(), [true, true]);
    interest.unsubscribe(first, ['a.*']);
    assert.deepEqual(changed(), [true, false]);
    assert.deepEqual(before[0].sessions, [second]);
    const peer = exchange.peers[1]!;
    interest.heard(peer, ['b.**'], []);
    assert.deepEqual(changed(), [false, true]);
    assert.deepEqual(before[1].peers, [peer]);
    interest.heard(peer, [], ['b.**']);
    assert.deepEqual(changed(), [false, true]);
  });

  it('are cached for maxTopics topics', async () => {
    const shard = makeShard(new Wires(), 0, 1, { maxTopics: 1024 });
    await shard.start([]);
    const { exchange } = shard;
    for (let i = 0; i < 3000; i++) exchange.routeOf(exchange.topic(`a.${i}`)!);
    assert.equal(exchange.topics.size, 1024);
  });
});

describe('the number of an agent that has left', () => {
  it('is not reused while a queue holds its messages', async () => {
    const shard = makeShard(new Wires(), 0, 1);
    await shard.start([]);
    const { exchange, sessions } = shard;
    const slow = new Counter();
    slow.unsent = 1024 * 1024;
    const subscriber = sessions.open({ ...HELLO, agentId: 'slow', subscriptions: ['x'] }).session;
    sessions.attach(subscriber, slow);
    const { session } = sessions.open({ ...HELLO, agentId: 'gone' });
    publish(shard, session, 'x', 2);
    sessions.end(session, null, '');
    /** The number that the next agent would get a minute later. */
    const next = (): number => {
      const left = exchange.now;
      while (exchange.tick() === left);
      exchange.releaseNumbers(sessions.all());
      return exchange.senders.allot('next', (exchange.now + 60_000) >>> 0)!.number;
    };
    assert.notEqual(next(), session.sender.number);
    slow.unsent = 0;
    subscriber.touch();
    exchange.endCycle();
    assert.equal(slow.frames, 1);
    assert.equal(next(), session.sender.number);
  });
});

describe('the link from one shard to another', () => {
  async function pair(): Promise<{ wires: Wires; shard: Shard; sessions: Session[] }> {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    const sessions = ['a', 'b'].map((agentId) => shards[0].sessions.open({ ...HELLO, agentId }).session);
    shards[1].sessions.open({ ...HELLO, agentId: 'subscriber', subscriptions: ['to.subscriber'] });
    wires.run([0, 1]);
    return { wires, shard: shards[0], sessions };
  }

  it('reports only the first and the last subscriber of a pattern', async () => {
    const { wires, shard, sessions } = await pair();
    const [first, second] = sessions;
    const told = (change: () => void) => {
      change();
      const count = wires.queues[1].flat().length;
      wires.run([0, 1]);
      return count;
    };
    const { interest } = shard;
    assert.equal(
      told(() => interest.subscribe(first, ['x'])),
      1,
    );
    assert.equal(
      told(() => interest.subscribe(second, ['x'])),
      0,
    );
    assert.equal(
      told(() => interest.unsubscribe(first, ['x'])),
      0,
    );
    assert.equal(
      told(() => interest.unsubscribe(second, ['x'])),
      1,
    );
  });

  it('carries urgent lanes on the urgent path, and the others on the bulk path', async () => {
    const { wires, shard, sessions } = await pair();
    const paths = [0, 1, 2, 3, 4].map((lane) => {
      publish(shard, sessions[0], 'to.subscriber', lane);
      const [urgent, bulk] = wires.queues[1].map((path) => path.splice(0).length > 0);
      return [urgent, bulk];
    });
    const [urgent, bulk] = [
      [true, false],
      [false, true],
    ];
    assert.deepEqual(paths, [urgent, urgent, bulk, bulk, bulk]);
  });
});

describe('a draining shard', () => {
  it('waits until the other shards have finished on both paths, in either order', async () => {
    for (const paths of [
      [0, 1],
      [1, 0],
    ] as const) {
      const wires = new Wires();
      const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
      await Promise.all(shards.map((shard) => shard.start([])));
      wires.run([0, 1]);
      const [shard, other] = shards;
      shard.drain();
      assert.equal(shard.quiet(0), false);
      other.drain();
      for (const path of paths) {
        assert.equal(shard.quiet(0), false);
        for (const { from, urgent, kind, stamp, bytes } of wires.queues[0][path].splice(0))
          wires.readers[0]!.onRecord(from, urgent, kind, stamp, bytes, 0, bytes.length);
      }
      assert.equal(shard.quiet(0), true);
    }
  });
});

describe('a session that was stuck', () => {
  for (const size of [100, 1000, 60_000]) {
    it(`learns of every missed message, even if its backlog drains in one turn (${size} bytes each)`, async () => {
      const shard = makeShard(new Wires(), 0, 1, { backlog: 128 * 1024, stallLimit: 0 });
      await shard.start([]);
      const sink = new Counter();
      const { session } = shard.sessions.open({ ...HELLO, subscriptions: ['x'] });
      shard.sessions.attach(session, sink);
      sink.unsent = 1024 * 1024;
      const total = Math.ceil((1024 * 1024) / size);
      for (let i = 0; i < total; i++) {
        publish(shard, session, 'x', 2, size);
        shard.check(1);
      }
      assert.equal(sink.frames, 0);
      assert.equal(sink.missed, 0);
      assert.ok(session.lanes.bytes <= 128 * 1024);
      sink.unsent = 0;
      session.touch();
      // One cycle sends, and the second handles the effects.
      shard.exchange.endCycle();
      shard.exchange.endCycle();
      assert.ok(sink.frames > 0 && sink.missed > 0);
      assert.equal(sink.frames + sink.missed, total);
    });
  }
});

describe('a session that is resumed', () => {
  const resume = (session: Session, received = 0) => ({
    ...HELLO,
    resume: { session: session.id, received },
  });

  it('releases its publishers, even if its old connection still seemed alive', async () => {
    const shard = makeShard(new Wires(), 0, 1, { backlog: 128 * 1024 });
    await shard.start([]);
    const old = new Counter();
    old.unsent = 1024 * 1024;
    const { session } = shard.sessions.open({ ...HELLO, subscriptions: ['x'] });
    shard.sessions.attach(session, old);
    const publisher = shard.sessions.open({ ...HELLO, agentId: 'publisher' }).session;
    shard.sessions.attach(publisher, new Counter());
    for (let i = 0; i < 120; i++) publish(shard, publisher, 'x', 2, 1000);
    assert.equal(publisher.credit.holds.size, 1);
    shard.sessions.open(resume(session));
    shard.sessions.attach(session, new Counter());
    assert.equal(old.closed, true);
    assert.equal(publisher.credit.holds.size, 0);
    assert.equal(shard.exchange.underPressure.size, 0);
  });

  it('keeps the routes of the patterns that the hello repeats', async () => {
    const shard = makeShard(new Wires(), 0, 1);
    await shard.start([]);
    const { session } = shard.sessions.open(HELLO);
    shard.sessions.attach(session, new Counter());
    shard.sessions.subscribe(session, ['x'], 'latest');
    shard.sessions.open({ ...resume(session), subscriptions: ['x', 'y'] });
    assert.deepEqual([...session.patterns], ['x', 'y']);
    assert.deepEqual([...session.skips!.keys()], ['x']);
  });

  it('keeps only the connection that attached last', async () => {
    const shard = makeShard(new Wires(), 0, 1);
    await shard.start([]);
    const { session } = shard.sessions.open(HELLO);
    shard.sessions.attach(session, new Counter());
    const [first, second] = [new Counter(), new Counter()];
    // Both connections were admitted before either was attached.
    shard.sessions.open(resume(session));
    shard.sessions.open(resume(session));
    shard.sessions.attach(session, first);
    shard.sessions.attach(session, second);
    assert.deepEqual([first.closed, second.closed], [true, false]);
  });

  it('is not cut off for the announcements that its backlog needs', async () => {
    const shard = makeShard(new Wires(), 0, 1, { backlog: 64 * 1024 * 1024, window: 64 * 1024 * 1024 });
    await shard.start([]);
    const sink = new Counter();
    sink.announces = true;
    sink.unsent = 1024 * 1024;
    const { session } = shard.sessions.open({ ...HELLO, subscriptions: ['**'] });
    shard.sessions.attach(session, sink);
    for (let i = 0; i < 16_000; i++) {
      const text = `a.topic.with.a.long.name.${'x'.repeat(60)}.${i}`;
      const topic = shard.exchange.topic(text)!;
      shard.exchange.seen(topic);
      const id = shard.exchange.seen(topic)!;
      session.ids.announceTopic(id);
    }
    shard.sessions.lost(session, true);
    shard.sessions.open(resume(session));
    shard.sessions.attach(session, new Counter());
    await new Promise((resolve) => setImmediate(resolve));
    assert.equal(session.ended, false);
  });
});

describe('a hello that is refused', () => {
  it('leaves nothing behind', async () => {
    const shard = makeShard(new Wires(), 0, 1, { maxSubscriptions: 2 });
    await shard.start([]);
    assert.throws(() => shard.sessions.open({ ...HELLO, subscriptions: ['a', 'b', 'c'] }), {
      code: 'LIMIT_REACHED',
    });
    assert.equal(shard.sessions.size, 0);
    assert.equal(shard.sessions.directory.get('a'), null);
    const { session } = shard.sessions.open({ ...HELLO, subscriptions: ['a', 'b'] });
    shard.sessions.attach(session, new Counter());
    const again = { ...HELLO, subscriptions: ['c'], resume: { session: session.id, received: 0 } };
    assert.throws(() => shard.sessions.open(again), { code: 'LIMIT_REACHED' });
    // The session that it named is unharmed too.
    assert.notEqual(session.sink, null);
  });
});

describe('a shard whose peer restarts', () => {
  it('finds an agent of the peer as soon as it is announced, despite earlier lookups', async () => {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    wires.run([0, 1]);
    wires.readers[1] = null;
    shards[0].peerDown(1, 1);
    shards[1] = makeShard(wires, 1, 2);
    await shards[1].start([]);
    shards[1].sessions.open({ ...HELLO, agentId: 'found' });
    // Deliver record by record, because a lookup may come between any two.
    for (let rest = true; rest;) {
      rest = false;
      for (const slot of [0, 1]) {
        for (const path of [0, 1]) {
          const item = wires.queues[slot][path].shift();
          if (item === undefined) continue;
          rest = true;
          const { from, urgent, kind, stamp, bytes } = item;
          wires.readers[slot]!.onRecord(from, urgent, kind, stamp, bytes, 0, bytes.length);
          shards[0].exchange.routeOf(shards[0].exchange.topic('_agent.found')!);
        }
      }
      for (const reader of wires.readers) reader!.onBatchEnd();
    }
    const topic = shards[0].exchange.topic('_agent.found')!;
    assert.deepEqual(shards[0].exchange.routeOf(topic).peers, [shards[0].exchange.peers[1]]);
  });

  it('reports lost agents as offline, except those that are back already', async () => {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    wires.run([0, 1]);
    const [early, late] = ['early', 'late'].map((agentId) => {
      const presence = [`system.agent.${agentId}.online`, `system.agent.${agentId}.offline`];
      return presence.map((topic) => {
        const watcher = shards[0].sessions.open({
          ...HELLO,
          agentId: topic.replaceAll('.', '-'),
          subscriptions: [topic],
        });
        const sink = new Counter();
        shards[0].sessions.attach(watcher.session, sink);
        return sink;
      });
    });
    const counts = (sinks: Counter[]) => {
      shards[0].exchange.endCycle();
      return sinks.map(({ frames }) => frames);
    };
    wires.run([0, 1]);
    for (const agentId of ['early', 'late']) shards[1].sessions.open({ ...HELLO, agentId });
    wires.run([0, 1]);
    assert.deepEqual(
      [counts(early), counts(late)],
      [
        [1, 0],
        [1, 0],
      ],
    );
    wires.readers[1] = null;
    shards[0].sessions.open({ ...HELLO, agentId: 'early' });
    shards[0].peerDown(1, 1);
    shards[0].sessions.open({ ...HELLO, agentId: 'late' });
    assert.deepEqual(
      [counts(early), counts(late)],
      [
        [2, 0],
        [2, 1],
      ],
    );
  });

  for (const slot of [0, 1]) {
    it(`finds an agent that reconnects after many visits, the last on shard ${slot}`, async () => {
      const wires = new Wires();
      const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
      await Promise.all(shards.map((shard) => shard.start([])));
      for (const shard of [...shards, ...shards, shards[slot]]) {
        const { session } = shard.sessions.open({ ...HELLO, agentId: 'found' });
        wires.run([0, 1]);
        shard.sessions.end(session, null, '');
        wires.run([0, 1]);
      }
      wires.readers[1] = null;
      shards[0].peerDown(1, 1);
      shards[1] = makeShard(wires, 1, 2);
      await shards[1].start([]);
      wires.run([0, 1]);
      shards[1].sessions.open({ ...HELLO, agentId: 'found' });
      wires.run([0, 1]);
      assert.equal(shards[0].sessions.directory.get('found')?.state, 'online');
      assert.equal(shards[0].sessions.locate('found'), shards[0].exchange.peers[1]);
    });
  }
});

describe('a restarted shard', () => {
  it('ignores control messages that were meant for its predecessor', async () => {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    wires.run([0, 1]);
    const { session } = shards[0].sessions.open({ ...HELLO, agentId: 'x', subscriptions: ['of.x'] });
    wires.readers[1] = null;
    shards[0].peerDown(1, 1);
    shards[0].sessions.end(session, null, '');
    shards[0].sessions.open({ ...HELLO, agentId: 'y', subscriptions: ['of.y'] });
    shards[1] = makeShard(wires, 1, 2);
    await shards[1].start([]);
    wires.run([0, 1]);
    const { exchange, sessions } = shards[1];
    assert.deepEqual([...exchange.peers[0]!.interest], ['of.y']);
    assert.deepEqual([sessions.directory.get('x'), sessions.directory.get('y')?.state], [null, 'online']);
  });
});

describe('a link that is stuck', () => {
  it('counts every lost message, releases its publishers, and keeps control messages', async () => {
    const wires = new Wires();
    const block = makeBlock();
    const shards = [makeShard(wires, 0, 1, {}, block), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    const sink = new Counter();
    const subscriber = shards[1].sessions.open({
      ...HELLO,
      agentId: 'subscriber',
      subscriptions: ['x'],
    }).session;
    shards[1].sessions.attach(subscriber, sink);
    const skipper = shards[1].sessions.open({ ...HELLO, agentId: 'skipper' }).session;
    shards[1].sessions.subscribe(skipper, ['x'], 'skip');
    const skips = new Counter();
    shards[1].sessions.attach(skipper, skips);
    wires.run([0, 1]);
    const publisher = shards[0].sessions.open({ ...HELLO, agentId: 'publisher' }).session;
    shards[0].sessions.attach(publisher, new Counter());
    wires.run([0, 1]);
    wires.full = true;
    const total = 1700;
    for (let i = 0; i < total; i++) publish(shards[0], publisher, 'x', 2, 50_000);
    assert.equal(publisher.credit.holds.size, 1);
    // Open the session while only control messages still fit into the backlog.
    const late = shards[0].sessions.open({ ...HELLO, agentId: 'late' }).session;
    shards[0].sessions.attach(late, new Counter());
    wires.full = false;
    for (const peer of shards[0].exchange.peers) peer?.touch();
    // The other shard sends its agent one cycle's portion at a time, and has control messages to send.
    for (let cycle = 0; cycle < 400; cycle++) {
      for (const shard of shards) shard.exchange.endCycle();
      wires.run([0, 1]);
    }
    assert.equal(publisher.credit.holds.size, 0);
    const dropped = drops(block, Reason.linkFull);
    assert.ok(dropped > 0);
    assert.equal(sink.frames + dropped, total);
    assert.equal(sink.missed, dropped);
    skipper.skipping?.tell(skipper.sink);
    assert.equal(skips.frames + skips.missed, total);
    assert.notEqual(shards[1].sessions.directory.get('late'), null);
  });
});

describe('a shard whose peer has just started', () => {
  it('makes a subscription wait for the peer, even before the peer has synced', async () => {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    const [peer] = shards[0].exchange.peers.filter((one) => one !== null);
    // Deliver record by record, until the handshake is done.
    while (!peer.listening) {
      for (const slot of [0, 1]) {
        for (const path of [0, 1]) {
          for (const item of wires.queues[slot][path].splice(0, 1)) {
            const { from, urgent, kind, stamp, bytes } = item;
            wires.readers[slot]!.onRecord(from, urgent, kind, stamp, bytes, 0, bytes.length);
          }
        }
        wires.readers[slot]!.onBatchEnd();
      }
    }
    assert.equal(peer.up, false);
    const { session } = shards[0].sessions.open({ ...HELLO, subscriptions: ['x'] });
    shards[0].sessions.attach(session, new Counter());
    let applied = false;
    const settled = shards[0].interest.settled().then(() => {
      applied = true;
    });
    await new Promise((resolve) => setImmediate(resolve));
    assert.equal(applied, false);
    wires.run([0, 1]);
    await settled;
    assert.deepEqual(
      shards[1].exchange.route('x').peers.map(({ slot }) => slot),
      [0],
    );
  });
});

describe('the call everywhere, with which a publisher ends its drain()', () => {
  it('is answered only when the other shard has routed the earlier messages', async () => {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    wires.run([0, 1]);
    const sink = new Counter();
    const { session } = shards[0].sessions.open(HELLO);
    const subscriber = shards[1].sessions.open({ ...HELLO, agentId: 'b', subscriptions: ['task'] }).session;
    shards[1].sessions.attach(subscriber, sink);
    wires.run([0, 1]);
    publish(shards[0], session, 'task', 2);
    const answered = everywhere(shards[0], session).then(() => sink.frames);
    // The bulk path is late.
    for (const paths of [[0, 0] as const, [0, 1] as const]) {
      await new Promise((resolve) => setImmediate(resolve));
      wires.run(paths);
    }
    assert.equal(await answered, 1);
  });
});

describe('a shard whose peer stalls', () => {
  it('waits two seconds, then goes on without the peer until it answers', async () => {
    const wires = new Wires();
    const shards = [makeShard(wires, 0, 1), makeShard(wires, 1, 1)];
    await Promise.all(shards.map((shard) => shard.start([])));
    wires.run([0, 1]);
    const applied = async (): Promise<boolean> => {
      let done = false;
      void shards[0].interest.settled().then(() => {
        done = true;
      });
      await new Promise((resolve) => setImmediate(resolve));
      for (let look = 0; look < 8; look++) shards[0].check(0);
      await new Promise((resolve) => setImmediate(resolve));
      return done;
    };
    assert.equal(await applied(), false);
    shards[0].check(0);
    assert.equal(await applied(), true);
    wires.run([0, 1]);
    assert.equal(await applied(), false);
  });
});
