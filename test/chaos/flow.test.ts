import assert from 'node:assert/strict';
import { once } from 'node:events';
import { get, type IncomingMessage } from 'node:http';
import { setImmediate as turn } from 'node:timers/promises';
import type { Agent, Gap, Priority } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, metric, nameOn, startBroker } from '../integration/broker/node.js';
import { RawAgent } from '../integration/broker/raw-agent.js';
import { closeSockets } from '../support/sockets.js';
import { until } from '../support/until.js';

const KIB = 1024;
const MIB = 1024 * KIB;
/** The most bytes that socket buffers may hold for a client that does not read. */
const SOCKETS = 16 * MIB;

/** Publishes `count` messages as fast as the broker lets it. Returns how often it had to wait. */
async function flood(
  publisher: Agent,
  topic: string,
  count: number,
  payload: Uint8Array,
  priority: Priority = 'normal',
): Promise<number> {
  let waits = 0;
  for (let i = 0; i < count; i++) {
    if (publisher.publish(topic, payload, { priority })) continue;
    waits++;
    await publisher.drained();
  }
  return waits;
}

function shedOf(node: RunningNode, root: string): Promise<number> {
  return metric(node, 'flowbus_dropped_total', `root="${root}"`, 'reason="shed"');
}

describe('flow control (alone)', () => {
  let node: RunningNode;
  const start = async (config: Parameters<typeof startBroker>[0]) => {
    node = await startBroker({ heartbeatInterval: 60_000, ...config });
  };
  afterEach(async () => {
    await closeSockets();
    await closeAgents();
    await node.stop();
  });

  it('loses nothing between a fast publisher and slower subscribers that make progress', async () => {
    await start({ backlog: MIB });
    const total = 250_000;
    const publisher = await join(node.url, nameOn(0, 'fast'));
    const counts = [0, 0, 0];
    const wrong: string[] = [];
    const gaps: Gap[] = [];
    for (const [index, slot] of [0, 1, 1].entries()) {
      const slow = index < 2;
      const subscriber = await join(node.url, {
        agentId: nameOn(slot, slow ? 'slow' : 'quick'),
        maxInFlight: 256,
      });
      subscriber.on('gap', (gap) => gaps.push(gap));
      await subscriber.subscribe('flow.x', ({ sequence }) => {
        if (sequence !== ++counts[index]) wrong.push(`${index}: ${sequence} as number ${counts[index]}`);
        return slow ? turn() : undefined;
      });
    }
    const waits = await flood(publisher, 'flow.x', total, new Uint8Array(64));
    await until('all', () => counts.every((count) => count === total), { limit: 50_000 });
    assert.deepEqual(wrong.slice(0, 5), []);
    assert.deepEqual(gaps, []);
    assert.ok(waits > 0, 'publish() never returned false');
    assert.ok((await metric(node, 'flowbus_holds_total')) > 0, 'nobody was ever held back');
    assert.equal(await shedOf(node, 'flow'), 0);
  });

  for (const backlog of [128 * KIB, MIB]) {
    it(`sheds for a subscriber that is stuck, with ${backlog / KIB} KiB kept, and accounts for each message`, async () => {
      // The limit is long enough for the healthy subscribers on a busy machine.
      await start({ backlog, stallLimit: 1000 });
      const total = 25_000;
      const payload = new Uint8Array(KIB);
      const stuckId = nameOn(1, 'stuck');
      const stuck = await RawAgent.join(
        `${node.url}?agentId=${stuckId}`,
        { agentId: stuckId, subscriptions: ['jam.*'] },
        { keep: false },
      );
      const others = [await join(node.url, nameOn(0, 'other')), await join(node.url, nameOn(1, 'other'))];
      const counts = [0, 0];
      for (const [index, other] of others.entries()) {
        other.on('gap', (gap) => assert.fail(`a gap of ${gap.missed}`));
        await other.subscribe('jam.x', ({ sequence }) => {
          if (sequence === counts[index] + 1) counts[index]++;
        });
      }
      stuck.socket.pause();
      const publisher = await join(node.url, nameOn(0, 'publisher'));
      const waits = await flood(publisher, 'jam.x', total, payload);
      await until('the others to have all', () => counts.every((count) => count === total));
      assert.ok(waits > 0);
      const dropped = await shedOf(node, 'jam');
      assert.ok(dropped > 0, 'nothing was shed');
      assert.ok((total - dropped) * KIB <= backlog + SOCKETS, `${total - dropped} messages were kept`);
      stuck.socket.resume();
      await until('what is left, and the gap', () => stuck.received + stuck.missed >= total);
      assert.equal(stuck.received + stuck.missed, total);
      assert.equal(stuck.missed, dropped);
      assert.ok(stuck.gaps.every(({ reason }) => reason === 'shed'));
      // It is a subscriber like any other again.
      const before = stuck.received;
      publisher.publish('jam.x', payload);
      await until('one more', () => stuck.received === before + 1);
      assert.equal(stuck.missed, dropped);
    });
  }

  it('tells the SDK’s user how many messages a handler that was stuck has missed', async () => {
    await start({ backlog: 256 * KIB, stallLimit: 200 });
    const total = 25_000;
    const subscriber = await join(node.url, { agentId: nameOn(1, 'stuck'), maxInFlight: 1 });
    const gaps: Gap[] = [];
    subscriber.on('gap', (gap) => gaps.push(gap));
    let release = () => {};
    const released = new Promise<void>((resolve) => {
      release = resolve;
    });
    let received = 0;
    await subscriber.subscribe('jam.*', () => {
      received++;
      return received === 1 ? released : undefined;
    });
    const publisher = await join(node.url, nameOn(0, 'publisher'));
    await flood(publisher, 'jam.x', total, new Uint8Array(KIB));
    await until('all to be taken', async () => (await metric(node, 'flowbus_publishes_total')) === total);
    release();
    const missed = () => gaps.reduce((sum, gap) => sum + (gap.missed ?? Number.NaN), 0);
    await until('what is left, and the gap', () => received + missed() >= total);
    assert.equal(received + missed(), total);
    assert.ok(missed() > 0);
    assert.equal(await shedOf(node, 'jam'), missed());
  });

  it('releases the publishers of a hung handler, while a skipping subscription of its agent goes on', async () => {
    // The SDK reports progress each second.
    await start({ shards: 4, backlog: 256 * KIB, stallLimit: 1500 });
    const board = await join(node.url, { agentId: 'board', maxInFlight: 1 });
    board.on('gap', () => {});
    await board.subscribe('jam.*', () => new Promise(() => {}));
    let states = 0;
    await board.subscribe('state', () => states++, { whenSlow: 'latest' });
    const [logger, robot] = await Promise.all([join(node.url, 'logger'), join(node.url, 'robot')]);
    await until('shedding', async () => {
      for (let i = 0; i < 100 && logger.publish('jam.x', new Uint8Array(KIB)); i++) robot.publish('state', i);
      robot.publish('state', 'here');
      return (await shedOf(node, 'jam')) > 0;
    });
    await logger.drained('jam.x');
    assert.ok(states > 0);
  });

  it('sheds the least urgent lanes first', async () => {
    await start({ backlog: 512 * KIB, stallLimit: 100 });
    const stuckId = nameOn(1, 'stuck');
    const stuck = await RawAgent.join(`${node.url}?agentId=${stuckId}`, {
      agentId: stuckId,
      subscriptions: ['jam.*'],
    });
    stuck.socket.pause();
    const publisher = await join(node.url, nameOn(0, 'publisher'));
    const payload = new Uint8Array(KIB);
    await flood(publisher, 'jam.x', 20_000, payload, 'background');
    await until('shedding', async () => (await shedOf(node, 'jam')) > 0);
    for (const priority of ['low', 'normal', 'high', 'critical'] as const) {
      await flood(publisher, 'jam.x', 50, payload, priority);
    }
    await until('all to be taken', async () => (await metric(node, 'flowbus_publishes_total')) === 20_200);
    stuck.socket.resume();
    await until('what is left, and the gap', () => stuck.received + stuck.missed >= 20_200);
    for (let lane = 0; lane < 4; lane++) {
      assert.equal(stuck.messages.filter((message) => message.lane === lane).length, 50, `lane ${lane}`);
    }
    assert.equal(await shedOf(node, 'jam'), stuck.missed);
    assert.equal(await metric(node, 'flowbus_sheds_total', 'lane="background"'), stuck.missed);
  });

  it('keeps unread messages out of the kernel, so that urgent ones can overtake them', async function () {
    if (process.platform !== 'linux') this.skip();
    await start({});
    const slowId = nameOn(1, 'slow');
    const slow = await RawAgent.join(`${node.url}?agentId=${slowId}`, {
      agentId: slowId,
      subscriptions: ['queue.*'],
    });
    slow.socket.pause();
    const publisher = await join(node.url, nameOn(1, 'publisher'));
    const total = 3000;
    await flood(publisher, 'queue.x', total, new Uint8Array(KIB), 'background');
    publisher.publish('queue.x', 'urgent', { priority: 'critical' });
    await until('all to be taken', async () => (await metric(node, 'flowbus_publishes_total')) === total + 1);
    slow.socket.resume();
    await until('all', () => slow.received === total + 1);
    const ahead = slow.messages.findIndex(({ text }) => text === 'urgent');
    assert.ok(ahead < MIB / KIB, `${ahead} KiB of background came before the critical message`);
  });

  it('sends a slow agent only a small window, so that a critical message overtakes the rest', async () => {
    await start({});
    const slow = await join(node.url, { agentId: nameOn(1, 'slow'), maxInFlight: 1 });
    const warm = 300;
    let count = 0;
    let before = 0;
    let release = () => {};
    const released = new Promise<void>((resolve) => {
      release = resolve;
    });
    await slow.subscribe('slow.x', (message) => {
      count++;
      if (message.text() === 'urgent') before = count - warm;
      for (const end = performance.now() + 1; count < warm && performance.now() < end;);
      return count === warm ? released : undefined;
    });
    const publisher = await join(node.url, nameOn(1, 'publisher'));
    const payload = new Uint8Array(KIB);
    await flood(publisher, 'slow.x', 3000, payload, 'background');
    await until('it to be stuck', () => count === warm);
    publisher.publish('slow.x', 'urgent', { priority: 'critical' });
    await until('all to be taken', async () => (await metric(node, 'flowbus_publishes_total')) === 3001);
    release();
    await until('the critical message', () => before > 0);
    assert.ok(before < 200, `${before} KiB of background came before it`);
  });

  it('holds back only the publishers of a slow subscriber, and releases them when it leaves', async () => {
    await start({ backlog: 256 * KIB, stallLimit: 60_000 });
    const stuckId = nameOn(1, 'stuck');
    const stuck = await RawAgent.join(
      `${node.url}?agentId=${stuckId}`,
      { agentId: stuckId, subscriptions: ['jam.*'] },
      { keep: false },
    );
    stuck.socket.pause();
    const heldPublisher = await join(node.url, nameOn(0, 'heldPublisher'));
    let fed = false;
    const flooding = flood(heldPublisher, 'jam.x', 25_000, new Uint8Array(KIB)).then(() => {
      fed = true;
    });
    await until('the hold', async () => {
      return (await metric(node, 'flowbus_holds_total')) > 0 && heldPublisher.counts.waitingBytes > 0;
    });
    const pairs = [
      [await join(node.url, nameOn(0, 'publisher')), await join(node.url, nameOn(1, 'subscriber'))],
      [await join(node.url, nameOn(1, 'publisher')), await join(node.url, nameOn(0, 'subscriber'))],
    ];
    for (const [publisher, subscriber] of pairs) {
      let count = 0;
      await subscriber.subscribe(`free.${subscriber.agentId}`, () => count++);
      await flood(publisher, `free.${subscriber.agentId}`, 10_000, new Uint8Array(KIB));
      await until(
        () =>
          `all to ${subscriber.agentId}, who has ${count}, ${publisher.counts.waitingBytes} bytes waiting`,
        () => count === 10_000,
      );
    }
    // The held publisher can still subscribe and answer requests.
    let answered = 0;
    heldPublisher.on('message', () => ++answered);
    await pairs[0][1].request(heldPublisher.agentId, '', { priority: 'high' });
    await heldPublisher.subscribe('late', () => {});
    assert.equal(fed, false);
    assert.equal(await shedOf(node, 'jam'), 0);
    await until('the gauge', async () => (await metric(node, 'flowbus_holds')) === 1);
    stuck.socket.terminate();
    await flooding;
    await until('the gauge', async () => (await metric(node, 'flowbus_holds')) === 0);
  });

  it('bounds the backlog of an event stream that is not read', async () => {
    await start({ backlog: 256 * KIB, stallLimit: 200, maxPayload: 16 * KIB });
    const { host, port } = node.address;
    const total = 25_000;
    const request = get({ host, port, path: '/v1/subscribe?pattern=jam.*', agent: false });
    const [response] = (await once(request, 'response')) as [IncomingMessage];
    const publisher = await join(node.url, nameOn(0, 'publisher'));
    await flood(publisher, 'jam.x', total, new Uint8Array(KIB));
    await until('all to be taken', async () => (await metric(node, 'flowbus_publishes_total')) === total);
    const dropped = await shedOf(node, 'jam');
    assert.ok(dropped > 0, 'nothing was shed');
    let received = 0;
    let missed = 0;
    let rest = '';
    response.setEncoding('utf8').on('data', (text: string) => {
      const events = (rest + text).split('\n\n');
      rest = events.pop() ?? '';
      for (const event of events) {
        const data = /^data: ?(.*)$/m.exec(event)?.[1];
        if (data === undefined) continue;
        if (event.includes('event: gap')) missed += (JSON.parse(data) as { missed: number }).missed;
        else received++;
      }
    });
    await until('what is left, and the gap', () => received + missed >= total);
    assert.equal(received + missed, total);
    assert.equal(missed, dropped);
    request.destroy();
  });
});
