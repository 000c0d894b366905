/** nats-server, over TCP and over WebSocket, with nats.js. */
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { type Msg, type NatsConnection, wsconnect } from '@nats-io/nats-core';
import { connect as tcpConnect } from '@nats-io/transport-node';
import { WebSocket } from 'ws';
import {
  type Access,
  type AssuredClient,
  type Bus,
  type BusClient,
  type BusServer,
  type Credentials,
  type Membership,
  Notes,
  type ObjectClient,
  type Place,
  type ServerOptions,
  WINDOW,
} from './bus.js';
import { freePort, listens, newPlace, startProgram } from './program.js';
import { SECRET } from './tokens.js';

const REQUEST_TIMEOUT = 10_000;

/** nats.js has no flow control, so a sender of JSON waits for the server after this many bytes. More gains nothing. */
const FLUSH_BYTES = 1024 * 1024;

function objectClient(connection: NatsConnection, name: string): ObjectClient {
  let unflushed = 0;
  const subscribe = (subject: string, onMessage: (message: Msg) => unknown): Promise<void> => {
    connection.subscribe(subject, { callback: (_, message) => void onMessage(message) });
    return connection.flush();
  };
  return {
    publish(topic, value) {
      const text = JSON.stringify(value);
      connection.publish(topic, text);
      unflushed += text.length;
      if (unflushed < FLUSH_BYTES) return true;
      unflushed = 0;
      return false;
    },
    receive: (pattern, onValue) => subscribe(natsPattern(pattern), (message) => onValue(message.json())),
    answer: () => subscribe(`agent.${name}`, (message) => message.respond(JSON.stringify(message.json()))),
    request: async (to, value) =>
      (await connection.request(`agent.${to}`, JSON.stringify(value), { timeout: REQUEST_TIMEOUT })).json(),
  };
}

export class NatsClient implements BusClient {
  readonly missed = null;
  readonly keepsPayload = true;
  readonly assured: AssuredClient | null;
  readonly answer: () => Promise<void>;
  readonly request: (name: string, payload: Uint8Array) => Promise<unknown>;
  readonly objects: ObjectClient;
  readonly #connection: NatsConnection;
  readonly #notes = new Notes();
  #published = 0;

  constructor(connection: NatsConnection, name: string, assured: AssuredClient | null = null) {
    this.#connection = connection;
    this.assured = assured;
    this.objects = objectClient(connection, name);
    this.answer = async () => {
      connection.subscribe(`agent.${name}`, {
        callback: (_, message: Msg) => {
          message.respond(message.data);
        },
      });
      await connection.flush();
    };
    this.request = (to, payload) => connection.request(`agent.${to}`, payload, { timeout: REQUEST_TIMEOUT });
    connection.closed().then((error) => {
      if (error instanceof Error) this.#notes.add(`${name}: lost its connection, ${error.message}`);
    });
  }

  get notes(): readonly string[] {
    return this.#notes.lines;
  }

  publish(topic: string, payload: Uint8Array): boolean {
    this.#connection.publish(topic, payload);
    return ++this.#published % WINDOW !== 0;
  }

  drained(): Promise<void> {
    return this.#connection.flush();
  }

  async count(pattern: string, onMessage: () => void): Promise<void> {
    this.#connection.subscribe(natsPattern(pattern), { callback: onMessage });
    await this.#connection.flush();
  }

  async receive(pattern: string, onMessage: (payload: Uint8Array) => void): Promise<void> {
    this.#connection.subscribe(natsPattern(pattern), { callback: (_, message) => onMessage(message.data) });
    await this.#connection.flush();
  }

  flush(): Promise<void> {
    return this.#connection.flush();
  }

  close(): Promise<void> {
    return this.#connection.close();
  }
}

function natsPattern(pattern: string): string {
  return pattern.replace(/\*\*$/, '>');
}

