/** Pings pile up in a socket while its reader is blocked. That must end the connection on neither side. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type Server } from 'node:http';
import type { AddressInfo, Socket } from 'node:net';
import { WebSocketServer } from 'ws';
import { openWs } from '../../../../../lib/client/transport/ws.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import type { Sink } from '../../../../../shards/live/routing/sink.js';
import { WebSocketAcceptor } from '../../../../../shards/serving/connections/websocket.js';
import { JsonClient } from '../../../../support/json-client.js';
import { until } from '../../../../support/until.js';
import { aloneShard, unhurried } from '../../fake-client.js';

/** `ws` ends a connection at 61 by default. */
const MANY = 300;

describe('WebSocket pings', () => {
  let server: Server;
  let url: string;
  const sockets: Socket[] = [];

  beforeEach(async () => {
    server = createServer().listen(0, '127.0.0.1');
    server.on('connection', (socket) => sockets.push(socket));
    await once(server, 'listening');
    url = `ws://127.0.0.1:${(server.address() as AddressInfo).port}`;
  });
  afterEach(async () => {
    for (const socket of sockets.splice(0)) socket.destroy();
    await once(server.close(), 'close');
  });

  async function connected(): Promise<{
    client: JsonClient;
    sink: Sink;
    got: { ping: number; pong: number };
  }> {
    const context = unhurried(aloneShard().shard);
    const acceptor = new WebSocketAcceptor(context);
    server.on('upgrade', (request, socket, head) => acceptor.upgrade(request, socket, head));
    const client = await JsonClient.join(url, { agentId: 'worker' });
    await client.settle();
    const got = { ping: 0, pong: 0 };
    for (const event of ['ping', 'pong'] as const) client.socket.on(event, () => got[event]++);
    return { client, sink: (context.sessions.locate('worker') as Session).sink!, got };
  }

  it('stop at eight while a client answers none, and pongs take their place', async () => {
    const { client, sink, got } = await connected();
    for (let i = 0; i < MANY; i++) sink.ping!(new Uint8Array(8));
    for (let i = 0; i < MANY; i++) sink.probe();
    await client.settle();
    assert.deepEqual(got, { ping: 8, pong: MANY - 4 });
    await client.settle();
    sink.probe();
    await until('a ping after the answers', () => got.ping === 9);
  });

  it('are all answered when the broker reads many at once', async () => {
    const { client, got } = await connected();
    for (let i = 0; i < MANY; i++) client.socket.ping();
    await client.settle();
    assert.equal(got.pong, MANY);
  });

  it('are all answered when the SDK reads many at once', async () => {
    let pongs = 0;
    let isClosed = false;
    new WebSocketServer({ server }).on('connection', (ws) => {
      ws.on('pong', () => pongs++);
      for (let i = 0; i < MANY; i++) ws.ping();
    });
    const onClose = (): void => {
      isClosed = true;
    };
    openWs(url, { onOpen: () => {}, onMessage: () => {}, onWritable: () => {}, onClose });
    await until('all pongs', () => pongs === MANY || isClosed);
    assert.deepEqual([pongs, isClosed], [MANY, false]);
  });
});
