import assert from 'node:assert/strict';
import { setTimeout as wait } from 'node:timers/promises';
import type { Agent } from '../../../../lib/client/agent.js';
import type { Gap } from '../../../../lib/client/events.js';
import { until } from '../../../support/until.js';
import { FakeBroker, message, settle } from './fake-broker.js';

const LANE_HIGH = 1;
const LANE_BACKGROUND = 4;

describe('Dispatch', () => {
  let broker: FakeBroker;
  let agent: Agent;
  let open: (() => void)[];
  let begun: number;
  let gaps: Gap[];

  async function start(maxInFlight: number, options = {}): Promise<void> {
    broker = new FakeBroker();
    agent = await broker.connect({ maxInFlight, ...options });
    await wait(0);
    open = [];
    begun = 0;
    gaps = [];
    agent.on('gap', (gap) => gaps.push(gap));
    await agent.subscribe('slow', () => {
      begun++;
      return new Promise<void>((resolve) => open.push(resolve));
    });
    broker.last.announceSender(9, 'other');
  }

  function deliver(count: number, size = 1): void {
    const frame = message('slow', 'other', 9, { payload: new Uint8Array(size) });
    for (let i = 0; i < count; i++) broker.last.push(frame);
  }

  afterEach(() => agent.close());

  /** Sends up to `count` messages within the agent's credit, as a broker would. Returns how many it sent. */
  function offer(count: number): number {
    const frame = message('slow', 'other', 9, { payload: new Uint8Array(100) });
    for (let sent = 0; sent < count; sent++) {
      if (!broker.last.wants) return sent;
      broker.last.push(frame);
    }
    return count;
  }

  it('withholds credit while messages wait behind maxInFlight, and grants it as they finish', async () => {
    await start(4);
    const first = offer(10_000);
    assert.ok(first > 4 && first < 1000, `${first} wait`);
    assert.equal(begun, 4);
    assert.equal(offer(1), 0);
    open[0]();
    await settle();
    assert.equal(begun, 5);
    assert.equal(offer(1), 0);
    while (begun < first) {
      open[begun - 1]();
      await settle();
    }
    const more = offer(10_000);
    // The amount depends on how fast the handlers were.
    assert.ok(more > 4 && more <= 2 * first, `${more} more, and ${first} before`);
    assert.deepEqual(gaps, []);
  });

  it('keeps the order', async () => {
    await start(1);
    const order: string[] = [];
    await agent.subscribe('x', async (msg) => {
      order.push(msg.text());
      await null;
    });
    for (let i = 0; i < 20; i++) broker.last.deliver('x', 'other', 9, { payload: `${i}` });
    await until('all', () => order.length === 20);
    assert.deepEqual(
      order,
      Array.from({ length: 20 }, (_, i) => `${i}`),
    );
  });

  it('grants credit while a handler waits for a reply', async () => {
    await start(2);
    offer(10_000);
    const reply = agent.request('w', 'x');
    assert.equal(offer(1000), 1000);
    await settle();
    broker.last.reply(broker.last.published[0], 'y');
    assert.equal((await reply).text(), 'y');
    assert.ok(offer(10_000) < 10_000);
  });

  it('grants credit while the agent is out of credit itself, or awaits the answer to a call', async () => {
    await start(1);
    offer(10_000);
    assert.equal(offer(1), 0);
    for (let i = 0; i < 20; i++) agent.publish('t', new Uint8Array(60_000));
    assert.equal(offer(100), 100);
    broker.last.credit(10_000_000);
    assert.ok(offer(10_000) < 10_000);
    broker.answers = false;
    const subscribed = agent.subscribe('other', () => undefined);
    assert.equal(offer(100), 100);
    broker.last.ack(broker.last.controls.at(-1)!.ref);
    await subscribed;
  });

  it('holds a bounded backlog meanwhile, and reports what it drops', async () => {
    await start(1, { maxBuffered: 256 * 1024 });
    const reply = agent.request('w', 'x');
    deliver(36, 16 * 1024 - 260);
    await settle();
    assert.deepEqual(gaps, [{ missed: 3, reason: 'shed' }]);
    for (let i = 0; i < 33; i++) {
      await until('begun', () => open.length === i + 1);
      open[i]();
    }
    await settle();
    assert.equal(begun, 33);
    broker.last.reply(broker.last.published[0], 'y');
    await reply;
  });

  it('never drops messages from mailboxes, which would count them as failed', async () => {
    await start(1, { maxBuffered: 256 * 1024 });
    const got: string[] = [];
    await agent.subscribe('a.*', (msg) => got.push(msg.text()), { group: 'g', prefetch: 16 });
    const reply = agent.request('w', 'x');
    deliver(33, 16 * 1024 - 260);
    // Until there is no room for one more.
    deliver(80, 100);
    // The SDK returns a job that has waited for a third of its lease.
    broker.last.lease = 600_000;
    broker.last.mailbox('a.b', 'assured', 1);
    await settle();
    assert.equal(gaps.length, 1);
    await until('the message', () => {
      for (const finish of open.splice(0)) finish();
      return got.length === 1;
    });
    broker.last.reply(broker.last.published[0], 'y');
    await reply;
  });

  it('reads ahead when handlers are slow, so urgent messages overtake and the rest stay in order', async () => {
    await start(1);
    let came: number[] = [];
    await agent.subscribe('x', (msg) => {
      for (const end = performance.now() + 1.5; performance.now() < end;);
      came.push(Number(msg.text()));
    });
    const frames = (from: number, until: number, lane: number) =>
      Array.from({ length: until - from }, (_, i) =>
        message('x', 'other', 9, { payload: `${from + i}`.padEnd(1000), lane }),
      );
    // Until the agent has noticed that it is slow.
    for (const frame of frames(0, 20, LANE_BACKGROUND)) broker.last.push(frame);
    await until('all', () => came.length === 20);
    came = [];
    broker.last.push(...frames(20, 40, LANE_BACKGROUND), ...frames(40, 42, LANE_HIGH));
    assert.deepEqual(came, [40]);
    broker.last.push(...frames(42, 43, LANE_HIGH));
    await until('the rest', () => came.length === 23);
    assert.deepEqual(came, [40, 41, 42, ...Array.from({ length: 20 }, (_, i) => 20 + i)]);
  });

  it('lets the event loop turn between blocking handlers, also in the first batch of a connection', async () => {
    await start(1);
    let calls = 0;
    await agent.subscribe('x', () => {
      for (const end = performance.now() + 60; performance.now() < end;);
      calls++;
    });
    broker.last.push(...Array.from({ length: 3 }, () => message('x', 'other', 9, { payload: 'task' })));
    assert.equal(calls, 1, 'heartbeats and acks can leave before the second');
    await until('the rest', () => calls === 3);
  });

  it('forgets the backlog when it is closed', async () => {
    await start(1);
    deliver(3);
    await agent.close();
    open[0]();
    await settle();
    assert.equal(begun, 1);
  });

  it('finishes the backlog after the broker ends the agent, unless close() is called', async () => {
    await start(1, { reconnect: false });
    deliver(4);
    broker.last.end();
    assert.equal(agent.connected, false);
    for (const count of [1, 2]) {
      open[count - 1]();
      await until('the next', () => begun === count + 1);
    }
    await agent.close();
    open[2]();
    await settle();
    assert.equal(begun, 3);
  });

  it('grants credit on a new connection, even if it withheld credit on the last', async () => {
    await start(1, { reconnect: { minDelay: 1, maxDelay: 1 } });
    const first = offer(10_000);
    broker.last.end();
    await until('back', () => broker.connections.length === 2 && agent.connected);
    broker.last.announceSender(9, 'other');
    assert.ok(offer(10_000) > 0);
    while (begun < first) {
      open[begun - 1]();
      await settle();
    }
  });
});