/** `more` holds further lines for the configuration file. */
export async function startNats(program: string | null, webSocket: boolean, more: readonly string[] = []) {
  const port = await freePort();
  const webSocketPort = webSocket ? await freePort() : 0;
  return startProgram({
    name: program ?? 'nats-server',
    version: { args: ['--version'], pattern: / v(\S+)/ },
    settings: [
      `listen: 127.0.0.1:${port}`,
      // A slow subscriber must not be disconnected during a measurement.
      'max_pending: 1GB',
      'write_deadline: 60s',
      ...more,
      ...(webSocket ? [`websocket { listen: "127.0.0.1:${webSocketPort}", no_tls: true }`] : []),
    ].join('\n'),
    args: (file) => ['-c', file],
    isReady: () => listens(webSocket ? webSocketPort : port),
    url: webSocket ? `ws://127.0.0.1:${webSocketPort}` : `127.0.0.1:${port}`,
  });
}

/** The arguments with which openssl makes one certificate for all nodes. It is its own authority. */
const NEW_CERTIFICATE =
  'req -x509 -newkey rsa:2048 -nodes -subj /CN=bench -addext subjectAltName=IP:127.0.0.1 -keyout key -out cert';

/** The certificate of `flowbus deploy` is only for servers, and a route also presents its certificate as a client. */
export function natsCredentials(folder: string): Credentials {
  execFileSync('openssl', NEW_CERTIFICATE.split(' '), { cwd: folder, stdio: 'pipe' });
  return { folder, ca: readFileSync(`${folder}/cert`, 'utf8') };
}

/** Like a deployed flowbus node, the server has TLS and requires a secret, for clients and for routes. */
export function memberSettings({ name, listen, announce, join }: Place, { folder }: Credentials): string[] {
  const tls = `tls { cert_file: "${folder}/cert", key_file: "${folder}/key", ca_file: "${folder}/cert" }`;
  const password = encodeURIComponent(SECRET);
  // JetStream refuses a server without routes, and a route to the server itself is harmless.
  const routes = (join.length > 0 ? join : [listen]).map(
    (other) => `"nats-route://bench:${password}@${other}"`,
  );
  return [
    `server_name: ${name}`,
    tls,
    `authorization { token: "${SECRET}" }`,
    `cluster { name: bench, listen: "${listen}", advertise: "${announce}", routes: [${routes}], ${tls}`,
    `  authorization { user: bench, password: "${SECRET}" } }`,
  ];
}

/** The options of nats.js for a server that has `memberSettings`. Without `ca`, there are none. */
export function natsAccess({ ca }: Access = {}): { tls?: { ca: string }; token?: string } {
  return ca === undefined ? {} : { tls: { ca }, token: SECRET };
}

export async function startMember(
  program: string | null,
  cluster: Membership,
  more: readonly string[] = [],
): Promise<BusServer> {
  const [place, monitor] = [await newPlace(cluster), await freePort()];
  const settings = [...memberSettings(place, cluster.credentials), `http: "127.0.0.1:${monitor}"`, ...more];
  const server = await startNats(program, false, settings);
  return {
    ...server,
    member: {
      address: place.listen,
      async linked() {
        const response = await fetch(`http://127.0.0.1:${monitor}/routez`);
        return ((await response.json()) as { num_routes: number }).num_routes > 0;
      },
    },
  };
}

export const nats: Bus = {
  start: ({ program, cluster }: ServerOptions) =>
    cluster === null ? startNats(program, false) : startMember(program, cluster),
  connect: async (url, name, access) =>
    new NatsClient(await tcpConnect({ servers: url, name, ...natsAccess(access) }), name),
};

export const natsWebSocket: Bus = {
  start: ({ program }) => startNats(program, true),
  async connect(url, name) {
    // `ws` is faster than Node's own WebSocket, and flowbus uses it too.
    Object.assign(globalThis, { WebSocket });
    return new NatsClient(await wsconnect({ servers: url, name }), name);
  },
};
