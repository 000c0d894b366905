/** A node with TLS that is full, stops, loses shards, or meets clients that stall. */
import assert from 'node:assert/strict';
import { X509Certificate } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { connect as openTcp } from 'node:net';
import { text } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import { connect } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import { issueToken } from '../../lib/security/token.js';
import type { RunningNode, StartOptions } from '../../shards/primary/processes/primary.js';
import { closeAgents, isLive, join, pidOf, startBroker } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import {
  ask,
  connectionsOf,
  handshake,
  joinBehind,
  respond,
  resumeElsewhere,
} from '../integration/broker/secure-node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { Authority, type Issued } from '../support/certificates.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const ROOT = fileURLToPath(new URL('../../../', import.meta.url));

describe('TLS under faults', () => {
  let authority: Authority;
  let ca: string;
  let issued: Issued;
  let node: RunningNode;
  let proxy: TcpProxy;
  const runs: Run[] = [];

  before(() => {
    authority = new Authority();
    ca = authority.ca;
  });
  afterEach(async () => {
    await endAll(runs.splice(0));
    await closeAgents();
    proxy?.close();
    await node?.stop();
  });

  async function start(config: Partial<BrokerConfig> = {}, options: StartOptions = {}): Promise<void> {
    issued = authority.issue();
    node = await startBroker({ shards: 4, ...issued.files, ...config }, options);
    proxy = await TcpProxy.open(node.address.port);
  }

  function run(...args: ConstructorParameters<typeof Run>): Run {
    runs.push(new Run(...args));
    return runs.at(-1)!;
  }

  it('serves agents when the shards accept for themselves', async () => {
    await start({}, { accept: 'self' });
    const [asker, answerer] = [await join(node.url, { ca }), await join(node.url, { ca })];
    answerer.on('message', () => 'here');
    assert.equal((await asker.request(answerer.agentId, '')).text(), 'here');
  });

  it('needs no other shard after a resume, and opens a new session when its own shard dies', async () => {
    await start();
    const agent = await joinBehind(proxy, { ca });
    const home = await resumeElsewhere(node, proxy, agent);
    const resumes: boolean[] = [];
    agent.on('reconnect', ({ resumed }) => resumes.push(resumed));
    for (const { slot } of node.processes()) if (slot !== home) process.kill(pidOf(node, slot), 'SIGKILL');
    await agent.subscribe('still.here', () => {});
    process.kill(pidOf(node, home), 'SIGKILL');
    await until('the reconnect', () => resumes.length > 0);
    assert.deepEqual(resumes, [false]);
  });

  it('says goodbye to an agent that has resumed through another shard', async () => {
    await start();
    const agent = await joinBehind(proxy, { ca });
    await resumeElsewhere(node, proxy, agent);
    const ended = new Promise((resolve) => agent.on('disconnect', ({ code }) => resolve(code)));
    await node.stop();
    assert.deepEqual([await ended, await node.closed], ['SHUTTING_DOWN', 0]);
  });

  it('refuses agents at the connection limit with the reason, and still answers health checks', async () => {
    await start({ maxConnections: 1, upgradeTimeout: 60_000 });
    await join(node.url, { ca });
    const refusal = { code: 'CONNECT_FAILED', message: /503 OVERLOADED: the node has its 1 connections/ };
    await assert.rejects(connect(node.url, { ca }), refusal);
    assert.equal((await ask(node, { ca, path: '/readyz' })).status, 200);
    const stream = await respond(node, {
      ca,
      path: '/v1/subscribe?pattern=a',
      headers: { accept: 'text/event-stream' },
    });
    assert.deepEqual(
      [stream.headers['flowbus-error'], await text(stream)],
      ['OVERLOADED', 'retry: 1000\n\n'],
    );

    // Once the reserve is used up too, the primary itself answers.
    await connectionsOf(node, 1);
    const reserve = await Promise.all(Array.from({ length: 64 }, () => handshake(node, { ca })));
    await assert.rejects(connect(node.url, { ca }), refusal);
    assert.equal((await ask(node, { ca, path: '/readyz' })).status, 503);
    for (const socket of reserve) socket.destroy();
  });

  it('refuses connections beyond connectRate with the reason', async () => {
    await start({ shards: 1, connectRate: 1 });
    await until('a refusal', async () => {
      const { status, body } = await ask(node, { ca, path: '/healthz' });
      return status === 429 && JSON.parse(body).code === 'RATE_LIMITED';
    });
  });

  it('keeps the rights of an agent that has resumed, and tells it when its token is revoked', async () => {
    const authSecret = 'a secret that is long enough for a test';
    await start({ authSecret });
    const token = await issueToken(authSecret, 'guest', { grant: { subscribe: ['open.**'] } });
    const agent = await joinBehind(proxy, { ca, agentId: 'guest', token });
    agent.on('error', () => {});
    await resumeElsewhere(node, proxy, agent);
    await agent.subscribe('open.door', () => {});
    await assert.rejects(
      agent.subscribe('closed.door', () => {}),
      { code: 'FORBIDDEN_TOPIC' },
    );
    const ended = new Promise((resolve) => agent.on('disconnect', ({ code }) => resolve(code)));
    const flags = [
      '--token',
      await issueToken(authSecret, 'operator', { grant: { admin: true } }),
      '--ca-file',
      authority.caFile,
    ];
    const revoke = new Command(['revoke', 'guest', ...flags], node.url);
    assert.equal(await revoke.exit(), 0, revoke.err);
    assert.equal(await ended, 'TOKEN_REVOKED');
  });

  it('logs a broken pair and a stalled handshake, and never a key', async () => {
    const [{ files, key }, other] = [authority.issue(), authority.issue()];
    const pair = ['--tls-cert-file', files.tlsCertFile, '--tls-key-file', files.tlsKeyFile];
    const broker = run(['start', '--port', '0', '--shards', '1', '--log-level', 'trace', ...pair]);
    const log = (): string => broker.out + broker.err;
    await broker.until('the banner', () => broker.out.includes('agents --url wss://'));
    const url = new URL(/wss:\/\/[\d.]+:\d+/.exec(broker.out)![0]);
    writeFileSync(files.tlsKeyFile, other.key);
    await broker.until('the mistake', () => /does not belong.*old certificate and key stay/.test(log()));
    await join(url.href, { ca });

    const stalled = openTcp(Number(url.port), url.hostname);
    stalled.write(Buffer.from([22, 3, 1]));
    assert.equal(await text(stalled), '');
    await broker.until('the stall', () => log().includes('took more than 2000 ms (upgradeTimeout)'));
    for (const pem of [key, other.key]) assert.ok(!log().includes(pem.split('\n')[2]));
  });

  it('closes connections that are silent, or that stall before, in or after their handshake (alone)', async () => {
    await start({ upgradeTimeout: 300 });
    const open = () => openTcp(node.address.port, node.address.host).on('error', () => {});
    const [silent, dripping] = [open(), open()];
    dripping.write(Buffer.from([22, 3, 1, 60, 0]));
    const drip = setInterval(() => dripping.write('\x01'), 20);
    const secured = await handshake(node, { ca });
    assert.match(await text(secured), /^HTTP\/1.1 408/);
    await connectionsOf(node, 0);
    clearInterval(drip);
    for (const socket of [silent, dripping]) socket.destroy();
  });

  it('starts a shard again with the last valid certificate while the files are broken', async () => {
    await start({ shards: 1 });
    const { cert, key } = authority.issue();
    const isNew = async (): Promise<boolean> => {
      const socket = await handshake(node, { ca });
      const { serialNumber } = socket.getPeerCertificate();
      socket.destroy();
      return serialNumber === new X509Certificate(cert).serialNumber;
    };
    writeFileSync(issued.files.tlsCertFile, cert);
    writeFileSync(issued.files.tlsKeyFile, key);
    await until('the new certificate', isNew);
    writeFileSync(issued.files.tlsKeyFile, '');
    const pid = pidOf(node, 0);
    process.kill(pid, 'SIGKILL');
    await until('the restart', () => isLive(node, 0) && pidOf(node, 0) !== pid);
    assert.ok(await isNew());
  });

  it('lets a running agent outlast an expired certificate', async () => {
    await start({ shards: 1 });
    const agent = await joinBehind(proxy, { ca });
    const install = ({ cert, key }: Issued): void => {
      writeFileSync(issued.files.tlsCertFile, cert);
      writeFileSync(issued.files.tlsKeyFile, key);
    };
    const failures: string[] = [];
    agent.on('reconnectFailed', ({ code, message }) => failures.push(`${code} ${message}`));
    install(authority.issue(undefined, -1));
    await until('the expired certificate', () =>
      ask(node, { ca }).then(
        () => false,
        () => true,
      ),
    );
    proxy.cut();
    proxy.release();
    await until('the failure', () => failures.some((one) => /^DISCONNECTED .*has expired/.test(one)));
    install(issued);
    await until('the reconnect', () => agent.connected);
  });

  it('tells a client with TLS that a port has none', async () => {
    await start({ shards: 1, tlsCertFile: undefined, tlsKeyFile: undefined, upgradeTimeout: 100 });
    await assert.rejects(connect(node.url.replace('ws:', 'wss:')), {
      code: 'CONNECT_FAILED',
      message: /does not speak TLS: use ws:/,
    });
  });

  it("serves the manual's Python program, the image's health check and the commands of sub --exec", async () => {
    await start({ shards: 2, dataDir: tempDir('tls') });
    const examples = `${ROOT}docs/examples/`;
    const env = { FLOWBUS_URL: node.url, SSL_CERT_FILE: authority.caFile, PYTHONDONTWRITEBYTECODE: '1' };
    const python = run(['json-protocol.py'], env, examples, 'python3');
    assert.equal(await python.exit(), 0, python.err);
    assert.equal(python.lines.at(-1), readFileSync(`${examples}json-protocol.out`, 'utf8').trim());

    const dockerfile = readFileSync(`${ROOT}ops/docker/Dockerfile`, 'utf8');
    const [, ...check]: string[] = JSON.parse(/^HEALTHCHECK.*\n +CMD (.*)$/m.exec(dockerfile)![1]);
    const port = { FLOWBUS_PORT: `${node.address.port}` };
    assert.equal(await run(check, port, undefined, process.execPath).exit(), 0);

    const flags = ['--url', node.url, '--ca-file', authority.caFile];
    const worker = run(['sub', 'which', '--exec', 'printenv FLOWBUS_CA_FILE', ...flags]);
    const asker = await join(node.url, { ca });
    await until('the worker', () => {
      asker.publish('which', '');
      return `${worker.out}${worker.err}`.includes(authority.caFile);
    });
  });

  it('is reached by ops/rolling-upgrade only with its authority', async () => {
    await start({ shards: 1 });
    const urls = ['127.0.0.1', 'localhost'].map((host) => `https://${host}:${node.address.port}`);
    const upgrade = async (...flags: string[]): Promise<string> => {
      const words = ['--restart', 'false', '--timeout', '1', ...flags, ...urls];
      const script = run(words, {}, undefined, `${ROOT}ops/rolling-upgrade`);
      await script.exit();
      return script.err;
    };
    assert.match(await upgrade(), /the certificate of https:.* is refused/);
    assert.match(await upgrade('--ca-file', authority.caFile), /answers \d+ .*MESH_OFF/);
  });

  it('prints wss:// and https:// at the start, and does not start with the wrong key', async () => {
    const [{ files }, other] = [authority.issue(), authority.issue()];
    const words = ['start', '--port', '0', '--shards', '1', '--tls-cert-file', files.tlsCertFile];
    const wrong = run([...words, '--tls-key-file', other.files.tlsKeyFile]);
    assert.equal(await wrong.exit(), 2);
    assert.match(wrong.err, /^flowbus: .*the key does not belong.*\(BAD_CONFIG\)/);
    const right = run([...words, '--tls-key-file', files.tlsKeyFile], { FLOWBUS_CA_FILE: authority.caFile });
    await right.until('the banner', () => right.out.includes('agents --url wss://'));
    assert.match(right.out, /listens on wss:\/\/127.*HTTP API at https:\/\/127/s);
  });
});
