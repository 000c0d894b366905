/** Large payloads through curl, event streams and the JSON protocol, on two nodes that require tokens. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { deflateSync, gzipSync } from 'node:zlib';
import type { Grant } from '../../lib/security/grant.js';
import type { JsonContent } from '../../lib/wire/json.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, nameOn } from '../integration/broker/node.js';
import {
  ChangingFile,
  call,
  joinWith,
  jsonWith,
  startSecured,
  tokenFor,
} from '../integration/security/secured.js';
import { fetchStream } from '../support/fetch-stream.js';
import type { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MAX_MESSAGE = 2 * 1024 * 1024;
const PIECE = 48_000;
/** A claim that allows all that these tests do. It gives an HTTP client its own name, and its own share of the pool. */
const MEMBER: Grant = {
  publish: ['**'],
  subscribe: ['**'],
  groups: ['*'],
  capabilities: ['*'],
  send: { agents: ['*'], capabilities: ['*'] },
};

describe('large payloads of HTTP and JSON clients', function () {
  this.timeout(60_000);
  const nodes: RunningNode[] = [];
  const clients: JsonClient[] = [];
  const largest = randomBytes(MAX_MESSAGE);
  const scan = largest.subarray(0, 300_000);
  let here: RunningNode;
  let there: RunningNode;
  let folder: string;
  let lastRef = 1_000_000;

  before(async () => {
    folder = tempDir('curl');
    const rightsFile = new ChangingFile({ limits: { agents: { 'paced-*': { bytes: '1KiB/s' } } } }).path;
    for (const [node, shards] of [['node-a', 4] as const, ['node-b', 1] as const]) {
      // Each client's share of the pool holds exactly one of the largest payloads.
      const sizes = { maxMessage: MAX_MESSAGE, payloadPool: 4 * MAX_MESSAGE };
      const links = { meshPort: 0, join: nodes[0]?.meshAddresses ?? [] };
      nodes.push(
        await startSecured(
          { ...sizes, ...links, rightsFile, node, shards, dataDir: tempDir('web') },
          { mesh },
        ),
      );
    }
    [here, there] = nodes;
    const probe = await agent(there, 'probe');
    await probe.ask({ op: 'subscribe', mailbox: true }, 'consuming');
    const sender = await agent(here, 'prober');
    await until('one bus', async () => {
      const { op } = await sender.ask({ op: 'send', to: 'probe', data: 1, assured: true });
      return op === 'stored';
    });
  });

  afterEach(() => Promise.all([closeAgents(), ...clients.splice(0).map((client) => client.leave())]));
  after(() => Promise.all(nodes.map((node) => node.stop())));

  const urlOf = (node: RunningNode, path: string): string => node.url.replace('ws', 'http') + path;
  const payloadOf = (content: unknown) => (content as JsonContent).payload!;
  const base64 = (bytes: Buffer): string => bytes.toString('base64');

  async function agent(node: RunningNode, name: string, hello = {}, grant = MEMBER): Promise<JsonClient> {
    const client = await jsonWith(node, name, grant, { largePayloads: true, ...hello });
    clients.push(client);
    await client.ask({ op: 'everywhere' }, 'ack');
    return client;
  }

  async function curl(name: string, url: string, body: Buffer | null, ...options: string[]) {
    const [input, output] = [join(folder, 'report.pdf'), join(folder, 'answer')];
    if (body !== null) writeFileSync(input, body);
    const { stdout } = await promisify(execFile)('curl', [
      ...['-sS', '--noproxy', '*', '-o', output, '-w', '%{http_code} %{size_upload} %{content_type}'],
      ...['-H', `Authorization: Bearer ${await tokenFor(name, MEMBER)}`, '--expect100-timeout', '30'],
      ...(body === null ? [] : ['--data-binary', `@${input}`]),
      ...options,
      url,
    ]);
    const [status, sent, type] = stdout.split(' ');
    const bytes = readFileSync(output);
    return { status: Number(status), sent: Number(sent), type, bytes, json: () => JSON.parse(String(bytes)) };
  }

  function put(client: JsonClient, bytes: Buffer, first: object = {}): void {
    client.send({ op: 'put', upload: 'u', size: bytes.length, ...first });
    for (let at = 0; at < bytes.length; at += PIECE)
      client.send({ op: 'put', upload: 'u', data: base64(bytes.subarray(at, at + PIECE)) });
  }

  /** Resolves with the payload, or with the code of the error. */
  async function fetched(client: JsonClient, content: unknown): Promise<Buffer | string> {
    const ref = ++lastRef;
    client.send({ op: 'fetch', address: payloadOf(content).address, ref });
    const answers = () => client.received.filter((answer) => answer.ref === ref);
    await until('the last part', () => answers().some(({ op, last }) => op === 'error' || last));
    const parts = answers().map(({ data }) => Buffer.from(String(data), 'base64'));
    return answers().at(-1)!.code ?? Buffer.concat(parts);
  }

  function assertSame(got: Buffer | string, wanted: Buffer): void {
    assert.ok(typeof got !== 'string' && got.equals(wanted), `got ${got.slice(0, 200)}`);
  }

  /** Resolves once the agent's share of the pool is empty. */
  async function emptied(client: JsonClient): Promise<void> {
    const begin = { op: 'put', upload: 'probe', size: MAX_MESSAGE };
    await until('an empty share', async () => (await client.ask(begin)).op === 'ack');
    await client.ask({ ...begin, size: 1 }, 'ack');
  }

  it('passes the largest file from curl to curl on another node, and to no token that may not get its message', async () => {
    const reader = await agent(there, 'reader', { subscriptions: ['reports.*'] });
    const posted = await curl('poster', urlOf(here, '/v1/publish/reports.new'), largest);
    assert.deepEqual([posted.status, posted.json()], [202, { accepted: true }]);
    const message = await reader.next('message');
    const { url, address, size, encoding } = payloadOf(message);
    assert.deepEqual([size, encoding], [MAX_MESSAGE, 'bytes']);
    assert.equal((message.data as { flowbus: string }).flowbus, 'large payload');
    for (const node of nodes) {
      const got = await curl('reader', urlOf(node, url), null);
      assert.deepEqual([got.status, got.type], [200, 'application/octet-stream']);
      assertSame(got.bytes, largest);
    }
    const withToken = `${urlOf(there, url)}?access_token=${await tokenFor('reader', MEMBER)}`;
    const { headers } = await fetch(withToken, { method: 'HEAD' });
    assert.deepEqual(
      ['content-length', 'cache-control', 'x-content-type-options'].map((name) => headers.get(name)),
      [String(MAX_MESSAGE), 'no-store', 'nosniff'],
    );

    const other = { subscribe: ['other.*'] };
    assert.equal((await call(here, 'none', `GET ${url}`)).status, 401);
    for (const node of nodes) {
      const { status, body } = await call(node, await tokenFor('stranger', other), `GET ${url}`);
      assert.deepEqual([status, body.code], [403, 'FORBIDDEN_TOPIC']);
    }
    assert.equal(await fetched(await agent(here, 'stranger', {}, other), message), 'FORBIDDEN_TOPIC');

    const full = await curl('poster', urlOf(here, '/v1/publish/reports.new'), largest);
    assert.deepEqual([full.status, full.json().code, full.sent], [503, 'POOL_FULL', 0]);
    await reader.ask({ op: 'done', address }, 'ack');
    await until(
      'the end of the payload',
      async () => (await fetch(withToken, { method: 'HEAD' })).status === 410,
    );
  });

  it('refuses a body beyond its limit before curl sends it, and one that unpacks beyond it', async () => {
    const url = urlOf(here, '/v1/publish/limits');
    const tooLarge = Buffer.alloc(MAX_MESSAGE + 1);
    for (const [target, body] of [
      [url, tooLarge],
      [`${url}?retain=true`, largest],
      [urlOf(here, '/v1/tasks?capability=none'), tooLarge],
    ] as const) {
      const { status, sent, json } = await curl('limited', target, body);
      assert.deepEqual([status, json().code, sent], [413, 'PAYLOAD_TOO_LARGE', 0]);
    }
    assert.equal(
      (await curl('limited', url, gzipSync(tooLarge), '-H', 'Content-Encoding: gzip')).status,
      413,
    );
    assert.equal((await curl('limited', url, tooLarge, '-H', 'Transfer-Encoding: chunked')).status, 413);
    await emptied(await agent(here, 'limited'));
  });

  it('forgets an upload that breaks off, and the payload of a publish that fails', async () => {
    const same = await agent(here, 'breaker');
    const socket = connect(here.address.port, here.address.host);
    const headers = [`Authorization: Bearer ${await tokenFor('breaker', MEMBER)}`, 'Expect: 100-continue'];
    socket.write(`POST /v1/publish/a HTTP/1.1\r\n${headers.join('\r\n')}\r\nContent-Length: 1000000\r\n\r\n`);
    assert.match(String(await once(socket, 'data')), /^HTTP\/1.1 100 /);
    assert.equal((await same.ask({ op: 'put', upload: 'u', size: MAX_MESSAGE })).code, 'POOL_FULL');
    socket.destroy();
    await emptied(same);

    const failed = await curl('breaker', urlOf(here, '/v1/publish/_agent.nobody'), scan);
    assert.equal(failed.json().code, 'UNKNOWN_AGENT');
    const { code, id } = (await curl('breaker', urlOf(here, '/v1/publish/a?assured=true&id=7'), scan)).json();
    assert.deepEqual([code, id], ['NO_MAILBOX', '7']);
    put(same, scan);
    assert.equal((await same.ask({ op: 'request', to: 'nobody', upload: 'u' })).code, 'UNKNOWN_AGENT');
    assert.equal((await same.ask({ op: 'put', upload: 'u', size: MAX_MESSAGE })).op, 'ack');
    same.end();
    await emptied(await agent(here, 'breaker'));
  });

  it('gives an event stream the address of a chunked or compressed body', async () => {
    const token = await tokenFor('watcher', MEMBER);
    const stream = await fetchStream(urlOf(here, `/v1/subscribe?pattern=docs&access_token=${token}`));
    const events = stream.body!.pipeThrough(new TextDecoderStream()).getReader();
    const json = Buffer.from(JSON.stringify({ text: 'ü'.repeat(400_000) }));
    for (const [body, type, ...options] of [
      [json, 'text/plain;', '-H', 'Transfer-Encoding: chunked'],
      [
        gzipSync(json),
        'application/json',
        '-H',
        'Content-Encoding: gzip',
        '-H',
        'Content-Type: application/json',
      ],
    ] as const) {
      assert.equal((await curl('writer', urlOf(here, '/v1/publish/docs'), body, ...options)).status, 202);
      let text = '';
      while (!/data: .*\n/.test(text)) text += (await events.read()).value;
      const { url } = payloadOf(JSON.parse(/data: (.*)/.exec(text)![1]));
      const got = await curl('watcher', urlOf(here, url), null);
      assert.equal(got.type, type);
      assertSame(got.bytes, json);
    }
    await events.cancel();
  });

  it('stores large jobs of curl and of a JSON client, and the consumer reads them in the mailbox', async () => {
    const group = { op: 'subscribe', pattern: 'jobs.*', group: 'crew' };
    const creator = await agent(here, 'creator');
    await creator.ask(group, 'consuming');
    await creator.ask({ ...group, op: 'unsubscribe' }, 'ack');
    // The last fits into the frame of a live message, but not into that of a job.
    const bodies = [largest, scan, largest.subarray(0, 65_400)];
    for (const body of bodies.slice(1))
      assert.equal(
        (await curl('shop', urlOf(here, '/v1/publish/jobs.a?assured=true'), body)).json().stored,
        1,
      );
    put(creator, largest);
    await creator.ask({ op: 'publish', topic: 'jobs.a', upload: 'u', assured: true }, 'stored');
    await emptied(creator);
    const consumer = await agent(there, 'consumer');
    consumer.send(group);
    await until('the jobs', () => consumer.messages.length === 3);
    for (const job of consumer.messages) {
      assert.match(payloadOf(job).address, /@group:crew:jobs\.\*$/);
      assertSame(await fetched(consumer, job), bodies.find(({ length }) => length === payloadOf(job).size)!);
    }
  });

  it('passes a large request and its packed reply between JSON clients, whose reading empties the pool', async () => {
    const name = nameOn(3, 'server', 4);
    const [asker, server] = [await agent(there, 'asker'), await agent(here, name)];
    assert.equal((await asker.next('welcome')).maxMessage, MAX_MESSAGE);
    // `everywhere` waits for subscriptions, but an agent's address comes by gossip.
    const probe = { op: 'send', to: name, data: 'probe' };
    await until("the server's address", async () => (await asker.ask(probe)).op === 'ack');
    put(asker, largest);
    const replied = asker.ask({ op: 'request', to: name, upload: 'u', timeout: 30_000 }, 'reply');
    await until('the probe and the request', () => server.messages.length === 2);
    const request = server.messages[1];
    assertSame(await fetched(server, request), largest);
    const text = Buffer.from(base64(largest.subarray(0, 1_000_000)));
    const packed = deflateSync(text);
    put(server, packed, { size: text.length, packedSize: packed.length, encoding: 'text' });
    server.send({ op: 'reply', replyTo: request.replyTo, correlation: request.correlation, upload: 'u' });
    const reply = await replied;
    assert.equal(payloadOf(reply).encoding, 'text');
    assertSame((await curl('asker', urlOf(there, payloadOf(reply).url), null)).bytes, text);
    assertSame(await fetched(asker, reply), text);
    await Promise.all([asker, server].map(emptied));
  });

  it('takes and gives payloads as raw bytes in binary messages', async () => {
    const [sender, reader] = [await agent(here, 'raw-sender'), await agent(there, 'raw-reader')];
    await reader.ask({ op: 'subscribe', pattern: 'raw.*' }, 'ack');
    await reader.ask({ op: 'everywhere' }, 'ack');
    sender.sendRaw({ op: 'publish', topic: 'raw.a', encoding: 'json' }, Buffer.from('{"é":\n1.0}'));
    sender.sendRaw({ op: 'publish', topic: 'raw.a', encoding: 'text' }, Buffer.from('\n"😀"\n'));
    sender.sendRaw({ op: 'publish', topic: 'raw.a' }, Buffer.from([10, 255]));
    sender.send({ op: 'put', upload: 'u', size: scan.length });
    for (let at = 0; at < scan.length; at += 65_000)
      sender.sendRaw({ op: 'put', upload: 'u' }, scan.subarray(at, at + 65_000));
    sender.send({ op: 'publish', topic: 'raw.a', upload: 'u' });
    await until('the messages', () => reader.messages.length === 4);
    assert.deepEqual(
      reader.messages.slice(0, 3).map(({ data }) => data),
      [{ é: 1 }, '\n"😀"\n', 'Cv8='],
    );
    reader.send({ op: 'fetch', address: payloadOf(reader.messages[3]).address, binary: true });
    await until('the last part', () => reader.all('part').at(-1)?.last === true);
    assertSame(Buffer.concat(reader.all('part').map(({ data }) => data as Buffer)), scan);

    sender.sendRaw({ op: 'publish', topic: 'raw.a', encoding: 'base64', ref: 77 }, scan.subarray(0, 9));
    assert.match((await sender.next('error', 77)).message!, /encoding/);
    sender.send(Buffer.from('{"op":\n"ping"}'), true);
    await sender.settle();
    assert.deepEqual(sender.errors, Array(2).fill(['BAD_JSON', false]));
  });

  it('unpacks what the SDK has packed, and gives the SDK what a JSON client has packed', async () => {
    const client = await agent(there, 'plain', { subscriptions: ['packed'] });
    const sdk = await joinWith(here, 'packer', MEMBER);
    const [small, large] = [{ text: 'a'.repeat(40_000) }, 'b'.repeat(400_000)];
    for (const payload of [small, large]) await sdk.publish('packed', payload, { compress: true });
    await until('both', () => client.messages.length === 2);
    assert.deepEqual([client.messages[0].data, payloadOf(client.messages[0])], [small, undefined]);
    assertSame(await fetched(client, client.messages[1]), Buffer.from(large));

    const heard: string[] = [];
    await sdk.subscribe('back', (message) => heard.push(message.text()));
    const writer = await agent(here, 'packing');
    const packed = deflateSync(large);
    put(writer, packed, { size: large.length, packedSize: packed.length, encoding: 'text' });
    writer.send({ op: 'publish', topic: 'back', upload: 'u' });
    await until('the message', () => heard[0] === large);
  });

  it('gives a large job only to a JSON client whose hello says that it can read one', async () => {
    const group = { op: 'subscribe', pattern: 'mixed', group: 'mixed' };
    const older = await agent(here, 'older', { largePayloads: undefined });
    await older.ask(group, 'consuming');
    for (const body of [scan, Buffer.from('small')])
      await curl('shop', urlOf(here, '/v1/publish/mixed?assured=true'), body);
    assert.equal((await older.next('message')).data, 'small');
    const newer = await agent(here, 'newer');
    newer.send(group);
    assertSame(await fetched(newer, await newer.next('message')), scan);
  });

  it('keeps the order of a client that awaits nothing and leaves at once', async () => {
    const reader = await agent(there, 'ordered', { subscriptions: ['order'] });
    const writer = await agent(here, 'hasty');
    put(writer, scan);
    writer.send({ op: 'publish', topic: 'order', upload: 'u' });
    // Its base64 does not fit into one operation, but its bytes fit into a frame.
    const small = scan.subarray(0, 60_000);
    writer.send({ op: 'publish', topic: 'order', data: 'second' });
    put(writer, small);
    writer.send({ op: 'publish', topic: 'order', upload: 'u' });
    put(writer, scan);
    writer.send({ op: 'publish', topic: 'order', upload: 'u' });
    await writer.leave();
    await until('all four', () => reader.messages.length === 4);
    const contents = reader.messages.map((message) => payloadOf(message)?.size ?? message.data);
    assert.deepEqual(contents, [scan.length, 'second', base64(small), scan.length]);
    assertSame(await fetched(reader, reader.messages[3]), scan);
  });

  it('lets a message pass a fetch that is under way', async () => {
    const reader = await agent(here, 'busy', { subscriptions: ['passing'] });
    const writer = await agent(here, 'urgent');
    put(writer, largest);
    writer.send({ op: 'publish', topic: 'passing', upload: 'u' });
    const { address } = payloadOf(await reader.next('message'));
    // Both operations arrive together, however slow this process is.
    const { _socket: socket } = reader.socket as unknown as { _socket: Socket };
    socket.cork();
    reader.send({ op: 'fetch', address });
    reader.send({ op: 'publish', topic: 'passing', data: 'stop', priority: 'critical' });
    socket.uncork();
    await until('both', () => reader.messages.length === 2 && reader.all('part').some(({ last }) => last));
    assert.equal(reader.received.at(-1)!.last, true);
  });

  it('ends the download of a payload that unpacks to another size than declared, or not at all', async () => {
    const client = await agent(here, 'liar', { subscriptions: ['lies'] });
    const packed = deflateSync(Buffer.alloc(1_000_000));
    for (const [bytes, size, code] of [
      [packed, 500_000, 'PAYLOAD_TOO_LARGE'],
      [packed, 1_000_001, 'BAD_PACKING'],
      [packed.subarray(0, -1), 1_000_000, 'BAD_PACKING'],
    ] as const) {
      const count = client.messages.length;
      put(client, bytes, { size, packedSize: bytes.length });
      client.send({ op: 'publish', topic: 'lies', upload: 'u' });
      await until('the message', () => client.messages.length > count);
      const message = client.messages[count];
      assert.equal(await fetched(client, message), code);
      // 18 is curl's exit code for a partial file.
      await assert.rejects(curl('liar', urlOf(here, payloadOf(message).url), null), { code: 18 });
    }
  });

  it('counts the whole payload against a rate of bytes, and refuses the next one before it is sent', async () => {
    const task = '/v1/tasks?capability=paced&waitForWorker=true';
    for (const [name, path] of [
      ['paced-1', '/v1/publish/a'],
      ['paced-2', task],
    ]) {
      assert.equal((await curl(name, urlOf(here, path), largest)).status, 202);
      // Only the shard that has the debt knows of it at once. The others may each pass one more request.
      await until('a refusal', async () => {
        const { status, sent } = await curl(name, urlOf(here, path), largest);
        return status === 429 && sent === 0;
      });
    }
    for (const [name, operation] of [
      ['paced-3', { op: 'publish', topic: 'a' }],
      ['paced-4', { op: 'task', to: { capability: 'paced' }, waitForWorker: true }],
    ] as const) {
      const client = await agent(here, name);
      put(client, scan);
      assert.equal((await client.ask({ ...operation, upload: 'u' })).code, undefined);
      assert.equal((await client.ask({ op: 'put', upload: 'u', size: scan.length })).code, 'RATE_LIMITED');
    }
  });

  it('answers a wrong upload with a typed error', async () => {
    const client = await agent(here, 'clumsy');
    const begin = { op: 'put', upload: 'u' };
    const publish = { op: 'publish', topic: 'a', upload: 'u' };
    for (const [operation, code] of [
      [{ ...begin, size: MAX_MESSAGE + 1 }, 'PAYLOAD_TOO_LARGE'],
      [{ ...begin, data: 'AAAA' }, 'PAYLOAD_GONE'],
      [{ ...begin, size: 2, data: 'AAAA' }, 'BAD_JSON'],
      [{ ...begin, size: 6, data: 'AAAA' }, undefined],
      [publish, 'BAD_JSON'],
      [publish, 'PAYLOAD_GONE'],
      [{ op: 'fetch', address: 'nowhere' }, 'PAYLOAD_GONE'],
    ] as const)
      assert.equal((await client.ask(operation)).code, code, JSON.stringify(operation));
    put(client, scan);
    assert.equal((await client.ask({ ...publish, retain: true })).code, 'PAYLOAD_TOO_LARGE');
  });

  it('carries the input, a note, a question, its answer and the result of a task', async () => {
    const worker = await agent(there, 'reviewer', { capabilities: ['review'] });
    await worker.ask({ op: 'subscribe', capability: 'review' }, 'consuming');
    await worker.ask({ op: 'everywhere' }, 'ack');
    const http = (path: string, body: Buffer | null = null) => curl('planner', urlOf(here, path), body);
    const download = async (content: unknown) => (await http(payloadOf(content).url)).bytes;
    assert.equal((await http('/v1/tasks?capability=review&id=t', largest)).status, 202);
    const job = await worker.next('message');
    assertSame(await fetched(worker, job), largest);
    assertSame(await download((await http('/v1/tasks/t/input')).json().input), largest);

    const task = (job.task as { address: string }).address;
    const step = { op: 'step', task, run: 'r' };
    await worker.ask({ ...step, kind: 'begin' }, 'step');
    assert.equal((await http('/v1/tasks/t/note', scan)).status, 200);
    put(worker, scan);
    assert.equal((await worker.ask({ ...step, kind: 'question', upload: 'u' })).op, 'step');
    assertSame(await download((await http('/v1/tasks/t')).json().question), scan);
    assert.equal((await http('/v1/tasks/t/answer', scan)).status, 200);
    const { steps } = await worker.ask({ op: 'read', task, run: 'r', only: ['note', 'answer'] }, 'read');
    assert.equal((steps as unknown[]).length, 2);
    for (const one of steps as unknown[]) assertSame(await fetched(worker, one), scan);
    put(worker, largest);
    assert.equal((await worker.ask({ ...step, kind: 'done', upload: 'u' })).op, 'step');
    assertSame(await download((await http('/v1/tasks/t')).json().result), largest);

    const planner = await agent(here, 'planner');
    put(planner, scan);
    await planner.ask({ op: 'task', to: { capability: 'review' }, upload: 'u' }, 'task');
    await until('the second job', () => worker.messages.length === 2);
    assertSame(await fetched(worker, worker.messages[1]), scan);
    await Promise.all([planner, worker].map(emptied));
  });
});
