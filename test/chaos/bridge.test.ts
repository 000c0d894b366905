/** `flowbus bridge` while bridges die and the broker restarts, and in front of a broker without tokens. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type IncomingMessage, request } from 'node:http';
import { text } from 'node:stream/consumers';
import { closeAgents, join, metric, startBroker } from '../integration/broker/node.js';
import { Command, endAll } from '../integration/cli/run.js';
import { artifactsOf, BridgeRun, linesOf, message, send } from '../integration/doors/bridge-callers.js';
import { SECRET, tokenFor } from '../integration/security/secured.js';
import { freePort } from '../support/ports.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';

const CARD = '/a2a/review/.well-known/agent-card.json';

describe('flowbus bridge, in trouble', () => {
  const bridges: BridgeRun[] = [];
  let broker: Broker;
  let proxied: BridgeRun;
  let doomed: BridgeRun;
  let survivor: BridgeRun;

  async function startBridge(url: string, ...args: string[]): Promise<BridgeRun> {
    const bridge = await BridgeRun.start(url, args);
    bridges.push(bridge);
    return bridge;
  }

  /** `fetch` cannot set the header Host. */
  async function respond(
    url: string,
    headers: Record<string, string>,
    body?: object,
  ): Promise<IncomingMessage> {
    const asking = request(url, { method: body ? 'POST' : 'GET', headers, agent: false });
    return (await once(asking.end(body && JSON.stringify(body)), 'response'))[0];
  }

  const sending = (method: string, words: string, messageId = words) => ({
    jsonrpc: '2.0',
    id: 1,
    method,
    params: { message: { messageId, role: 'ROLE_USER', parts: [{ text: words }] } },
  });

  before(async () => {
    broker = await Broker.start({ shards: 1, dataDir: tempDir('bridge') });
    [proxied, doomed, survivor] = await Promise.all([
      startBridge(broker.url, '--public-url', 'https://agents.example/bus/', '--max-body', '128KiB'),
      startBridge(broker.url),
      startBridge(broker.url),
    ]);
  });
  afterEach(closeAgents);
  after(async () => {
    await endAll(bridges);
    await broker.stop();
  });

  it('loses nothing when one of two bridges is killed, or when the broker restarts', async () => {
    const gates = [0, 1].map(() => new AbortController());
    let runs = 0;
    await (await join(broker.url)).work('review', async (task) => {
      runs++;
      for (const [i, { signal }] of gates.entries()) {
        task.write(`part${i} `);
        await once(signal, 'abort');
      }
      return 'fine';
    });
    const go = message('Go', { messageId: 'one' });
    const broken = (await doomed.a2a('review')).sendMessageStream(go);
    assert.deepEqual(await linesOf(broken, 3), ['task SUBMITTED', 'WORKING', 'text = part0 ']);
    doomed.child.kill('SIGKILL');
    await assert.rejects(broken.next());

    const client = await survivor.a2a('review');
    const waiting = send(client, 'Go', { messageId: 'one' });
    const events = client.sendMessageStream(go);
    assert.deepEqual(await linesOf(events, 1), ['task WORKING text part0 ']);
    gates[0].abort();
    assert.deepEqual(await linesOf(events, 1), ['text + part1 ']);
    await until('the stream and the wait', async () => (await metric(broker, 'flowbus_streams')) === 2);
    await broker.kill();
    const away = await fetch(survivor.url + CARD);
    assert.deepEqual([away.status, away.headers.get('retry-after')], [503, '1']);
    assert.match(await away.text(), /flowbus start --data-dir/);
    await broker.begin();
    gates[1].abort();
    assert.deepEqual(await linesOf(events), ['text + .', 'result = fine.', 'COMPLETED']);
    assert.deepEqual(artifactsOf(await waiting), [
      ['text', 'part0 part1 '],
      ['result', 'fine'],
    ]);
    assert.equal(runs, 1);
  });

  it('keeps no backlog for a client that does not read, and tells it that text is missing', async () => {
    const { url } = survivor;
    const worker = await join(broker.url);
    const chunks = 600;
    const size = 50_000;
    let isWritten = false;
    await worker.work('flood', async (task) => {
      for (let i = 0; i < chunks; i++) {
        task.write('x'.repeat(size));
        await task.notes.take();
      }
      isWritten = true;
    });
    const response = await respond(
      `${url}/a2a/flood/`,
      { 'a2a-version': '1.0' },
      sending('SendStreamingMessage', 'Go'),
    );
    await until('the text', () => isWritten);
    const all = await text(response);
    assert.ok(all.length < chunks * size * 0.9, `${all.length} characters were kept`);
    assert.match(all.slice(-1000), /"incomplete":true.*\n\n.*TASK_STATE_COMPLETED/);
  });

  it('refuses large requests while it holds many, and still serves small ones', async () => {
    const worker = await join(broker.url);
    const gate = new AbortController();
    const opened = once(gate.signal, 'abort');
    await worker.work('slow', () => opened.then(() => 'fine'), { concurrency: 16 });
    let serial = 0;
    const ask = (size: number): Promise<IncomingMessage> => {
      const body = sending('SendStreamingMessage', 'x'.repeat(size), `m-${++serial}`);
      return respond(`${proxied.url}/a2a/slow/`, { 'a2a-version': '1.0' }, body);
    };
    const held = await Promise.all(Array.from({ length: 8 }, () => ask(125_000)));
    assert.match(await text(await ask(125_000)), /OVERLOADED/);
    held.push(await ask(10));
    gate.abort();
    for (const response of held) assert.match(await text(response), /TASK_STATE_COMPLETED/);
    assert.match(await text(await ask(125_000)), /TASK_STATE_COMPLETED/);
  });

  it('has room in its headers for the largest token', async () => {
    await (await join(broker.url)).work('review', () => 'fine');
    const response = await respond(survivor.url + CARD, { authorization: `Bearer ${'x'.repeat(24_576)}` });
    assert.equal(response.resume().statusCode, 200);
  });

  it('names its public URL in the card, and refuses other hosts without tokens', async () => {
    await (await join(broker.url)).work('review', () => 'fine');
    const { url } = proxied;
    const card = JSON.parse(await text(await respond(url + CARD, { host: 'agents.example' })));
    assert.deepEqual([card.url, card.securitySchemes], ['https://agents.example/bus/a2a/review/', undefined]);
    assert.match(await text(await respond(url + CARD, { host: 'rebound.example' })), /FORBIDDEN_HOST/);
  });

  it('says what to type if the broker is away, or if its own address will not do', async () => {
    for (const [args, url, exit, words] of [
      [[], `ws://127.0.0.1:${await freePort()}`, 3, /CONNECT_FAILED.*flowbus start --data-dir/],
      [['--host', '0.0.0.0'], broker.url, 2, /the broker requires no tokens/],
      [['--port', String(broker.address.port)], broker.url, 1, /EADDRINUSE.*another --port/],
    ] as const) {
      const run = new Command(['bridge', '--port', '0', ...args], url);
      assert.equal(await run.exit(), exit, run.err);
      assert.match(run.err, words);
    }
  });

  it('serves nobody after its broker has come back without tokens, and reports a missing data directory', async () => {
    const port = await freePort();
    let node = await startBroker({ shards: 1, port, authSecret: SECRET });
    try {
      const { url } = await startBridge(node.url, '--host', '0.0.0.0');
      const headers = { 'a2a-version': '1.0', authorization: `Bearer ${await tokenFor('ann')}` };
      const ask = async (): Promise<string> =>
        text(await respond(`${url}/a2a/review/`, headers, sending('SendMessage', 'Go')));
      assert.match(await ask(), /no data directory.*flowbus start --data-dir/);
      await node.stop();
      node = await startBroker({ shards: 1, port });
      assert.match(await ask(), /has stopped requiring tokens/);
      const run = new Command(['bridge', '--port', '0'], node.url);
      assert.equal(await run.exit(), 1);
      assert.match(run.err, /no data directory.*flowbus start --data-dir/);
    } finally {
      await node.stop();
    }
  });
});
