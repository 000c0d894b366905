/**
 * Restate with its SDK, for tasks. `ops/install-peers` installs both in .peers/, so that `npm ci` need not load 250 MB.
 *
 * At each start the server asks GitHub for a newer release, and no setting prevents that. So the server runs in a network
 * namespace that has only loopback, and its clients enter that namespace.
 */
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, readFileSync } from 'node:fs';
import { createServer, type Http2ServerRequest, type Http2ServerResponse } from 'node:http2';
import { createRequire } from 'node:module';
import type { AddressInfo } from 'node:net';
import { fileURLToPath } from 'node:url';
import { retried } from '../clock.js';
import { type Bus, BusMissing } from './bus.js';
import { startProgram } from './program.js';
import { NAME, type QueueOptions, type TaskQueue } from './queue.js';

const PACKAGES = new URL('../../../.peers/node_modules/@restatedev/', import.meta.url);
const SERVER = fileURLToPath(new URL(`restate-server-linux-${process.arch}/bin/restate-server`, PACKAGES));

/** In the namespace, Restate's default ports are always free. */
const INGRESS = 'http://127.0.0.1:8080';
const ADMIN = 'http://127.0.0.1:9070';

/** Runs the command that follows, under the same process id. */
const IN_NEW_NAMESPACE = [
  'unshare',
  '--map-root-user',
  '--net',
  'sh',
  '-c',
  'ip link set lo up && exec "$@"',
  'sh',
];

/** Runs the command that follows in the namespace of the server `pid`. */
export function besideRestate(pid: number): string[] {
  return ['nsenter', `--target=${pid}`, '--user', '--net', '--preserve-credentials'];
}

/** The parts of the two packages that the bench uses. Their declarations are missing in most checkouts. */
interface Packages {
  'restate-sdk': {
    service(definition: { name: string; handlers: object }): unknown;
    createEndpointHandler(options: {
      services: unknown[];
    }): (request: Http2ServerRequest, response: Http2ServerResponse) => void;
  };
  'restate-sdk-clients': {
    connect(options: { url: string }): {
      serviceClient(service: { name: string }): { task(input: object, options: unknown): Promise<unknown> };
    };
    rpc: { opts(options: { idempotencyKey: string }): unknown };
  };
}

function load<Name extends keyof Packages>(name: Name): Packages[Name] {
  return createRequire(PACKAGES)(`@restatedev/${name}`);
}

export const restate: Bus = {
  async start({ data, fsync = 'always' }) {
    if (!existsSync(SERVER)) throw new BusMissing('restate-server');
    if (spawnSync(IN_NEW_NAMESPACE[0], [...IN_NEW_NAMESPACE.slice(1), 'true']).status !== 0)
      throw new BusMissing(
        'unshare or ip',
        'or the system allows no network namespace, which keeps Restate offline',
      );
    return startProgram({
      name: SERVER,
      launcher: IN_NEW_NAMESPACE,
      version: { args: ['--version'], pattern: /restate-server (\S+)/ },
      settings: [
        'disable-telemetry = true',
        'listen-mode = "tcp"',
        'bind-ip = "127.0.0.1"',
        'advertised-host = "127.0.0.1"',
        'log-filter = "error"',
        ...(data === null ? [] : [`base-dir = ${JSON.stringify(data)}`]),
        `log-server.rocksdb-disable-wal-fsync = ${fsync !== 'always'}`,
      ].join('\n'),
      args: (file) => ['--config-file', file],
      // The bench cannot connect from outside the namespace, so the worker waits for the ports.
      isReady: (pid) => readFileSync(`/proc/${pid}/comm`, 'utf8') === 'restate-server\n',
      url: INGRESS,
    });
  },
  connect: () => Promise.reject(new Error('Restate has no messages, only tasks.')),
};

/** A task is a call of a service. With an idempotency key, Restate keeps its result for a day. */
export function restateQueue({ url }: QueueOptions): TaskQueue {
  return {
    // The server pushes calls, so it decides how many run at a time.
    async work<T>(_: number, resultOf: (input: T) => T) {
      // By default the SDK logs two lines for each call.
      process.env.RESTATE_LOGGING = 'ERROR';
      const sdk = load('restate-sdk');
      const task = async (_context: unknown, input: T): Promise<T> => resultOf(input);
      const services = [sdk.service({ name: NAME, handlers: { task } })];
      const server = createServer(sdk.createEndpointHandler({ services })).listen(0, '127.0.0.1');
      await once(server, 'listening');
      await retried(() => register((server.address() as AddressInfo).port));
    },
    async asker() {
      const { connect, rpc } = load('restate-sdk-clients');
      const client = connect({ url }).serviceClient({ name: NAME });
      const ask = (idempotencyKey: string, input: object) => client.task(input, rpc.opts({ idempotencyKey }));
      // The partitions elect their leaders after the ports have opened.
      await retried(() => ask('first', { text: '' }));
      return ask;
    },
  };
}

async function register(port: number): Promise<void> {
  const response = await fetch(`${ADMIN}/deployments`, {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify({ uri: `http://127.0.0.1:${port}` }),
  });
  if (!response.ok) throw new Error(`Restate has refused the worker: ${await response.text()}`);
}
