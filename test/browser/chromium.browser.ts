import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { createHash, generateKeyPairSync, randomBytes, X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, readFileSync } from 'node:fs';
import { createServer, get, type Server, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { extname, join, normalize, resolve } from 'node:path';
import { text } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import { type Agent, connect } from '../../lib/client/index.js';
import { makeConfig } from '../../lib/config/index.js';
import { createLogger } from '../../lib/telemetry/log.js';
import { type RunningNode, startNode } from '../../shards/primary/processes/primary.js';
import { Authority } from '../support/certificates.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { CHROMIUM, FLAGS } from './chromium.js';

/** dist/test/browser → dist. */
const DIST = resolve(fileURLToPath(new URL('.', import.meta.url)), '../..');
const NOBLE = '/lib/client/signing/noble.js';

/** The script of the page. It reports to a Node agent over the bus itself. */
const page = (url: string): string => `<!doctype html><title>flowbus</title><script type="module">
import { connect } from '/lib/client/browser.js';
try {
  const agent = await connect(${JSON.stringify(url)}, { agentId: 'browser-1', agentType: 'page', capabilities: ['dom'] });
  agent.on('message', (msg) => ({ echoed: msg.json(), title: document.title }));
  const got = [];
  await agent.subscribe('to.browser.*', (msg) => { got.push([msg.topic, msg.from, msg.text()]); if (got.length === 1000) agent.publish('from.browser.all', got); });
  agent.publish('from.browser.ready', new Uint8Array([1, 2, 3]));
} catch (error) {
  document.title = 'failed: ' + error;
  await fetch('/failed', { method: 'POST', body: String(error.stack ?? error) });
}
</script>`;

/** Signs with a CryptoKey of its own, trusts `pem`, and answers each request with its verdict. */
const signingPage = (url: string, pem: string): string => `<!doctype html><script type="module">
import { connect } from '/lib/client/browser.js';
const { privateKey, publicKey } = await crypto.subtle.generateKey('Ed25519', true, ['sign', 'verify']);
const keys = { signingKey: privateKey, trustedKeys: [${JSON.stringify(pem)}] };
const agent = await connect(${JSON.stringify(url)}, { agentId: 'browser-2', ...keys });
agent.on('message', (msg) => msg.verified);
agent.publish('page.key', await crypto.subtle.exportKey('jwk', publicKey));
</script>`;

/** Asks itself, and gives the request up once its handler runs. */
const abortingPage = (url: string): string => `<!doctype html><script type="module">
import { connect } from '/lib/client/browser.js';
const agent = await connect(${JSON.stringify(url)});
const controller = new AbortController();
const handlerStopped = new Promise((resolve) => agent.on('message', (msg) => {
  msg.signal.addEventListener('abort', resolve);
  controller.abort();
}));
const options = { signal: controller.signal, retry: true, timeout: 60000 };
const code = await agent.request(agent.agentId, 'work', options).catch((error) => error.code);
await handlerStopped;
agent.publish('page.outcome', code);
await agent.flush();
agent.publish('page.outcome', 'flushed');
</script>`;

/** Works on a task of its own, follows it, and publishes what it has seen. */
const taskPage = (url: string): string => `<!doctype html><script type="module">
import { connect } from '/lib/client/browser.js';
const agent = await connect(${JSON.stringify(url)});
await agent.work('spell', async (task) => {
  task.write(task.text());
  return task.ask('Upper case?');
});
const task = await agent.task({ capability: 'spell' }, 'word', { onQuestion: () => 'no' });
const seen = [];
for await (const step of task) seen.push(step.kind === 'text' ? step.text : step.kind);
agent.publish('page.task', [...seen, (await task.result()).text()]);
</script>`;

/** Calls a made-up model in two attempts, and publishes the second answer and the usage. */
const modelPage = (url: string): string => `<!doctype html><script type="module">
import { connect } from '/lib/client/browser.js';
const agent = await connect(${JSON.stringify(url)});
let paid = 0;
const model = async () => Response.json({ choices: [{ text: 'answer ' + ++paid }], usage: { prompt_tokens: 5 } });
await agent.work('think', async (task) => {
  const fetch = task.fetchWith({ fetch: model, quota: { name: 'page', concurrency: 1 } });
  const { choices } = await (await fetch('/chat/completions', { method: 'POST', body: '{"model":"m"}' })).json();
  if (task.attempt === 1) throw new Error('Once more.');
  return choices[0].text;
}, { durable: true });
const task = await agent.task({ capability: 'think' }, '', { retry: { base: 1, cap: 1 } });
agent.publish('page.model', [(await task.result()).text(), task.usage.tokens]);
</script>`;

/** Answers each request with its own payload, and packs the reply to a text. */
const mirrorPage = (url: string): string => `<!doctype html><script type="module">
import { connect } from '/lib/client/browser.js';
const agent = await connect(${JSON.stringify(url)});
agent.on('message', (msg) => {
  if (msg.encoding === 'text') msg.reply(msg.text(), { compress: true });
  else msg.reply(msg.payload);
});
await agent.work('mirror', (task) => (task.encoding === 'text' ? task.text() : task.payload));
agent.publish('page.mirror', '');
</script>`;

/** Runs the manual's example, and publishes the lines that it prints. */
const encryptionPage = (url: string): string => `<!doctype html>
<script type="importmap">{ "imports": { "flowbus": "/lib/client/browser.js" } }</script>
<script type="module">
import { connect } from 'flowbus';
const reporter = await connect(${JSON.stringify(url)});
console.log = (value) => reporter.publish('page.printed', value);
${readFileSync(join(DIST, '../docs/examples/encryption.js'), 'utf8')
  .replace(/^import .*/, '')
  .replace('ws://127.0.0.1:8081', url)}
</script>`;

/** The function that the manual shows to web pages. */
const LISTEN = /```js\n(function listen.*?)```/s.exec(
  readFileSync(join(DIST, '../docs/guides/operations.md'), 'utf8'),
)![1];
const STREAM_PAGE = `<!doctype html><script>${LISTEN}
listen('/v1/subscribe?pattern=orders.*&replay=10', ({ data }) => fetch('/heard', { method: 'POST', body: data }));
</script>`;

/** Needs Chromium, so it has its own command: `npm run test:browser`. */
describe('the SDK in a browser', () => {
  let node: RunningNode;
  let agent: Agent;
  let server: Server;
  let profile: string;
  let browser: ChildProcess;
  let failure = '';
  /** Further pages by their paths, and every path that the browser asked for. */
  const pages = new Map<string, string>();
  const requested: string[] = [];

  function show(name: string, html: string, ...flags: string[]): void {
    pages.set(`/${name}`, html);
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/${name}`;
    browser = spawn(CHROMIUM!, [...FLAGS, ...flags, `--user-data-dir=${join(profile, name)}`, url], {
      stdio: 'ignore',
    });
  }

  before(async function () {
    this.timeout(60_000);
    assert.ok(CHROMIUM, 'install chromium (Debian: apt-get install chromium)');
    const config = makeConfig({ port: 0, shards: 2, minShards: 2, history: ['orders.*'], logLevel: 'warn' });
    node = await startNode({ ...config, dataDir: tempDir('browser-tasks') }, createLogger(config));
    agent = await connect(node.url, { agentId: 'node-1' });
    server = createServer((request, response) => {
      const path = normalize(request.url ?? '/');
      requested.push(path);
      if (request.method === 'POST') {
        request.on('data', (chunk) => {
          failure += chunk;
        });
        response.end();
      } else if (path === '/') {
        response.setHeader('content-type', 'text/html').end(page(node.url));
      } else if (pages.has(path)) {
        response.setHeader('content-type', 'text/html').end(pages.get(path));
      } else if (extname(path) === '.js' && existsSync(join(DIST, path))) {
        response.setHeader('content-type', 'text/javascript').end(readFileSync(join(DIST, path)));
      } else {
        response.writeHead(404).end();
      }
    });
    server.listen(0, '127.0.0.1');
    await once(server, 'listening');
    profile = tempDir('browser');
  });

  afterEach(async () => {
    if (browser?.exitCode !== null) return;
    browser.kill('SIGKILL');
    await once(browser, 'exit');
  });

  after(async () => {
    server?.close();
    await agent?.close();
    await node?.stop();
  });

  it('pays once for a model call', async function () {
    this.timeout(60_000);
    let outcome: unknown;
    await agent.subscribe('page.model', (msg) => {
      outcome = msg.json();
    });
    show('model', modelPage(node.url));
    await until('the outcome', () => outcome !== undefined);
    assert.deepEqual(outcome, ['answer 1', 5]);
  });

  it('aborts a request and its handler, and flushes', async function () {
    this.timeout(60_000);
    const outcomes: string[] = [];
    await agent.subscribe('page.outcome', (msg) => outcomes.push(msg.text()));
    show('aborting', abortingPage(node.url));
    await until('the outcomes', () => outcomes.length === 2, { limit: 55_000 });
    assert.deepEqual(outcomes, ['ABORTED', 'flushed']);
  });

  it('asks for a task, works on it and follows it', async function () {
    this.timeout(60_000);
    const seen: unknown[] = [];
    await agent.subscribe('page.task', (msg) => seen.push(msg.json()));
    show('task', taskPage(node.url));
    await until('the steps', () => seen.length === 1, { limit: 55_000 });
    assert.deepEqual(seen, [['begin', 'word', 'question', 'answer', 'done', 'no']]);
  });

  it('receives and sends large and packed payloads', async function () {
    this.timeout(60_000);
    let mirror = '';
    await agent.subscribe('page.mirror', (msg) => {
      mirror = msg.from;
    });
    show('mirror', mirrorPage(node.url));
    await until('the page', () => mirror !== '', { limit: 45_000 });
    const bytes = randomBytes(2_000_000);
    assert.ok(bytes.equals((await agent.request(mirror, bytes, { timeout: 30_000 })).payload));
    for (const words of ['é '.repeat(1000), bytes.toString('hex')]) {
      const reply = await agent.request(mirror, words, { compress: true, timeout: 30_000 });
      assert.ok(reply.text() === words);
    }
    const mirrored = async (input: string | Buffer) =>
      (await agent.task({ capability: 'mirror' }, input)).result();
    const context = 'é😀 '.repeat(20_000);
    assert.ok((await mirrored(context)).text() === context);
    assert.ok(bytes.subarray(0, 1_000_000).equals((await mirrored(bytes.subarray(0, 1_000_000))).payload));
  });

  it('connects, subscribes, publishes, answers requests, and is in the directory', async function () {
    this.timeout(60_000);
    const ready = new Promise<Uint8Array>((resolve) => {
      agent.subscribe('from.browser.ready', (msg) => resolve(msg.payload));
    });
    const all = new Promise<string[][]>((resolve) => {
      agent.subscribe('from.browser.all', (msg) => resolve(msg.json()));
    });
    const { port } = server.address() as AddressInfo;
    browser = spawn(CHROMIUM!, [...FLAGS, `--user-data-dir=${profile}`, `http://127.0.0.1:${port}/`], {
      stdio: 'ignore',
    });
    const timeout = new Promise<never>((_, reject) => {
      setTimeout(() => reject(new Error(`the page did not get ready: ${failure}`)), 40_000).unref();
    });
    assert.deepEqual([...(await Promise.race([ready, timeout]))], [1, 2, 3]);

    const reply = await agent.request('browser-1', { n: 7 }, { timeout: 10_000 });
    assert.deepEqual(reply.json(), { echoed: { n: 7 }, title: 'flowbus' });
    assert.equal(reply.from, 'browser-1');

    for (let i = 0; i < 1000; i++) agent.publish(`to.browser.${i % 10}`, `message ${i}`);
    const received = await Promise.race([all, timeout]);
    assert.deepEqual(
      received,
      Array.from({ length: 1000 }, (_, i) => [`to.browser.${i % 10}`, 'node-1', `message ${i}`]),
    );

    const [record] = await agent.agents({ capability: 'dom', online: true });
    assert.deepEqual([record.agentId, record.agentType], ['browser-1', 'page']);
    assert.ok(!requested.includes(NOBLE), 'a page without keys loads no library for signatures');
  });

  it('signs messages that Node verifies, and verifies those of Node', async function () {
    this.timeout(60_000);
    const { privateKey, publicKey } = generateKeyPairSync('ed25519');
    const keys: JsonWebKey[] = [];
    await agent.subscribe('page.key', (msg) => void keys.push(msg.json()));
    show('signing', signingPage(node.url, publicKey.export({ format: 'pem', type: 'spki' }).toString()));
    await until('the key of the page', () => keys.length === 1);
    assert.ok(requested.includes(NOBLE));
    const otherKey = generateKeyPairSync('ed25519').privateKey;
    for (const signingKey of [privateKey, otherKey]) {
      const asker = await connect(node.url, { signingKey, trustedKeys: { 'browser-2': keys } });
      const reply = await asker.request('browser-2', 'verified?').finally(() => asker.close());
      assert.deepEqual([reply.json(), reply.verified], [signingKey === privateKey, true]);
    }
  });

  it("runs the manual's example of encryption", async function () {
    this.timeout(60_000);
    const printed: string[] = [];
    await agent.subscribe('page.printed', (msg) => void printed.push(msg.text()));
    show('encryption', encryptionPage(node.url));
    await until('both lines', () => printed.length === 2);
    assert.deepEqual(printed, ['encrypted: true', '{"patient":7,"glucose":5.4}']);
  });

  it('connects over wss:// once the browser trusts the certificate', async function () {
    this.timeout(60_000);
    const authority = new Authority();
    const { files, cert } = authority.issue();
    const config = makeConfig({ port: 0, shards: 2, logLevel: 'warn', ...files });
    const secure = await startNode(config, createLogger(config));
    const asker = await connect(secure.url, { ca: authority.ca });
    const key = new X509Certificate(cert).publicKey.export({ type: 'spki', format: 'der' });
    const trust = `--ignore-certificate-errors-spki-list=${createHash('sha256').update(key).digest('base64')}`;
    try {
      show('untrusted', page(secure.url));
      await until('the refusal', () => failure.includes('No broker could be reached'));
      browser.kill('SIGKILL');
      await once(browser, 'exit');
      show('trusted', page(secure.url), trust);
      await until(
        'the page',
        async () => (await asker.agents({ id: 'browser-1', online: true })).length === 1,
      );
      assert.deepEqual((await asker.request('browser-1', 7)).json(), { echoed: 7, title: 'flowbus' });
    } finally {
      failure = '';
      await asker.close();
      await secure.stop();
    }
  });

  it("goes on with an event stream after a proxy's 502, as the manual shows", async function () {
    this.timeout(60_000);
    const heard: string[] = [];
    const streams: ServerResponse[] = [];
    const proxy = createServer(async (request, response) => {
      if (request.url === '/heard') {
        heard.push(await text(request));
        response.end();
      } else if (!request.url?.startsWith('/v1/'))
        response.setHeader('content-type', 'text/html').end(STREAM_PAGE);
      else if (streams.push(response) === 2) response.writeHead(502).end();
      else {
        const upstream = get(node.url.replace('ws', 'http') + request.url, (answer) =>
          answer.on('error', () => {}).pipe(response.writeHead(answer.statusCode!, answer.headers)),
        );
        response.on('close', () => upstream.destroy());
      }
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    try {
      agent.publish('orders.new', 'first');
      const url = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}/`;
      browser = spawn(CHROMIUM!, [...FLAGS, `--user-data-dir=${join(profile, 'streams')}`, url], {
        stdio: 'ignore',
      });
      await until('the first order', () => heard.length === 1);
      streams[0].destroy();
      agent.publish('orders.new', 'second');
      await until('the second order', () => heard.length === 2);
      assert.deepEqual([heard, streams.length], [['first', 'second'], 3]);
    } finally {
      proxy.close().closeAllConnections();
    }
  });
});
