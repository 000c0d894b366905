import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect } from 'node:net';
import { mock } from 'node:test';
import { makeConfig } from '../../../lib/config/index.js';
import { Encoding, FrameType } from '../../../lib/wire/frame.js';
import { controlFrame, FrameWriter } from '../../../lib/wire/writer.js';
import type { Chunk } from '../../../shards/base/queues/chunks.js';
import type { Session } from '../../../shards/live/routing/session.js';
import { subscribe } from '../../../shards/serving/connections/commands.js';
import { InputScheduler } from '../../../shards/serving/connections/input-scheduler.js';
import type { JsonConnection } from '../../../shards/serving/connections/json.js';
import { shardOfSession } from '../../../shards/serving/connections/sockets.js';
import { openConnections } from '../../../shards/serving/open-connections.js';
import type { Shard } from '../../../shards/serving/shard.js';
import { aloneShard, contextOf, cycle, FakeClient } from './fake-client.js';
import { Counter, HELLO, makeShard, publish, Wires } from './wires.js';

const MANY = 500;

function open(shard: Shard, agentId: string, subscriptions: string[] = [], sink = new Counter()): Session {
  const { session } = shard.sessions.open({ ...HELLO, agentId, subscriptions });
  shard.sessions.attach(session, sink);
  return session;
}

/** A sink whose socket takes nothing. */
function stuck(): Counter {
  return Object.assign(new Counter(), { unsent: 1e9 });
}

function spin(ms: number): void {
  for (const end = performance.now() + ms; performance.now() < end;);
}

/** Collects the names that the cycle meter is given from now on. */
function occupantsOf({ exchange }: Shard): Set<string> {
  const names = new Set<string>();
  exchange.cycle.meter.note = (_now, by) => {
    if (by !== undefined) names.add(typeof by === 'string' ? by : by.occupant);
  };
  return names;
}

