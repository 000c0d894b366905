/** A node whose processes stand still for longer than a client may take to introduce itself. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect as secure } from 'node:tls';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import { Authority } from '../support/certificates.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { until } from '../support/until.js';

const LIMIT = 2000;
const LINE = 'GET /healthz HTTP/1.1\r\n';
const HEADERS = 'Host: localhost\r\nConnection: close\r\n\r\n';

describe('a node that stalls', () => {
  let broker: Run;
  let url: URL;

  afterEach(async () => {
    await Promise.all([closeAgents(), closeSockets()]);
    await endAll([broker]);
  });

  async function start(...flags: string[]): Promise<void> {
    const limits = ['--upgrade-timeout', `${LIMIT}ms`, '--hello-timeout', `${LIMIT}ms`];
    broker = new Run(['start', '--port', '0', '--shards', '1', '--json', ...limits, ...flags]);
    await broker.until('the address', () => broker.lines.length > 0);
    url = new URL(JSON.parse(broker.lines[0]).url);
  }

  async function open(): Promise<Socket> {
    const socket = connect(Number(url.port), url.hostname);
    await once(socket, 'connect');
    return socket;
  }

  /** Calls `send` while the node stands still, and lets the node go on once its time limits have passed. */
  async function stalledDuring<T>(send: () => Promise<T>): Promise<T> {
    const { pid } = broker.child;
    const pids = `${pid} ${readFileSync(`/proc/${pid}/task/${pid}/children`)}`.trim().split(' ').map(Number);
    const isStopped = (one: number) => /^State:\s+T/m.test(readFileSync(`/proc/${one}/status`, 'utf8'));
    for (const one of pids) process.kill(one, 'SIGSTOP');
    try {
      await until('the stop', () => pids.every(isStopped));
      const answer = send();
      await sleep(LIMIT);
      return answer;
    } finally {
      for (const one of pids) process.kill(one, 'SIGCONT');
    }
  }

  for (const [part, before, during] of [
    ['request line', '', LINE + HEADERS],
    ['headers', LINE, HEADERS],
  ])
    it(`serves a client that has sent its ${part} in time`, async () => {
      await start();
      const socket = await open();
      socket.write(before);
      // The node takes connections in order. A later welcome proves that it has taken this socket.
      await join(url.href);
      const answer = await stalledDuring(() => {
        socket.write(during);
        return text(socket);
      });
      assert.match(answer, /^HTTP\/1\.1 200 /);
    });

  it('welcomes an agent that has sent its hello in time', async () => {
    await start();
    const client = await JsonClient.open(url.href);
    await join(url.href);
    const { op } = await stalledDuring(() => client.ask({ op: 'hello', agentId: 'punctual' }));
    assert.equal(op, 'welcome');
  });

  it('serves a client that has begun its TLS handshake in time', async () => {
    const authority = new Authority();
    const { tlsCertFile, tlsKeyFile } = authority.issue().files;
    await start('--tls-cert-file', tlsCertFile, '--tls-key-file', tlsKeyFile);
    const socket = await open();
    await join(url.href, { ca: authority.ca });
    const answer = await stalledDuring(() => {
      const secured = secure({ socket, host: url.hostname, ca: authority.ca });
      secured.write(LINE + HEADERS);
      return text(secured);
    });
    assert.match(answer, /^HTTP\/1\.1 200 /);
  });
});
