import assert from 'node:assert/strict';
import type { Agent } from '../../../../lib/client/agent.js';
import { endsWithin } from '../../../../lib/client/clock.js';
import { FakeBroker, turn } from './fake-broker.js';

const LIMIT = 10;

/** Blocks the process beyond LIMIT. `read` then runs after the timers, as the callback of a socket does. */
function blockThen(read: () => void): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4 * LIMIT);
  setTimeout(() => setImmediate(read), 1);
}

describe('an agent whose process was blocked', () => {
  let broker: FakeBroker;
  let agent: Agent;
  beforeEach(async () => {
    broker = new FakeBroker();
    agent = await broker.connect();
  });
  afterEach(() => agent.close());

  it('reads a waiting ack before its publish times out', async () => {
    const stored = agent.publish('result', 'done', { assured: true, timeout: LIMIT });
    await turn();
    blockThen(() => broker.last.stored(broker.last.published[0].messageId!, 1));
    assert.deepEqual(await stored, { stored: 1 });
  });

  it('sends a waiting publish, and lets the broker answer it', async () => {
    const stored = agent.publish('result', 'done', { assured: true, timeout: LIMIT });
    blockThen(() => broker.last.stored(broker.last.published[0].messageId!, 1));
    assert.deepEqual(await stored, { stored: 1 });
  });

  it('reads a waiting reply before its request times out', async () => {
    const reply = agent.request('worker', 'well?', { timeout: LIMIT, ttl: 60_000 });
    await turn();
    blockThen(() => broker.last.reply(broker.last.published[0], 'fine'));
    assert.equal((await reply).text(), 'fine');
  });

  it('reads a waiting welcome before connect() gives up', async () => {
    broker.greets = false;
    const connecting = broker.connect({ connectTimeout: LIMIT });
    await turn();
    blockThen(() => broker.last.welcome());
    await (await connecting).close();
  });

  it('reads its input before any other wait ends', async () => {
    let read = (): void => {};
    const ended = endsWithin(
      new Promise<void>((resolve) => {
        read = resolve;
      }),
      LIMIT,
    );
    blockThen(read);
    assert.equal(await ended, true);
  });

  it('still times out without an answer', async () => {
    const reply = agent.request('worker', 'well?', { timeout: LIMIT });
    blockThen(() => {});
    await assert.rejects(reply, { code: 'TIMEOUT' });
  });
});