describe('a shard with many agents and patterns', () => {
  let wires: Wires;
  let shards: Shard[];

  async function settle(): Promise<void> {
    do {
      await cycle();
      wires.run([0, 1]);
    } while (shards.some(({ exchange }) => !exchange.chores.isIdle));
  }

  async function restart(slot: number): Promise<void> {
    shards[1 - slot].peerDown(slot, 1);
    shards[slot] = makeShard(wires, slot, 2);
    await shards[slot].start([]);
    wires.run([0, 1]);
  }

  const crowd = (): Session[] => Array.from({ length: MANY }, (_, i) => open(shards[0], `a${i}`, [`t.${i}`]));
  const online = (): string[] =>
    shards[1].sessions.directory.query({ online: true }, null, 1000).records.map(({ agentId }) => agentId);

  beforeEach(async () => {
    wires = new Wires();
    shards = [0, 1].map((slot) => makeShard(wires, slot, 1));
    await Promise.all(shards.map((shard) => shard.start([])));
    await settle();
  });

  it('removes the patterns of an ended session in slices, and routes nothing to it meanwhile', async () => {
    const { exchange, sessions, interest } = shards[0];
    const session = open(
      shards[0],
      'a',
      Array.from({ length: MANY }, (_, i) => `t.${i}`),
    );
    const topic = exchange.topic(`t.${MANY - 1}`)!;
    assert.equal(exchange.routeOf(topic).empty, false);
    sessions.end(session, null, '');
    assert.ok(interest.patterns > 0);
    assert.equal(exchange.routeOf(topic).empty, true);
    await settle();
    assert.deepEqual([exchange.trie.size, shards[1].exchange.trie.size], [0, 0]);
  });

  it('spreads the last values of many subscriptions over cycles, when one answer releases them all', async () => {
    const context = contextOf(shards[0], 0, makeConfig({}));
    const sessions = crowd();
    await settle();
    let served = 0;
    context.retained.give = async () => {
      served++;
    };
    const scheduler = new InputScheduler(context.exchange.cycle);
    // The first subscription uses up the cycle.
    scheduler.isSpent = () => served > 0;
    const subscribed = sessions.map((session) => subscribe({ ...context, scheduler }, session, ['state']));
    await cycle();
    wires.run([0, 1]);
    await subscribed[0];
    assert.equal(served, 1);
    await Promise.all(subscribed);
    assert.equal(served, MANY);
  });

  it('syncs a restarted shard in slices, including changes that come meanwhile', async () => {
    const all = crowd();
    await settle();
    await restart(1);
    const peer = shards[1].exchange.peers[0]!;
    assert.ok(online().length < MANY && !peer.up);
    for (const session of [all[0], all[MANY - 1]]) shards[0].sessions.end(session, null, '');
    open(shards[0], 'late', ['t.400']);
    wires.run([0, 1]);
    assert.ok(peer.interest.has('t.400'));
    await settle();
    assert.deepEqual([peer.up, online().length, peer.interest.size], [true, MANY - 1, MANY - 2]);
  });

  it('sends no resuming agent to a dead shard whose last records it still reads', async () => {
    const { id } = open(shards[1], 'a');
    await settle();
    const context = { ...contextOf(shards[0], 0, makeConfig({})), move: () => true };
    const hello = { ...HELLO, resume: { session: id, received: 0 } };
    assert.equal(shardOfSession(context, hello), 1);
    shards[0].links.drain = () => {};
    shards[0].peerDown(1, 1);
    assert.equal(shardOfSession(context, hello), -1);
  });

  it('forgets a lost shard in slices, and keeps the agents and patterns of its next process', async () => {
    crowd();
    await settle();
    await restart(0);
    assert.ok(online().includes('a499') && shards[1].exchange.trie.size > 1);
    open(shards[0], 'a499', ['t.499']);
    wires.run([0, 1]);
    await settle();
    assert.deepEqual([online(), shards[1].exchange.trie.size], [['a499'], 1]);
  });

  it('checks its sessions in slices', async () => {
    crowd();
    shards[0].check(0);
    assert.equal(shards[0].sessions.agents, 0);
    await settle();
    assert.equal(shards[0].sessions.agents, MANY);
  });

  it('says goodbye to all agents at once, so that none hears of the others leaving', async () => {
    crowd();
    const watcher = new Counter();
    open(shards[0], 'watcher', ['system.agent.*.offline'], watcher);
    await settle();
    assert.equal(shards[0].dismissServed(), true);
    await settle();
    assert.deepEqual([watcher.closed, watcher.frames], [true, 0]);
  });

  it('writes to many subscribers in several cycles', async () => {
    let sent = 0;
    const sink = new Counter();
    sink.send = () => {
      spin(1);
      sent++;
    };
    for (let i = 0; i < 20; i++) open(shards[0], `a${i}`, ['t'], sink);
    publish(shards[0], open(shards[0], 'publisher'), 't', 2);
    assert.ok(sent < 10);
    while (sent < 20) await cycle();
  });

  it('keeps one copy of a large broadcast for all its subscribers', async () => {
    const sinks = Array.from({ length: MANY }, stuck);
    const sessions = sinks.map((sink, i) => open(shards[0], `a${i}`, ['t'], sink));
    for (const session of sessions.slice(MANY / 2)) session.queue.wantsOffsets = true;
    const { pool } = shards[0].exchange;
    const size = 60_000;
    publish(shards[0], open(shards[0], 'publisher'), 't', 2, size);
    assert.ok(pool.held < 4 * size, `${pool.held} bytes`);
    for (const [i, sink] of sinks.entries()) {
      sink.unsent = 0;
      sink.send = (chunk) => {
        sink.frames += chunk.frames;
        pool.give(chunk as Chunk);
      };
      sessions[i].flush(0);
    }
    assert.deepEqual([sinks.filter(({ frames }) => frames === 1).length, pool.held], [MANY, 0]);
  });

  it('keeps one copy of a burst of small broadcasts', () => {
    const sink = Object.assign(stuck(), { announces: true });
    for (let i = 0; i < MANY; i++) open(shards[0], `a${i}`, ['t'], sink);
    const publisher = open(shards[0], 'publisher');
    for (let i = 0; i < 20; i++) publish(shards[0], publisher, 't', 2, 3000);
    const { held } = shards[0].exchange.pool;
    assert.ok(held < MANY * 1000, `${held} bytes`);
  });

  it('keeps one copy of the newest message for slow subscribers, and lets none overwrite it', () => {
    const sessions = Array.from({ length: 20 }, (_, i) => open(shards[0], `a${i}`, [], stuck()));
    for (const session of sessions) shards[0].interest.subscribe(session, ['t'], 'latest');
    const publisher = open(shards[0], 'publisher');
    for (let i = 0; i < 3; i++) publish(shards[0], publisher, 't', 2, 60_000);
    for (const session of sessions.slice(1)) shards[0].interest.unsubscribe(session, ['t']);
    publish(shards[0], publisher, 't', 2, 50_000);
    const kept = new Set<Uint8Array>();
    for (const session of sessions) {
      session.queue.offer = ({ bytes }) => kept.add(bytes);
      session.lanes.clear();
      session.skipping!.catchUp();
    }
    assert.equal(kept.size, 2);
  });

  for (const way of ['flushes', 'a handover'])
    it(`queues no kept message at a subscribe, and at most 256 at a time during ${way}`, () => {
      const { exchange, interest } = shards[0];
      const sink = stuck();
      const session = open(shards[0], 'a', [], sink);
      interest.subscribe(session, ['t.*'], 'latest');
      const publisher = open(shards[0], 'publisher');
      for (let i = 0; i < 10_000; i++) publish(shards[0], publisher, `t.${i}`, 2, 8);
      const { frames } = session.lanes;
      const offers = mock.method(session.queue, 'offer').mock;
      interest.subscribe(session, ['t.**']);
      assert.equal(offers.callCount(), 0);
      sink.unsent = 0;
      const steps = session.skipping!.queueAll();
      while (session.skipping!.since !== null) {
        const before = offers.callCount();
        if (way === 'flushes') session.flush(exchange.now);
        else steps.next();
        assert.ok(offers.callCount() - before <= 256);
      }
      assert.equal(frames + offers.callCount(), 10_000);
    });

  it('keeps the age of the newest message when it enters the backlog', () => {
    const { exchange, interest } = shards[0];
    const session = open(shards[0], 'a', [], stuck());
    interest.subscribe(session, ['t'], 'latest');
    const publisher = open(shards[0], 'publisher');
    for (let i = 0; i < 3; i++) publish(shards[0], publisher, 't', 2, 60_000);
    session.lanes.clear();
    const since = session.waitingSince;
    exchange.pool.now += 20_000;
    session.skipping!.catchUp();
    assert.deepEqual([session.lanes.frames, session.waitingSince], [1, since]);
  });

  it('keeps two runs apart if one takes a large route while the other is being queued', () => {
    const sessions = Array.from({ length: 20 }, (_, i) => open(shards[0], `a${i}`, ['t'], stuck()));
    const publisher = open(shards[0], 'publisher');
    const publishInner = () => publish(shards[0], publisher, 't', 2, 5000);
    publish(shards[0], publisher, 't', 2);
    mock.method(sessions[10], 'touch', publishInner, { times: 1 });
    publish(shards[0], publisher, 't', 2);
    for (const { lanes } of sessions)
      assert.ok(lanes.frames === 3 && lanes.bytes > 5000 && lanes.bytes < 6000);
  });

  it('writes a direct message before the sockets of a broadcast, unless that is critical', async () => {
    const publisher = open(shards[0], 'publisher');
    const order: string[] = [];
    const noting = (name: string): Counter =>
      Object.assign(new Counter(), {
        send: () => {
          spin(0.1);
          order.push(name);
        },
      });
    for (let i = 0; i < 100; i++) open(shards[0], `a${i}`, ['all'], noting('all'));
    open(shards[0], 'bystander', ['one'], noting('one'));
    for (const [lane, isBefore] of [
      [2, true],
      [0, false],
    ] as const) {
      order.length = 0;
      publish(shards[0], publisher, 'all', lane);
      publish(shards[0], publisher, 'one', 2);
      while (order.length < 101) await cycle();
      assert.equal(order.indexOf('one') < 100, isBefore, `lane ${lane}`);
    }
  });

  it('writes to a subscriber of a broadcast at once if it also gets another message', async () => {
    const publisher = open(shards[0], 'publisher');
    const slow = Object.assign(new Counter(), { send: () => spin(1) });
    const sink = new Counter();
    for (let i = 0; i < 100; i++)
      open(shards[0], `a${i}`, i === 50 ? ['all', 'one'] : ['all'], i === 50 ? sink : slow);
    publish(shards[0], publisher, 'all', 2);
    publish(shards[0], publisher, 'one', 2);
    assert.equal(sink.frames, 2);
  });

  it('writes a new message before the backlogs of other sessions, unless those are critical', async () => {
    const publisher = open(shards[0], 'publisher');
    let writes = 0;
    const send = (): void => {
      spin(0.1);
      writes++;
    };
    for (let i = 0; i < 200; i++)
      open(shards[0], `a${i}`, ['all'], Object.assign(new Counter(), { cycleBytes: 1000, send }));
    const bystander = new Counter();
    open(shards[0], 'bystander', ['one'], bystander);
    for (const [lane, passes] of [
      [2, true],
      [0, false],
    ] as const) {
      writes = bystander.frames = 0;
      for (let i = 0; i < 15; i++) publish(shards[0], publisher, 'all', lane, 1000);
      while (writes < 1500) await cycle();
      publish(shards[0], publisher, 'one', 2);
      assert.equal(bystander.frames === 1, passes, `lane ${lane}`);
      while (writes < 15 * 200 || bystander.frames === 0) await cycle();
    }
  });

  it('shares the time for sending among the cycles of one pass of the event loop', async () => {
    const { exchange } = shards[0];
    let writes = 0;
    const send = (): void => {
      spin(1);
      writes++;
    };
    const sessions = Array.from({ length: 30 }, (_, i) => open(shards[0], `a${i}`));
    await settle();
    for (const session of sessions) {
      session.sink!.send = send;
      session.control(controlFrame(FrameType.ping, 0, Encoding.bytes));
    }
    for (let i = 0; i < 4; i++) exchange.endCycle();
    assert.equal(writes, 8 + 3);
    await cycle();
    await cycle();
    assert.equal(writes, 8 + 3 + 1 + 8);
  });

  it('ends a cycle once in each pass of the event loop, however often its links have ended one', async () => {
    const { exchange } = shards[0];
    await cycle();
    for (let i = 0; i < 5; i++) {
      exchange.tick();
      exchange.endCycle();
    }
    const ends = mock.method(exchange.cycle, 'end').mock;
    await cycle();
    assert.equal(ends.callCount(), 1);
  });

  it('has its links check their time after a broadcast', async () => {
    for (let i = 0; i < 2 * MANY; i++) open(shards[1], `a${i}`, ['t']);
    const publisher = open(shards[0], 'publisher');
    await settle();
    shards[1].exchange.cycle.work = 0;
    publish(shards[0], publisher, 't', 2);
    wires.run([0, 1]);
    assert.deepEqual([shards[1].inbound.isClockDue(), shards[1].inbound.isClockDue()], [true, false]);
  });

  it('distinguishes a shard that cannot start from one that restarts', () => {
    assert.deepEqual(makeShard(new Wires(), 0, 1).inbound.missingShards(), [1]);
    shards[0].peerDown(1, 1);
    assert.deepEqual(shards[0].inbound.missingShards(), []);
    shards[0].peerDown(1, 2);
    assert.deepEqual(shards[0].inbound.missingShards(), [1]);
  });

  it('tells the cycle meter when it reads its links', async () => {
    const names = occupantsOf(shards[1]);
    open(shards[0], 'a');
    await settle();
    assert.ok(names.has('reading from other shards'));
  });

  it('has its links check their time after a control message', () => {
    shards[1].exchange.cycle.work = 0;
    open(shards[0], 'a');
    wires.run([0, 1]);
    assert.equal(shards[1].inbound.isClockDue(), true);
  });
});

