/**
 * The HTTP server of a shard. It does not listen: the primary hands it sockets, which the shard emits as
 * `connection`. Node enforces headersTimeout and requestTimeout only on servers that listen, so this file sets
 * its own limits on idle and slow connections.
 */

import {
  createServer,
  IncomingMessage,
  type RequestListener,
  type Server,
  type ServerResponse,
  STATUS_CODES,
} from 'node:http';
import type { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import type { ErrorCode } from '../../../../lib/errors.js';
import type { Occupant } from '../../../base/runtime/cycle-meter.js';
import { socketEnds } from '../../../base/runtime/socket-ends.js';
import { resumeReading, stopReading } from '../../../base/runtime/socket-handle.js';
import { statusOf } from './answer.js';
import { MAX_HEADER_BYTES } from './header-limit.js';

/**
 * Milliseconds that may pass without a byte in either direction. Event streams send heartbeats more often.
 */
const SILENCE = 30_000;
/**
 * The keep-alive time announced to clients (ms). Load balancers keep a connection for 60 s and must close it
 * first, because a request that meets a closing socket gets 502.
 */
const KEEP_ALIVE = 75_000;
/**
 * Milliseconds from a response, or from accepting the socket, until the next request's headers are complete.
 */
const IDLE = 80_000;
/** Bytes that the parser gets at a time. One read of a socket may hold thousands of requests. */
const PIECE = 4096;
/**
 * Milliseconds to keep reading a refused connection. Unread bytes cause a reset that can overtake the answer.
 */
const LINGER = 1000;
/** Errors of Node's parser whose status is not 400. */
const PARSER_STATUSES: Readonly<Record<string, number>> = {
  ERR_HTTP_REQUEST_TIMEOUT: 408,
  HPE_CHUNK_EXTENSIONS_OVERFLOW: 413,
  HPE_HEADER_OVERFLOW: 431,
};

export interface HttpServerOptions {
  /** Milliseconds for the first request to arrive; default: the same as `idle`. */
  first?: number;
  /** Milliseconds for each further request to arrive; default 80,000. */
  idle?: number;
  /** Whether a connection has used its portion of this cycle. If so, its input waits. Default: never. */
  isSpent?: (socket: Duplex) => boolean;
  /** Runs `work` in a later cycle. Default: `setImmediate`. */
  defer?: (work: () => void) => void;
  /** Called before the server works for a client. */
  occupy?: (client: Occupant) => void;
}

/**
 * Node treats any `Upgrade` header as the end of HTTP. But Java and curl offer h2c along with an ordinary
 * request, which must still be served.
 */
class Request extends IncomingMessage {
  declare private wantsUpgrade: boolean;

  get upgrade(): boolean {
    return this.wantsUpgrade && (this.method === 'CONNECT' || /websocket/i.test(this.headers.upgrade ?? ''));
  }

  set upgrade(value: boolean) {
    this.wantsUpgrade = value;
  }
}

/** Node sets `_paused` while answers are unsent. Its parser must get nothing meanwhile. */
type HttpSocket = Socket & { _paused?: boolean };

class HttpConnection {
  readonly socket: HttpSocket;
  /** Node's own listener for the bytes of the socket. */
  readonly parse: (bytes: Buffer) => void;
  /** The response to the request being served. */
  answer: ServerResponse | null = null;
  requests = 0;
  /** Pipelined requests that wait for their turn. They all come from one piece of input. */
  readonly waiting: (() => void)[] = [];
  /** The client has pipelined requests. It would lose some if a response closed the connection. */
  pipelines = false;
  /** The next response closes the connection. */
  closesAfterResponse = false;
  /** `due`: the input has waited, so its next piece passes even if the cycle is used up. */
  input: 'flowing' | 'deferred' | 'due' = 'flowing';
  /** The first request has not arrived yet. */
  first = true;
  idleSince = performance.now();
  /** How long the connection may stay idle (ms). */
  limit: number;

  constructor(socket: Socket, limit: number) {
    this.socket = socket;
    this.parse = socket.listeners('data')[0] as HttpConnection['parse'];
    this.limit = limit;
  }

  get occupant(): string {
    return `an HTTP client at ${this.socket.remoteAddress ?? 'a closed socket'}`;
  }

  isOverdue(now: number): boolean {
    return this.requests === 0 && this.input !== 'deferred' && now - this.idleSince > this.limit;
  }

  /**
   * Parses one piece, unless requests wait. Pausing the socket is not enough: Node resumes it after each
   * request.
   */
  read(bytes: Buffer): void {
    const { socket } = this;
    // A refused connection is read only so that the client gets the answer.
    if (!socket.writable) return;
    const size = this.waiting.length > 0 || socket._paused ? 0 : PIECE;
    if (bytes.length > size) {
      socket.pause();
      socket.unshift(bytes.subarray(size));
      if (size === 0) return;
      socket.resume();
    }
    this.parse(bytes.subarray(0, size));
  }

  /** Answers an incomplete request, which has no `ServerResponse`. */
  refuse(code: ErrorCode, message: string): void {
    this.first = false;
    this.idleSince = performance.now();
    this.limit = LINGER;
    const status = statusOf(code);
    const body = `${JSON.stringify({ code, message })}\n`;
    this.socket.end(
      `HTTP/1.1 ${status} ${STATUS_CODES[status]}\r\nContent-Type: application/json\r\n` +
        `Content-Length: ${body.length}\r\nConnection: close\r\n\r\n${body}`,
    );
  }
}

/** Tracks each socket from the primary until it closes or becomes a WebSocket. */
class HttpConnections {
  readonly #connections = new Map<Duplex, HttpConnection>();
  readonly #first: number;
  readonly #idle: number;
  readonly #isSpent: (socket: Duplex) => boolean;
  readonly #defer: (work: () => void) => void;
  readonly #occupy: (client: Occupant) => void;
  // All connections share these listeners. `this` is the socket.
  readonly #onData: (this: Duplex, bytes: Buffer) => void;
  readonly #onClose: (this: Duplex) => void;
  #timer: NodeJS.Timeout | null = null;

  constructor(options: HttpServerOptions) {
    const {
      idle = IDLE,
      first = idle,
      isSpent = () => false,
      defer = setImmediate,
      occupy = () => {},
    } = options;
    this.#first = first;
    this.#idle = idle;
    this.#isSpent = isSpent;
    this.#defer = defer;
    this.#occupy = occupy;
    const connections = this;
    this.#onData = function (bytes) {
      const connection = connections.#connections.get(this)!;
      occupy(connection);
      connections.#readInCycle(connection, bytes);
    };
    this.#onClose = function () {
      connections.remove(this);
    };
  }

  /** Parses the bytes, or puts them back for a later cycle. */
  #readInCycle(connection: HttpConnection, bytes: Buffer): void {
    const { socket, input } = connection;
    if (input === 'due' || (input === 'flowing' && !this.#isSpent(socket))) {
      connection.input = 'flowing';
      connection.read(bytes);
      return;
    }
    // Node aborts a request once it reads the client's end or reset, so these must stay in the kernel.
    stopReading(socket);
    socket.unshift(bytes);
    if (input === 'deferred') return;
    connection.input = 'deferred';
    this.#defer(() => {
      connection.input = 'due';
      resumeReading(socket);
    });
  }

  add(socket: Socket): void {
    const connection = new HttpConnection(socket, this.#first);
    this.#connections.set(socket, connection);
    socket.on('data', this.#onData);
    socket.off('data', connection.parse);
    socket.on('close', this.#onClose);
    this.#timer ??= setInterval(
      () => this.#sweepAfterReading(),
      Math.min(this.#first, this.#idle) / 4,
    ).unref();
  }

  remove(socket: Duplex): void {
    if (!this.#connections.delete(socket)) return;
    // A WebSocket may live long, so it must not keep the state of its upgrade in memory.
    socket.off('close', this.#onClose);
    socket.off('data', this.#onData);
    if (this.#connections.size > 0 || this.#timer === null) return;
    clearInterval(this.#timer);
    this.#timer = null;
  }

  /** Whether the connection has an unanswered request. */
  busy(socket: Duplex): boolean {
    return (this.#connections.get(socket)?.requests ?? 0) > 0;
  }

  /** The socket failed, or its bytes are not HTTP. */
  fail(socket: Duplex, { code }: NodeJS.ErrnoException): void {
    const connection = this.#connections.get(socket);
    if (socket.writable && connection?.requests === 0 && code === 'HPE_HEADER_OVERFLOW') {
      connection.refuse(
        'UPGRADE_TOO_LARGE',
        `the headers are longer than ${MAX_HEADER_BYTES} bytes: send fewer or shorter ones`,
      );
      return;
    }
    const status = PARSER_STATUSES[code ?? ''] ?? 400;
    if (socket.writable && !connection?.answer?.headersSent)
      socket.write(`HTTP/1.1 ${status} ${STATUS_CODES[status]}\r\nConnection: close\r\n\r\n`);
    socket.destroy();
  }

  begin(req: IncomingMessage, res: ServerResponse, listener: RequestListener): void {
    const connection = this.#connections.get(req.socket);
    if (connection === undefined) return;
    connection.first = false;
    const serve = (): void => {
      this.#occupy(connection);
      connection.answer = res;
      listener(req, res);
    };
    connection.pipelines ||= connection.requests > 0;
    if (connection.closesAfterResponse && !connection.pipelines) res.shouldKeepAlive = false;
    if (++connection.requests === 1) serve();
    else connection.waiting.push(serve);
  }

  end(socket: Duplex): void {
    const connection = this.#connections.get(socket);
    if (connection === undefined) return;
    connection.requests--;
    connection.answer = null;
    connection.idleSince = performance.now();
    connection.limit = this.#idle;
    const { waiting } = connection;
    const next = waiting.shift();
    if (next === undefined) return;
    if (this.#isSpent(socket)) this.#serveLater(connection, next);
    else {
      next();
      if (waiting.length === 0) socket.resume();
    }
  }

  /** The client's end stays in the kernel meanwhile, as in `#readInCycle`. */
  #serveLater(connection: HttpConnection, serve: () => void): void {
    stopReading(connection.socket);
    this.#defer(() => {
      if (connection.input !== 'deferred') resumeReading(connection.socket);
      serve();
    });
  }

  closeAfterResponse(): void {
    for (const connection of this.#connections.values()) connection.closesAfterResponse = true;
  }

  /** After a stall of this process, requests that came in time still wait in their sockets. */
  #sweepAfterReading(): void {
    const now = performance.now();
    setImmediate(() => this.#sweep(now));
  }

  #sweep(now: number): void {
    for (const [socket, connection] of this.#connections) {
      if (!connection.isOverdue(now)) continue;
      socketEnds.add(() => {
        if (!this.#connections.has(socket) || !connection.isOverdue(now)) return;
        if (connection.first)
          connection.refuse('UPGRADE_TIMEOUT', `no whole request within ${this.#first} ms`);
        else socket.destroy();
      });
    }
  }
}

export interface ShardServer extends Server {
  /** Closes each open connection after its next response. The client's new one may go to another shard. */
  closeAfterResponse(): void;
}

/**
 * `listener` serves the requests. `upgrade` takes over every connection that asks to become a WebSocket, and
 * must set its own limits on it.
 */
export function createHttpServer(
  listener: RequestListener,
  upgrade: (req: IncomingMessage, socket: Duplex, head: Buffer) => void,
  options: HttpServerOptions = {},
): ShardServer {
  const connections = new HttpConnections(options);
  const server = createServer<typeof IncomingMessage>({
    IncomingMessage: Request,
    maxHeaderSize: MAX_HEADER_BYTES,
    keepAliveTimeout: KEEP_ALIVE,
    // The gate checks the host, and health checks need none.
    requireHostHeader: false,
  });
  server.on('connection', (socket) => connections.add(socket));
  server.on('clientError', (error, socket) => connections.fail(socket, error));
  // Node would ask for the body at once. `BodyReader` asks only when it has room for it.
  server.on('checkContinue', (req, res) => server.emit('request', req, res));
  server.on('request', (req, res) => {
    const { socket } = req;
    // With `server.timeout`, every future WebSocket would get a timer and keep it. Until the first request is
    // complete, the option `first` is the limit.
    socket.setTimeout(SILENCE);
    res.once('close', () => connections.end(socket));
    connections.begin(req, res, listener);
  });
  server.on('upgrade', (req, socket, head) => {
    if (connections.busy(socket)) {
      // The pending response would end up between the WebSocket frames.
      socket.destroy();
      return;
    }
    connections.remove(socket);
    upgrade(req, socket, head);
  });
  return Object.assign(server, { closeAfterResponse: () => connections.closeAfterResponse() });
}
