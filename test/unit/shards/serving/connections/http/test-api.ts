/** The HTTP API of a real in-process shard, behind a real server. Tests replace single parts with `mock`. */
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { mock } from 'node:test';
import { FlowbusError } from '../../../../../../lib/errors.js';
import type { ClusterNode, Retirement } from '../../../../../../lib/mesh.js';
import { withoutToken } from '../../../../../../lib/security/identity.js';
import { C } from '../../../../../../shards/base/telemetry/counters.js';
import type { ConnectionContext } from '../../../../../../shards/serving/connections/context.js';
import { HttpApi, type HttpApiOptions } from '../../../../../../shards/serving/connections/http/api.js';
import type { HttpPublisher } from '../../../../../../shards/serving/connections/http/publishers.js';
import {
  HttpRouter,
  type HttpRouterOptions,
} from '../../../../../../shards/serving/connections/http/router.js';
import {
  createHttpServer,
  type HttpServerOptions,
} from '../../../../../../shards/serving/connections/http/server.js';
import { aloneShard } from '../../../fake-client.js';
import { makeBlock } from '../../../wires.js';

export class TestApi {
  /** A test may replace any part of the context. */
  readonly context: { -readonly [K in keyof ConnectionContext]: ConnectionContext[K] };
  readonly api: HttpApi;
  /** It publishes the requests that have no name of their own. */
  readonly publisher: HttpPublisher;
  /** The counters of a second shard of the node. */
  readonly otherShard: Float64Array = makeBlock().counters;
  /** The reasons that `/readyz` gives. */
  notReady: string[] = [];
  /** The errors that the shard would log. */
  readonly failures: unknown[] = [];
  /** The URLs of WebSocket upgrades. */
  readonly upgraded: string[] = [];
  readonly #acceptor: Server;
  readonly #sockets = new Set<Socket>();
  readonly #published;

  private constructor(
    options: Partial<HttpApiOptions & HttpRouterOptions>,
    serverOptions: HttpServerOptions,
  ) {
    this.context = aloneShard().context;
    const blocks = [this.context.exchange.counters, this.otherShard].map(({ buffer }, slot) => ({
      worker: String(slot),
      buffer,
      offset: 0,
    }));
    this.api = new HttpApi(this.context, {
      telemetry: { blocks: () => blocks },
      notReady: () => this.notReady,
      ...options,
    });
    const router = new HttpRouter(this.api, { onFailure: (error) => this.failures.push(error), ...options });
    this.publisher = this.api.publishers.of(this.context.guard.rightsOf(withoutToken(null)));
    this.#published = mock.method(this.publisher, 'publish').mock;
    const server = createHttpServer(
      (req, res) => router.serve(req, res),
      (req) => this.upgraded.push(req.url ?? ''),
      serverOptions,
    );
    // As in a shard, the HTTP server does not listen. It is handed its sockets.
    this.#acceptor = createServer((socket) => {
      this.#sockets.add(socket);
      socket.once('close', () => this.#sockets.delete(socket));
      server.emit('connection', socket);
    });
  }

  static async open(
    options: Partial<HttpApiOptions & HttpRouterOptions> = {},
    serverOptions: HttpServerOptions = {},
  ): Promise<TestApi> {
    const server = new TestApi(options, serverOptions);
    server.#acceptor.listen(0, '127.0.0.1');
    await once(server.#acceptor, 'listening');
    return server;
  }

  /** The live messages that requests have published, with their payloads as Latin-1. */
  get published() {
    return this.#published.calls.map(({ arguments: [topic, payload, encoding, options] }) => ({
      topic,
      payload: Buffer.from(payload).toString('latin1'),
      encoding,
      options,
    }));
  }

  /** The number of responses with a status below 400, with 4xx, and with 5xx. */
  get answered(): number[] {
    const { counters } = this.context.exchange;
    return [counters[C.httpSuccesses], counters[C.httpRefusals], counters[C.httpFailures]];
  }

  requireToken(token: string): void {
    this.context.authorise = async (given) => {
      if (given !== token) throw new FlowbusError('UNAUTHORIZED');
      return withoutToken(null);
    };
  }

  /** Stands in for a cluster whose mailboxes never move. The test may change the returned state. */
  joinCluster(): { nodes: ClusterNode[]; node: string; retiring: boolean } {
    const state = { nodes: [], node: 'bus-1', retiring: false };
    this.context.cluster.nodes = async () => state.nodes;
    this.context.retirement = async (change): Promise<Retirement> => {
      if (change !== null) state.retiring = change === 'begin';
      return { node: state.node, left: 3, retiring: state.retiring, paused: false };
    };
    return state;
  }

  get #number(): number {
    return (this.#acceptor.address() as AddressInfo).port;
  }

  url(path: string): string {
    return `http://127.0.0.1:${this.#number}${path}`;
  }

  get connections(): number {
    return this.#sockets.size;
  }

  /** A bare connection, for requests that no HTTP client would make. */
  connect(allowHalfOpen = false): Socket {
    return connect({ port: this.#number, host: '127.0.0.1', allowHalfOpen });
  }

  async close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    this.#acceptor.close();
    await once(this.#acceptor, 'close');
  }
}

/** Reads until the other side closes the connection. */
export async function readAll(socket: Socket): Promise<string> {
  let text = '';
  for await (const chunk of socket) text += chunk;
  return text;
}
