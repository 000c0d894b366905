import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { Server } from 'node:http';
import { type AddressInfo, connect, Socket } from 'node:net';
import { mock } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { createHttpServer } from '../../../../../../shards/serving/connections/http/server.js';
import { until } from '../../../../../support/until.js';
import { readAll, TestApi } from './test-api.js';

const IDLE = 200;
const POLL = 5;

describe('HTTP server of a shard', () => {
  let server: TestApi;
  /** The server's clock. It stands still unless a test moves it. */
  let now: number;

  beforeEach(async () => {
    now = performance.now();
    mock.method(performance, 'now', () => now);
    server = await TestApi.open({ heartbeat: 50 }, { idle: IDLE });
  });

  afterEach(() => {
    mock.restoreAll();
    return server.close();
  });

  /** Lets the clock run until the promise settles. */
  function inTime<T>(promise: Promise<T>): Promise<T> {
    const running = setInterval(() => (now += IDLE), POLL);
    return promise.finally(() => clearInterval(running));
  }

  /** Passes the limit, and gives the server's timer several chances to notice. */
  async function outlastLimit(): Promise<void> {
    now += 3 * IDLE;
    await sleep(IDLE);
  }

  const late = /^HTTP\/1\.1 408 Request Timeout\r\n[\s\S]*\r\n\r\n\{"code":"UPGRADE_TIMEOUT",/;

  it('refuses a connection that sends nothing', async () => {
    const socket = server.connect();
    assert.match(await inTime(readAll(socket)), late);
  });

  it('ignores a request that completes just after its timeout', async () => {
    const socket = server.connect(true);
    socket.on('error', () => {});
    socket.write('POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n');
    const [answer] = await inTime(once(socket, 'data'));
    assert.match(String(answer), late);
    socket.write('\r\n');
    while (server.connections > 0) await outlastLimit();
    assert.deepEqual(server.answered, [0, 0, 0]);
    assert.deepEqual(server.published, []);
    socket.destroy();
  });

  it('refuses a connection whose request arrives too slowly', async () => {
    const socket = server.connect();
    let text = '';
    socket.on('data', (chunk) => {
      text += chunk;
    });
    socket.on('error', () => {});
    const begun = now;
    socket.write('GET /healthz HTTP/1.1\r\n');
    const dripping = setInterval(() => {
      now += IDLE / 10;
      socket.write('a: b\r\n');
    }, 20);
    await once(socket, 'close');
    clearInterval(dripping);
    assert.ok(now - begun >= IDLE);
    assert.match(text, late);
    assert.deepEqual(server.answered, [0, 0, 0]);
  });

  it('lets a request wait while the cycle is used up, and serves it although its client has ended', async () => {
    const deferred: (() => void)[] = [];
    const busy = await TestApi.open({}, { isSpent: () => true, defer: (work) => deferred.push(work) });
    try {
      const socket = busy.connect(true);
      const answer = readAll(socket);
      socket.end('POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nhi');
      await until('the wait', () => deferred.length === 1);
      // The server could read the client's end meanwhile.
      for (let i = 0; i < 3; i++) await new Promise(setImmediate);
      assert.deepEqual(busy.published, []);
      deferred[0]();
      assert.match(await answer, /^HTTP\/1\.1 202 /);
      assert.equal(busy.published.length, 1);
    } finally {
      await busy.close();
    }
  });

  it('serves pipelined requests in later cycles, although their client has ended', async () => {
    const busy: TestApi = await TestApi.open({}, { isSpent: () => busy.published.length > 0 });
    try {
      const socket = busy.connect(true);
      socket.end('POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nhi'.repeat(10));
      await readAll(socket);
      assert.equal(busy.published.length, 10);
    } finally {
      await busy.close();
    }
  });

  it('closes an idle connection', async () => {
    const socket = server.connect();
    socket.write('GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n');
    const answer = readAll(socket);
    await until('the answer', () => socket.bytesRead > 0);
    assert.match(await inTime(answer), /^HTTP\/1\.1 200 /);
  });

  it('leaves a stream alone, however long it lasts', async () => {
    const socket = server.connect();
    let text = '';
    socket.on('data', (chunk) => {
      text += chunk;
    });
    socket.write('GET /v1/subscribe?pattern=a HTTP/1.1\r\nHost: localhost\r\n\r\n');
    await until('a heartbeat', () => text.includes(':\n\n'));
    await outlastLimit();
    assert.equal(socket.closed, false);
    assert.equal(server.api.streams.active.size, 1);
    socket.destroy();
  });

  it('hands over an upgraded connection and stops timing it', async () => {
    const socket = server.connect();
    socket.write(
      'GET /?agentId=a HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n',
    );
    await until('the upgrade', () => server.upgraded.length > 0);
    await outlastLimit();
    assert.deepEqual(server.upgraded, ['/?agentId=a']);
    assert.equal(socket.closed, false);
    socket.destroy();
  });

  it('closes a connection that asks for an upgrade while a response is pending', async () => {
    const socket = server.connect();
    socket.on('error', () => {});
    socket.write(
      'GET /v1/subscribe?pattern=a HTTP/1.1\r\nHost: x\r\n\r\n' +
        'GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n',
    );
    let text = '';
    socket.on('data', (chunk) => {
      text += chunk;
    });
    await once(socket, 'close');
    assert.doesNotMatch(text, /101 Switching/);
    assert.deepEqual(server.upgraded, []);
  });

  it('serves a thousand pipelined requests in order', async () => {
    const MANY = 1000;
    const socket = server.connect();
    const order = Array.from({ length: MANY }, (_, i) => `n.${i}`);
    const requests = order.map(
      (topic) => `POST /v1/publish/${topic} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx`,
    );
    socket.write(requests.join(''));
    const reading = readAll(socket);
    await until('all publishes', () => server.published.length === MANY);
    const answers = await inTime(reading);
    assert.equal(answers.match(/^HTTP\/1\.1 202 /gm)?.length, MANY);
    assert.deepEqual(
      server.published.map(({ topic }) => topic),
      order,
    );
  });

  it('refuses headers of more than 32 KiB', async () => {
    const socket = server.connect();
    socket.write(`GET /healthz HTTP/1.1\r\nHost: localhost\r\nA: ${'a'.repeat(33_000)}\r\n\r\n`);
    assert.match(await readAll(socket), /^HTTP\/1\.1 431 [\s\S]*"code":"UPGRADE_TOO_LARGE"/);
  });
});

describe('a connection of the HTTP server', () => {
  let server: Server;
  let port: number;

  async function accepted(request: string): Promise<{ client: Socket; socket: Socket }> {
    const connection = once(server, 'connection');
    const client = connect(port, '127.0.0.1');
    client.on('error', () => {});
    client.write(request);
    return { client, socket: (await connection)[0] as Socket };
  }

  beforeEach(async () => {
    server = createHttpServer(
      () => {},
      (_request, socket) => socket.write('upgraded'),
    );
    server.listen(0, '127.0.0.1');
    await once(server, 'listening');
    ({ port } = server.address() as AddressInfo);
  });

  afterEach(() => {
    server.closeAllConnections();
    server.close();
  });

  it('has a timeout while a request is open', async () => {
    const { client, socket } = await accepted('GET / HTTP/1.1\r\nHost: x\r\n\r\n');
    await once(server, 'request');
    assert.equal(socket.timeout, 30_000);
    client.destroy();
  });

  it('keeps no timer or listener once it is a WebSocket', async () => {
    const before = new Socket().listenerCount('close');
    const { client, socket } = await accepted(
      'GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n',
    );
    await once(client, 'data');
    assert.equal(socket.timeout ?? 0, 0);
    assert.equal(socket.listenerCount('close'), before);
    client.destroy();
    socket.destroy();
  });

  it('has few parsed requests, however many its client has pipelined', async () => {
    let parsed = 0;
    server.on('request', () => parsed++);
    const { client, socket } = await accepted('GET / HTTP/1.1\r\nHost: x\r\n\r\n'.repeat(5000));
    while (parsed < 200 && !socket.isPaused()) await sleep(POLL);
    assert.ok(parsed < 200, `${parsed} were parsed`);
    client.destroy();
  });
});
