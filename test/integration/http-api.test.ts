/** The HTTP API of a real node, as docs/http.md describes it. */

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { connect } from 'node:net';
import type { Message } from '../../lib/client/index.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import type { AddedRoute } from '../../shards/serving/connections/http/added-routes.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { closeAgents, join, startBroker } from './broker/node.js';

const PAGE = readFileSync(new URL('../../../docs/http.md', import.meta.url), 'utf8');

const BROKEN_ROUTE: AddedRoute = {
  path: '/broken',
  needs: 'token',
  methods: ['GET'],
  module: 'data:text/javascript,throw new Error("loaded")',
};

describe('the HTTP API of a node', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let dataDir: string;

  before(async () => {
    dataDir = tempDir('http');
    node = await startBroker({ dataDir }, { routes: [...OPS_ROUTES, BROKEN_ROUTE] });
  });
  afterEach(closeAgents);
  after(() => node.stop());

  const url = (path: string): string => `http://127.0.0.1:${node.address.port}${path}`;
  const post = (path: string, body: BodyInit, headers: HeadersInit = {}): Promise<Response> =>
    fetch(url(path), { method: 'POST', body, headers });

  it('loads the module of an added route at its first request, and survives a failure', async () => {
    assert.equal((await post('/broken', '')).status, 405);
    const response = await fetch(url('/broken'));
    assert.deepEqual([response.status, (await response.json()).code], [500, 'INTERNAL']);
    assert.equal((await fetch(url('/healthz'))).status, 200);
  });

  it('serves the dashboard and WebSockets at the same path', async () => {
    const response = await fetch(url('/'));
    assert.match(await response.text(), /^<!doctype html>/);
    assert.match(
      response.headers.get('content-security-policy')!,
      /^default-src 'none'; script-src 'sha256-/,
    );
    await join(node.url, 'beside-the-page');
  });

  it('accepts the body of curl -d as text when it is valid text', async () => {
    const agent = await join(node.url, 'reader');
    const got: Message[] = [];
    await agent.subscribe('form.*', (message) => got.push(message));
    const form = { 'content-type': 'application/x-www-form-urlencoded' };
    assert.equal((await post('/v1/publish/form.a?key=order-1', 'hällo & more', form)).status, 202);
    // Posts on different connections or lanes keep no order.
    await until('the first', () => got.length === 1);
    assert.equal((await post('/v1/publish/form.b?priority=low', new Uint8Array([0xff]), form)).status, 202);
    await until('both', () => got.length === 2);
    assert.deepEqual(
      got.map(({ from, encoding, topic }) => [from, encoding, topic]),
      [
        ['http', 'text', 'form.a'],
        ['http', 'bytes', 'form.b'],
      ],
    );
    assert.equal(got[0].text(), 'hällo & more');
    assert.deepEqual([got[0].key, got[1].key], ['order-1', null]);
  });

  it('numbers the posts of one connection in order, across topics and lanes', async () => {
    const agent = await join(node.url, 'reader');
    const got: Message[] = [];
    await agent.subscribe('order.*', (message) => got.push(message));
    const one = (topic: string): string =>
      `POST /v1/publish/order.${topic} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx`;
    const socket = connect(node.address.port, '127.0.0.1');
    socket.write(one('a') + one('b?priority=high') + one('a'));
    await until('all', () => got.length === 3);
    socket.destroy();
    const sequences = got.map(({ sequence }) => sequence).sort((a, b) => a - b);
    assert.deepEqual(
      sequences.map((sequence) => sequence - sequences[0]),
      [0, 1, 2],
    );
    assert.deepEqual(
      got.filter(({ topic }) => topic === 'order.a').map(({ sequence }) => sequence - sequences[0]),
      [0, 2],
    );
  });

  it('streams events as docs/http.md shows them', async () => {
    const abort = new AbortController();
    const response = await fetch(url('/v1/subscribe?pattern=demo.*'), { signal: abort.signal });
    await post('/v1/publish/demo.hello', 'hi', { 'content-type': 'text/plain' });
    const decoder = new TextDecoder();
    let text = '';
    for await (const chunk of response.body!) {
      text += decoder.decode(chunk, { stream: true });
      if (text.includes('data: ')) break;
    }
    const [, shown] = /```\n(retry: [\s\S]*?)```/.exec(PAGE)!;
    const plain = (events: string): string =>
      events.trim().replaceAll(/(?<="(timestamp|sequence)":)\d+/g, '0');
    assert.equal(plain(text), plain(shown));
    abort.abort();
  });
});
