import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import type { BrokerConnection } from '../../../../lib/client/connection/connection.js';
import { Moving } from '../../../../lib/client/connection/moving.js';
import type { OpenTransport, Transport } from '../../../../lib/client/transport/transport.js';

describe('the search for a node that can serve', () => {
  let moving: Moving;
  let calls: string[];
  const connection = {
    isLive: true,
    ping: () => {},
    sendFrame: () => calls.push('move'),
    fail: () => calls.push('fail'),
  } as unknown as BrokerConnection;
  const open: OpenTransport = (_url, reader) => {
    queueMicrotask(() => reader.onOpen());
    return { close: () => reader.onClose(1000, '') } as Transport;
  };

  async function pass(ms: number, each = (): void => {}): Promise<void> {
    for (let left = ms; left > 0; left -= 50) {
      each();
      mock.timers.tick(50);
      await turn();
    }
  }

  beforeEach(() => {
    mock.timers.enable({ apis: ['setTimeout'] });
    calls = [];
    moving = new Moving(
      null as never,
      open,
      { isIdle: () => false, hasOnlyTasks: () => false, hasTaskCalls: () => false, onLeaving: () => {} },
      () => ['ws://b?a'],
    );
    moving.search(connection);
  });
  afterEach(() => mock.timers.reset());

  it('moves a busy agent, and drops the connection if the broker does not end it', async () => {
    await pass(10_000);
    assert.deepEqual([calls, moving.target], [['move', 'fail'], 'ws://b?a&serving=true']);
  });

  it('ends with the trouble', async () => {
    moving.endSearch();
    await pass(10_000);
    assert.deepEqual(calls, []);
  });

  it('slows down if each move ends on a node with trouble', async () => {
    await pass(60_000, () => {
      if (moving.target === null) return;
      moving.target = null;
      moving.endSearch();
      moving.search(connection);
    });
    const moves = calls.filter((call) => call === 'move').length;
    assert.ok(moves >= 3 && moves <= 6, calls.join());
  });
});
