/** A node whose port speaks TLS, with the SDK, HTTP and the command line. test/chaos/tls.test.ts has the faults. */
import assert from 'node:assert/strict';
import { X509Certificate } from 'node:crypto';
import dns from 'node:dns';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { type AddressInfo, connect as openTcp } from 'node:net';
import { text } from 'node:stream/consumers';
import { mock } from 'node:test';
import { connect } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { Authority, type Issued } from '../../support/certificates.js';
import { closeSockets, openSocket } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { Command } from '../cli/run.js';
import { closeAgents, fetchPage, join, startBroker } from './node.js';
import { TcpProxy } from './proxy.js';
import { ask, connectionsOf, handshake, joinBehind, respond, resumeElsewhere } from './secure-node.js';

const SHARDS = 4;

describe('a node with TLS', () => {
  let authority: Authority;
  let issued: Issued;
  let ca: string;
  let node: RunningNode;
  let proxy: TcpProxy;
  const environment = process.env;

  before(async () => {
    authority = new Authority();
    ca = authority.ca;
    issued = authority.issue();
    node = await startBroker({
      shards: SHARDS,
      dataDir: tempDir('tls'),
      allowedOrigins: ['https://bus.test'],
      ...issued.files,
    });
  });
  after(() => node.stop());
  beforeEach(async () => {
    process.env = Object.fromEntries(Object.entries(environment).filter(([name]) => !/_proxy$/i.test(name)));
    proxy = await TcpProxy.open(node.address.port);
  });
  afterEach(async () => {
    process.env = environment;
    mock.restoreAll();
    await closeAgents();
    await closeSockets();
    proxy.close();
  });

  /** The node picks shards by their connections. A connection of an earlier test may linger for 2 s. */
  const untilUnused = (): Promise<unknown> => connectionsOf(node, 0);

  it('spreads agents over the active shards, and carries their messages', async () => {
    await untilUnused();
    assert.match(node.url, /^wss:\/\/127/);
    const agents = await Promise.all(Array.from({ length: SHARDS }, () => join(node.url, { ca })));
    const records = await agents[0].agents({ online: true });
    assert.deepEqual(records.map(({ shard }) => shard).sort(), [0, 1, 2, 3]);
    agents[1].on('message', (message) => message.payload);
    const large = Buffer.alloc(60_000, 'flowbus');
    assert.ok(large.equals((await agents[0].request(agents[1].agentId, large)).payload));
  });

  it('replaces an agent by a newer one of its name on another shard', async () => {
    await untilUnused();
    const older = await join(node.url, { ca, agentId: 'twin' });
    older.on('error', () => {});
    const ended = new Promise((resolve) => older.on('disconnect', ({ code }) => resolve(code)));
    const newer = await join(node.url, { ca, agentId: 'twin' });
    newer.on('message', () => 'newer');
    assert.equal(await ended, 'AGENT_REPLACED');
    assert.equal((await newer.request('twin', '')).text(), 'newer');
  });

  it('resumes a session through any shard, and loses nothing', async () => {
    await untilUnused();
    const mobile = await joinBehind(proxy, { ca, agentId: 'mobile' });
    const publisher = await join(node.url, { ca });
    const numbers: number[] = [];
    const events: unknown[] = [];
    mobile.on('gap', (gap) => events.push(gap));
    mobile.on('reconnect', ({ resumed }) => events.push(resumed));
    mobile.on('message', (message) => message.text());
    await mobile.subscribe('news', (message) => numbers.push(message.json<number>()));
    const before = await connectionsOf(node, 2);
    for (let round = 0; round < SHARDS; round++) {
      proxy.cut();
      await until('the break', async () => (await publisher.agents({ id: 'mobile' }))[0].state === 'suspect');
      for (let number = 0; number < 100; number++) publisher.publish('news', 100 * round + number);
      const reply = publisher.request('mobile', `round ${round}`);
      proxy.release();
      assert.equal((await reply).text(), `round ${round}`);
      await until('the socket at its session', async () => `${await connectionsOf(node, 2)}` === `${before}`);
    }
    assert.deepEqual(events, Array(SHARDS).fill(true));
    assert.deepEqual(numbers, [...Array(100 * SHARDS).keys()]);
  });

  it('carries more than its buffers hold after a move, in order, and then the goodbye', async () => {
    await untilUnused();
    const agent = await joinBehind(proxy, { ca, agentId: 'moved' });
    await resumeElsewhere(node, proxy, agent);
    const numbers: number[] = [];
    await agent.subscribe('bulk', (message) => numbers.push(Number.parseInt(message.text(), 10)));
    for (let number = 0; number < 200; number++) agent.publish('bulk', `${number}`.padEnd(50_000));
    await until('all messages', () => numbers.length === 200);
    assert.deepEqual(numbers, [...Array(200).keys()]);

    const watcher = await join(node.url, { ca });
    await agent.close();
    const isOffline = async () => (await watcher.agents({ id: 'moved', online: true })).length === 0;
    await until('the goodbye, well before the resume window ends', isOffline, { limit: 3000 });
  });

  it('serves health checks, metrics, publishes, event streams and the JSON protocol', async () => {
    assert.equal((await ask(node, { ca, path: '/readyz' })).status, 200);
    assert.match((await ask(node, { ca, path: '/metrics' })).body, /^flowbus_/m);
    const socket = openSocket(node.url, [], { ca });
    await once(socket, 'open');
    socket.send('{"op":"hello"}');
    assert.equal(JSON.parse(String((await once(socket, 'message'))[0])).op, 'welcome');

    const stream = await respond(node, { ca, path: '/v1/subscribe?pattern=web' });
    let events = '';
    stream.on('data', (chunk) => {
      events += chunk;
    });
    const post = { ca, method: 'POST', path: '/v1/publish/web', headers: { 'content-type': 'text/plain' } };
    assert.ok((await ask(node, post, 'secured')).status < 300);
    await until('the event', () => events.includes('secured'));
    stream.destroy();
  });

  it('resumes a TLS session at every shard', async () => {
    await untilUnused();
    const first = await handshake(node, { ca });
    const [session] = await once(first, 'session');
    const others = await Promise.all(
      Array.from({ length: SHARDS - 1 }, () => handshake(node, { ca, session })),
    );
    assert.deepEqual(await connectionsOf(node, SHARDS), [1, 1, 1, 1]);
    assert.deepEqual(
      others.map((socket) => socket.isSessionReused()),
      [true, true, true],
    );
    for (const socket of [first, ...others]) socket.destroy();
  });

  it('tells a client without TLS what to use', async () => {
    const { status, body } = await fetchPage(node, '/readyz');
    assert.deepEqual([status, JSON.parse(body).code], [400, 'TLS_REQUIRED']);
    await assert.rejects(connect(node.url.replace('wss:', 'ws:')), {
      code: 'CONNECT_FAILED',
      message: /400 TLS_REQUIRED: .*use wss:\/\//,
    });
  });

  it('closes a connection whose handshake is damaged', async () => {
    const socket = openTcp(node.address.port, node.address.host);
    socket.write(Buffer.from([22, 3, 1, 0, 4, 99, 0, 0, 0]));
    assert.doesNotMatch(await text(socket), /HTTP/);
  });

  it('is refused by an SDK that does not trust it, or that asks for another host', async () => {
    await assert.rejects(connect(node.url), {
      code: 'CONNECT_FAILED',
      message: /wss:\/\/127.*unable to get local issuer.*option ca/,
    });
    const loopback = [{ address: '127.0.0.1', family: 4 }];
    mock.method(dns, 'lookup', (_host: string, _options: object, done: (e: null, all: object) => void) =>
      done(null, loopback),
    );
    const other = `wss://other.test:${node.address.port}`;
    await assert.rejects(connect(other, { ca }), {
      code: 'CONNECT_FAILED',
      message: /other\.test.*altnames.*DNS:bus\.test/,
    });
    await join([other, node.url], { ca: [Buffer.from(`\ufeff${ca.replaceAll('\n', '\r\n')}`)] });
  });

  it('is trusted by those who have its issuing authority, and not by those who have another', async () => {
    const issuing = ({ caFile }: Authority): string => caFile.replace('root.pem', 'middle.pem');
    await join(node.url, { ca: readFileSync(issuing(authority)) });
    assert.match(await run('mailbox ls', '--ca-file', issuing(authority)), /^0 /);
    await assert.rejects(connect(node.url, { ca: readFileSync(issuing(new Authority())) }), /was refused/);
  });

  it('has an SDK that refuses a ca without a certificate, and does not print it', async () => {
    for (const wrong of [authority.caFile, issued.key, [], 7])
      await assert.rejects(connect(node.url, { ca: wrong as string }), {
        code: 'BAD_OPTION',
        message: /^ca must be the contents of a file of PEM certificates[^-]*$/,
      });
  });

  it('is reached through HTTPS_PROXY', async () => {
    const company = createServer().on('connect', (_request, socket) => {
      const broker = openTcp(node.address.port, node.address.host).on('error', () => socket.destroy());
      socket.on('error', () => broker.destroy()).write('HTTP/1.1 200 OK\r\n\r\n');
      socket.pipe(broker).pipe(socket);
    });
    await once(company.listen(0, '127.0.0.1'), 'listening');
    try {
      process.env.HTTPS_PROXY = `http://127.0.0.1:${(company.address() as AddressInfo).port}`;
      await join('wss://bus.test', { ca });
      await assert.rejects(connect('wss://bus.test'), /certificate was refused/);
      const command = new Command(['mailbox', 'ls', '--ca-file', authority.caFile], 'https://bus.test');
      assert.equal(await command.exit(), 0, command.err);
    } finally {
      company.close();
    }
  });

  const COMMANDS = ['pub a x', 'request echo x', 'agents', 'mailbox ls', 'dlq ls', 'can echo publish a'];

  async function run(words: string, ...flags: string[]): Promise<string> {
    const command = new Command([...words.split(' '), ...flags], node.url);
    return `${await command.exit()} ${command.err}`;
  }

  it('is refused by every command without its authority', async () => {
    for (const words of [...COMMANDS, 'cluster', 'revoke echo', 'sub a', 'reply x --agent-id replier']) {
      assert.match(await run(words), /^3 flowbus: .*certificate was refused.*--ca-file.*\(CONNECT_FAILED\)/);
      assert.match(
        await run(words, '--ca-file', issued.files.tlsKeyFile),
        /^2 .*--ca-file .*BEGIN CERTIFICATE/,
      );
    }
  });

  it('serves every command with --ca-file or FLOWBUS_CA_FILE', async () => {
    const echo = await join(node.url, { ca, agentId: 'echo' });
    echo.on('message', (message) => message.text());
    for (const words of COMMANDS) assert.match(await run(words, '--ca-file', authority.caFile), /^0 /, words);
    assert.match(await run('cluster', '--ca-file', authority.caFile), /^1 .*MESH_OFF/);

    process.env.FLOWBUS_CA_FILE = authority.caFile;
    const listeners = [run('sub cli --count 1'), run('reply pong --agent-id replier --count 1')];
    await until('sub and reply', async () => (await echo.agents({ online: true })).length === 3);
    assert.equal((await echo.request('replier', 'ping')).text(), 'pong');
    const again = setInterval(() => echo.publish('cli', 'x'), 20);
    const ends = await Promise.all(listeners).finally(() => clearInterval(again));
    for (const end of ends) assert.match(end, /^0 /);
  });

  it('presents a new certificate at every shard, and keeps its connections', async () => {
    await untilUnused();
    const agent = await join(node.url, { ca, reconnect: false });
    const { cert, key } = authority.issue();
    writeFileSync(issued.files.tlsCertFile, cert);
    writeFileSync(issued.files.tlsKeyFile, key);
    const { serialNumber } = new X509Certificate(cert);
    await until('the new certificate', async () => {
      const sockets = await Promise.all(Array.from({ length: 2 * SHARDS }, () => handshake(node, { ca })));
      const serials = sockets.map((socket) => socket.getPeerCertificate().serialNumber);
      for (const socket of sockets) socket.destroy();
      return serials.every((serial) => serial === serialNumber);
    });
    assert.equal((await agent.agents({ id: agent.agentId })).length, 1);
  });
});