describe('the connections of a shard', () => {
  it('turn a burst into JSON over several cycles', async () => {
    const { context } = aloneShard();
    const publisher = await FakeClient.join(context, 'p');
    const reader = await FakeClient.joinJson(context, { subscriptions: ['t'] });
    const fields = {
      topic: 't',
      sender: publisher.welcome!.sender,
      from: 'p',
      lane: 2,
      encoding: Encoding.bytes,
    };
    const frame = new FrameWriter(65_536).publish({ ...fields, payload: new Uint8Array(3000) });
    publisher.receive(Buffer.concat(new Array(15).fill(frame)));
    assert.ok(reader.texts.length < 5);
    while (reader.texts.length < 16) await cycle();
  });

  it('publish the held messages of a JSON client that has left over several cycles', async () => {
    const { shard, context } = aloneShard();
    const reader = new Counter();
    open(shard, 'reader', ['t'], reader);
    const client = await FakeClient.joinJson(context, { agentId: 'p' });
    const session = shard.sessions.locate('p') as Session;
    session.credit.hold('t');
    for (let i = 0; i < MANY; i++)
      client.receive(Buffer.from('{"op":"publish","topic":"t","data":1}'), false);
    context.scheduler.isSpent = () => true;
    client.leave();
    await cycle();
    assert.ok(reader.frames <= 1 && session.sink?.hasWaitingInput);
    while (!session.ended) await cycle();
    shard.exchange.endCycle();
    assert.equal(reader.frames, MANY);
  });

  it('check their portion of the cycle after each broadcast', async () => {
    const { shard, context } = aloneShard();
    const publisher = await FakeClient.join(context, 'p');
    for (let i = 0; i < 2 * MANY; i++) open(shard, `a${i}`, ['t']);
    const fields = { topic: 't', sender: publisher.welcome!.sender, from: 'p', lane: 2 };
    const frame = new FrameWriter(1000).publish({
      ...fields,
      encoding: Encoding.bytes,
      payload: Buffer.of(1),
    });
    context.scheduler.isSpent = () => true;
    const rest = publisher.connection.receive(Buffer.concat(new Array(10).fill(frame)), true);
    assert.equal(rest?.length, 9 * frame.length);
  });

  it('measure no round trip to a JSON client until it has something to read', async () => {
    const { shard, context } = aloneShard();
    const client = await FakeClient.joinJson(context, { agentId: 'p' });
    const { sink } = shard.sessions.locate('p') as Session;
    for (const ref of [undefined, 1]) {
      client.receive(Buffer.from(JSON.stringify({ op: 'publish', topic: 't', data: 1, ref })), false);
      sink!.ping!(new Uint8Array(8));
      assert.equal(client.pings, ref === undefined ? 0 : 1);
    }
  });

  it('let other sessions go first when their socket has room for more of a backlog', async () => {
    const { shard, context } = aloneShard();
    const json = await FakeClient.joinJson(context, { agentId: 'texted' });
    const binary = await FakeClient.join(context, 'framed');
    while (!shard.exchange.cycle.flushes.isEmpty) await cycle();
    for (const [agentId, { connection }] of [
      ['texted', json],
      ['framed', binary],
    ] as const) {
      const session = shard.sessions.locate(agentId) as Session;
      session.lanes.append(2, new Uint8Array(40), 0, 40, 1, false, 0);
      (connection as JsonConnection).onRoom();
      assert.deepEqual([session.flushesSoon, session.flushesLater], [false, true], agentId);
      session.lanes.clear();
    }
  });

  it("write no piece of a JSON client's backlog for each pong", async () => {
    const { shard, context } = aloneShard();
    const reader = await FakeClient.joinJson(context, { subscriptions: ['t'] });
    const session = shard.sessions.locate(JSON.parse(reader.texts[0]).agentId) as Session;
    session.touchBacklog();
    const flushes = mock.method(session, 'flush').mock;
    reader.connection.receive(Buffer.from('{"op":"ping"}'), false);
    assert.deepEqual([JSON.parse(reader.texts[1]).op, flushes.callCount()], ['pong', 0]);
  });

  it('write a piece of a waiting broadcast to a JSON client before each pong', async () => {
    const { shard, context } = aloneShard();
    const reader = await FakeClient.joinJson(context, { subscriptions: ['t'] });
    const slow = Object.assign(new Counter(), { send: () => spin(1) });
    for (let i = 0; i < 70; i++) open(shard, `a${i}`, ['t'], slow);
    const publisher = open(shard, 'publisher');
    for (let i = 0; i < 2; i++) publish(shard, publisher, 't', 2, 5000);
    assert.equal(reader.texts.length, 1);
    for (let i = 0; i < 2; i++) reader.receive(Buffer.from('{"op":"ping"}'), false);
    assert.deepEqual(
      reader.texts.map((text) => JSON.parse(text).op),
      ['welcome', 'message', 'pong', 'message', 'pong'],
    );
  });

  it('tell the cycle meter which client they serve', async () => {
    const { shard, context } = aloneShard();
    const binary = await FakeClient.join(context, 'framed');
    const json = await FakeClient.joinJson(context, { agentId: 'texted' });
    const names = occupantsOf(shard);
    binary.receive(controlFrame(FrameType.ping, 1, Encoding.bytes));
    json.receive(Buffer.from('{"op":"ping"}'), false);
    const boot = { slot: 0, workers: 1, incarnation: 1, clockOffset: 0, node: 'n', config: makeConfig({}) };
    const { http } = openConnections(boot, shard, {
      ...context,
      verify: null,
      telemetry: { blocks: () => [] },
      notReady: () => [],
      onFailure: () => {},
    });
    await once(http.listen(0, '127.0.0.1'), 'listening');
    const client = connect((http.address() as AddressInfo).port, '127.0.0.1');
    client.write('GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n');
    await once(client, 'data');
    client.destroy();
    http.close();
    for (const name of ['agent framed', 'agent texted', 'an HTTP client at 127.0.0.1', 'the metrics page'])
      assert.ok(names.has(name), name);
  });
});
