import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import type { WebSocket } from 'ws';
import { JsonClient, type Listener } from './clients.js';
import type { Process, World } from './world.js';

describe('the JSON client of the simulator', () => {
  it('runs a repeated delivery once, and a later attempt again', () => {
    const socket = Object.assign(new EventEmitter(), { readyState: 1, send: () => {} });
    const world = { as: (_: Process, work: () => void) => work() } as unknown as World;
    const client = new JsonClient(world, {} as Process, socket as unknown as WebSocket, {} as Listener);
    let runs = 0;
    void client.work('work.a', 'crew', () => new Promise<void>(() => void runs++));
    const runsAfter = (attempt: number): number => {
      socket.emit(
        'message',
        JSON.stringify({ op: 'message', topic: 'work.a', mailbox: 1, offset: 7, attempt }),
      );
      return runs;
    };
    assert.deepEqual([1, 1, 2].map(runsAfter), [1, 1, 2]);
  });
});
