/** Requests as browsers, load balancers and the HTTP clients of other languages send them. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { deflateSync, gzipSync } from 'node:zlib';
import { WebSocket } from 'ws';
import type { Message } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { until } from '../../support/until.js';
import { RawSocket } from '../raw-socket.js';
import { EventReader } from './event-reader.js';
import { closeAgents, fetchPage, join, startBroker } from './node.js';

const NUMBERS = '{"id":1234567890123456789,"x":1e400,"y":1.0}';

describe('web clients and proxies', () => {
  let node: RunningNode;
  const endings: (() => unknown)[] = [];
  before(async () => {
    const allowedOrigins = ['tauri://localhost', 'moz-extension://*', 'app://evil.test'];
    node = await startBroker({ shards: 4, history: ['kept.*'], allowedOrigins });
  });
  after(() => node.stop());
  afterEach(async () => {
    await closeAgents();
    for (const end of endings.splice(0).reverse()) await end();
  });

  /** Sends the pieces of a request one by one, and returns the socket once `awaited` has come. */
  async function ask(to: RunningNode, awaited: string, ...pieces: string[]): Promise<() => string> {
    const raw = new RawSocket(to);
    endings.push(() => raw.end());
    for (const piece of pieces) await raw.write(Buffer.from(piece));
    await raw.until(awaited, () => raw.received.includes(awaited));
    return () => raw.received.toString();
  }

  function post(topic: string, body: string | Buffer, headers: Record<string, string> = {}) {
    const url = `${node.url.replace('ws', 'http')}/v1/publish/${topic}`;
    return fetch(url, { method: 'POST', body: Uint8Array.from(Buffer.from(body)), headers });
  }

  async function jsonClient(hello: string): Promise<JsonClient> {
    const client = await JsonClient.open(node.url);
    endings.push(() => client.end());
    client.send(hello);
    await client.next();
    return client;
  }

  async function heardOn(pattern: string): Promise<Message[]> {
    const heard: Message[] = [];
    await (await join(node.url)).subscribe(pattern, (message) => void heard.push(message));
    return heard;
  }

  it('passes numbers on as they were written: to streams, JSON clients, replies and the directory', async () => {
    const stream = await ask(
      node,
      'retry',
      'GET /v1/subscribe?pattern=n.* HTTP/1.0\r\nHost: localhost\r\n\r\n',
    );
    const heard = await heardOn('n.*');
    const { socket, texts } = await jsonClient(
      `{"op":"hello","agentId":"py","subscriptions":["n.*"],"metadata":${NUMBERS}}`,
    );
    await post('n.http', NUMBERS, { 'content-type': 'application/json' });
    socket.send(`{"op":"publish","topic":"n.json","data": ${NUMBERS.replaceAll(',', ', ')}}`);
    socket.send('{"op":"request","to":"py","data":0,"ref":1}');
    await until('the request', () => texts.some((text) => text.includes('replyTo')));
    const { replyTo, correlation } = JSON.parse(texts.find((text) => text.includes('replyTo'))!);
    socket.send(`{"op":"reply","replyTo":"${replyTo}","correlation":"${correlation}","data":${NUMBERS}}`);
    const count = (text: string) => text.split(`"data":${NUMBERS}`).length - 1;
    await until(
      () => `all in ${texts.join()} ${stream()}`,
      () => count(texts.join()) === 3 && count(stream()) === 2 && heard.length === 2,
    );
    assert.deepEqual(
      heard.map((message) => message.text()),
      [NUMBERS, NUMBERS],
    );
    assert.ok((await fetchPage(node, '/v1/agents?id=py')).body.includes(`"metadata":${NUMBERS}`));
  });

  it('serves requests that offer h2c, one after the other on one connection', async () => {
    const heard = await heardOn('java');
    const raw = new RawSocket(node);
    endings.push(() => raw.end());
    const head =
      'POST /v1/publish/java HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n';
    const bodies = [
      'Content-Length: 3\r\n\r\none',
      'Transfer-Encoding: chunked\r\n\r\n3\r\ntwo\r\n0\r\n\r\n',
    ];
    for (const [i, body] of bodies.entries()) {
      await raw.write(Buffer.from(head + body));
      await raw.until('the answer', () => raw.received.toString().split('"accepted"').length === i + 2);
    }
    await until('both', () => heard.length === 2);
    assert.deepEqual(
      heard.map((message) => message.text()),
      ['one', 'two'],
    );
  });

  it('unpacks gzip and deflate within the limit of a message, and refuses other codings with 415', async () => {
    const heard = await heardOn('packed');
    const send = async (body: Buffer, coding: string) =>
      (await post('packed', body, { 'content-type': 'application/json', 'content-encoding': coding })).status;
    assert.equal(await send(gzipSync('[1]'), 'gzip'), 202);
    assert.equal(await send(deflateSync('[1]'), 'Deflate'), 202);
    assert.equal(await send(Buffer.from('\uFEFF[1]'), 'identity'), 202);
    assert.equal(await send(Buffer.from('[1]'), 'br'), 415);
    assert.equal(await send(Buffer.from('[1]'), 'gzip'), 415);
    assert.equal(await send(gzipSync(Buffer.alloc(20_000_000)), 'gzip'), 413);
    const chunked = 'POST /v1/publish/packed HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: gzip, chunked';
    assert.match((await ask(node, '}', `${chunked}\r\n\r\n0\r\n\r\n`))(), /^HTTP\/1.1 415/);
    await until('three', () => heard.length === 3);
    assert.deepEqual(
      heard.map((message) => message.text()),
      ['[1]', '[1]', '[1]'],
    );
  });

  it('warns curl of a body that is nearly JSON', async () => {
    const answer = await post('form', '{a:1}', { 'content-type': 'application/x-www-form-urlencoded' });
    assert.match((await answer.json()).warning, /looks like JSON/);
  });

  it('resumes after the parameter lastEventId, and prefers the header', async () => {
    const first = new EventReader(node, 'pattern=kept.*&replay=9');
    endings.push(() => first.breakOff());
    await until('the stream', () => first.status === 200);
    await post('kept.a', 'one', { 'content-type': 'text/plain' });
    await until('the first', () => first.messages.length === 1);
    first.breakOff();
    await post('kept.a', 'two', { 'content-type': 'text/plain' });
    const second = new EventReader(node, `pattern=kept.*&replay=9&lastEventId=${first.lastId}`);
    endings.push(() => second.breakOff());
    await until('the second', () => second.messages.length === 1);
    second.breakOff();
    await post('kept.a', 'three', { 'content-type': 'text/plain' });
    second.open();
    await until('the third', () => second.messages.length === 2);
    assert.deepEqual(
      second.messages.map(({ data }) => data),
      ['two', 'three'],
    );
  });

  it('tells an EventSource to come back while the node is full, and all others 503', async () => {
    const full = await startBroker({ shards: 1, maxConnections: 1 });
    endings.push(() => full.stop());
    await join(full.url);
    const line = 'GET /v1/subscribe?pattern=a HTTP/1.1\r\n';
    const stream = await ask(full, 'retry', line, 'Host: localhost\r\n', 'accept: text/event-stream\r\n\r\n');
    assert.match(
      stream(),
      /^HTTP\/1.1 200 .*text\/event-stream.*OVERLOADED.*Allow-Origin: \*.*\r\n\r\nretry: 1000\n\n$/s,
    );
    const other = await ask(full, '}', `${line}Host: localhost\r\n\r\n`);
    assert.match(other(), /^HTTP\/1.1 503 .*"code":"OVERLOADED"/s);
  });

  it('answers health checks that name no host, or any', async () => {
    for (const request of [
      'GET /readyz HTTP/1.0',
      'OPTIONS /healthz HTTP/1.0',
      'GET /healthz HTTP/1.1',
      'GET /readyz HTTP/1.1\r\nHost: pod-7.example',
    ])
      assert.match((await ask(node, '}', `${request}\r\n\r\n`))(), /^HTTP\/1.1 200/, request);
    assert.match((await ask(node, '}', 'GET /v1/agents HTTP/1.1\r\n\r\n'))(), /FORBIDDEN_HOST/);
  });

  it('takes 16 KiB of cookies, and keeps the connection for more than a minute', async () => {
    const cookie = 'x'.repeat(16 * 1024);
    const answer = await ask(
      node,
      '}',
      `GET /v1/agents HTTP/1.1\r\nHost: localhost\r\nCookie: ${cookie}\r\n\r\n`,
    );
    assert.match(answer(), /^HTTP\/1.1 200 .*Keep-Alive: timeout=75/s);
    const socket = new WebSocket(node.url, { headers: { cookie } });
    endings.push(() => socket.terminate());
    await once(socket, 'open');
  });

  it('admits the configured apps and extensions, without trusting their host names', async () => {
    const status = async (origin: string) => (await post('app', 'x', { origin })).status;
    const origins = ['tauri://localhost', 'moz-extension://5c0e', 'capacitor://localhost', 'null'];
    assert.deepEqual(await Promise.all(origins.map(status)), [202, 202, 403, 403]);
    const answer = await ask(node, '}', 'GET /v1/agents HTTP/1.1\r\nHost: evil.test\r\n\r\n');
    assert.match(answer(), /FORBIDDEN_HOST/);
  });

  it('warns JSON clients and streams about wildcards of other buses, after the answer', async () => {
    const { socket, texts } = await jsonClient('{"op":"hello","subscriptions":["a.>"]}');
    socket.send('{"op":"subscribe","pattern":"b/+/c","ref":1}');
    await until('the answers', () => texts.length === 4);
    const said = texts.map((text) => JSON.parse(text)).map(({ op, instead }) => instead ?? op);
    assert.deepEqual(said, ['welcome', 'a.**', 'ack', 'b.*.c']);
    const stream = await ask(
      node,
      'instead":',
      'GET /v1/subscribe?pattern=d.%23 HTTP/1.0\r\nHost: localhost\r\n\r\n',
    );
    assert.match(stream(), /event: warning\ndata: .*"instead":"d\.\*\*"/);
  });
});
