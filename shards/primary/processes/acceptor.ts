/**
 * Accepts the node's connections, reads the request line of each, and hands the socket to a shard. With TLS it
 * reads nothing.
 */

import { type AddressInfo, createServer, type Server, type Socket } from 'node:net';
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { OTHER_USER, userOf } from '../../../lib/security/local-user.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { InputTimeout } from '../../base/runtime/input-timeout.js';
import { handleOf, type PendingConnection, stopReading } from '../../base/runtime/socket-handle.js';
import { AddressLimit } from './address-limit.js';
import { HANDSHAKES_AHEAD, HandshakeQueue } from './handshake-queue.js';
import type { Handshakes } from './handshakes.js';
import { Refusals } from './refusal.js';
import { agentIdOf, isMonitoring, MAX_REQUEST_LINE, RequestLine } from './request-line.js';
import type { Supervisor } from './supervisor.js';

/** Connections that the kernel queues until they are accepted. net.core.somaxconn may lower this. */
const BACKLOG = 10_000;
export const SERVER_OPTIONS = {
  allowHalfOpen: true,
  keepAlive: true,
  keepAliveInitialDelay: 30_000,
} as const;
/** Connections beyond `maxConnections` for health checks, metrics and lists: a full node is still healthy. */
const RESERVED = 64;
/** File descriptors that the node keeps free for these monitoring requests. */
const RESERVED_FILES = 4;
/** Refusals are counted and logged once per interval (ms). */
const REPORT_INTERVAL = 1000;
const NOTHING = new Uint8Array(0);

export interface AcceptorLimits {
  /** Connections whose request line is still incomplete. */
  maxRequestLines: number;
  /** Connections that wait while no shard is live. */
  maxWaiting: number;
  /** How long a connection waits for a live shard (ms). */
  waitLimit: number;
}

export const ACCEPTOR_LIMITS: AcceptorLimits = {
  // Each connection holds at most one request line: 4096 × 8 KiB = 32 MiB in the worst case.
  maxRequestLines: 4096,
  maxWaiting: 4096,
  waitLimit: 5000,
};

export interface AcceptorOptions {
  /** Time that a client has to send its request line (ms). */
  upgradeTimeout: number;
  /** The limit for the whole node. */
  maxConnections: number;
  /** New connections a second from one address. Undefined limits nothing. */
  connectRate?: number;
  /** Refuses the other users of the machine. */
  ownUserOnly: boolean;
  /** Connections for which a shard has file descriptors. */
  maxPerShard: number;
  limits: AcceptorLimits;
  /** Null for a port without TLS. The primary ends TLS only to refuse a connection. */
  tls: Handshakes | null;
  /** Returns the slot of a live shard for a new connection, or -1 if there is none. */
  place(agentId: string | null): number;
  supervisor: Supervisor;
  log: NodeLog;
}

/** Turns an error from `listen` into one line that tells the user what to do. */
function listenError(error: NodeJS.ErrnoException, host: string, port: number): Error {
  const at = `port ${port} on ${host}`;
  const options = { cause: error };
  switch (error.code) {
    case 'EADDRINUSE':
      return new FlowbusError('PORT_IN_USE', `${at} is in use by another program`, options);
    case 'EACCES':
      return new FlowbusError(
        'BAD_CONFIG',
        `${at} is not allowed for this user: choose a port above 1023 (--port, FLOWBUS_PORT)`,
        options,
      );
    case 'EADDRNOTAVAIL':
    case 'EAFNOSUPPORT':
    case 'ENOTFOUND':
    case 'EAI_AGAIN':
      return new FlowbusError(
        'BAD_CONFIG',
        `host ${host} is not an address of this machine: choose another (--host, FLOWBUS_HOST)`,
        options,
      );
    default:
      return error;
  }
}

export class Acceptor {
  readonly #options: AcceptorOptions;
  readonly #server: Server;
  readonly #refusals = new Refusals();
  readonly #addresses: AddressLimit | null;
  readonly #reading = new Map<Socket, { readonly line: RequestLine; readonly timeout: InputTimeout }>();
  // All sockets in `#reading` share these listeners. `this` is the socket.
  readonly #onData: (this: Socket, chunk: Buffer) => void;
  readonly #onClose: (this: Socket) => void;
  readonly #waiting = new Map<PendingConnection, NodeJS.Timeout>();
  readonly #handshakeQueue = new HandshakeQueue((pending) => this.#offer(pending));
  readonly #refused = new Map<ErrorCode, number>();
  #report: NodeJS.Timeout | undefined;
  /** Runs while the node is full. */
  #roomCheck: NodeJS.Timeout | undefined;
  /** False until the node has started. Otherwise the first shard to be ready would get every connection. */
  #open = false;
  #closed = false;

  constructor(options: AcceptorOptions) {
    this.#options = options;
    this.#addresses = options.connectRate === undefined ? null : new AddressLimit(options.connectRate);
    const acceptor = this;
    this.#onData = function (chunk) {
      acceptor.#read(this, chunk);
    };
    this.#onClose = function () {
      acceptor.#forget(this);
    };
    // The shard sets `noDelay` itself. The primary writes at most one refusal to a socket.
    this.#server = createServer({ ...SERVER_OPTIONS, pauseOnConnect: options.tls !== null }, (socket) =>
      this.#accept(socket),
    );
  }

  /**
   * Starts to accept connections. Rejects with the result of `listenError`. `canHandOver` says whether this
   * version of Node can stop reading a socket at once, which the handover needs.
   */
  listen(host: string, port: number): Promise<{ host: string; port: number; canHandOver: boolean }> {
    return new Promise((resolve, reject) => {
      const fail = (error: NodeJS.ErrnoException) => reject(listenError(error, host, port));
      this.#server.once('error', fail);
      this.#server.listen({ host, port, backlog: BACKLOG }, () => {
        this.#server.off('error', fail);
        // A failed accept, such as for lack of descriptors, affects one client. The server keeps listening.
        this.#server.on('error', (error) =>
          this.#options.log.error({ error: error.message }, 'accept failed'),
        );
        const address = this.#server.address() as AddressInfo;
        const canHandOver = typeof handleOf(this.#server)?.readStop === 'function';
        resolve({ host: address.address, port: address.port, canHandOver });
      });
    });
  }

  /** The number of shards that the waiting TLS handshakes could keep busy. */
  get shardsWanted(): number {
    return this.#handshakeQueue.shardsWanted;
  }

  /** Hands the waiting connections to the shards. Later connections do not wait. */
  open(): void {
    this.#open = true;
    this.onLive();
  }

  onLive(): void {
    if (!this.#open) return;
    const waiting = [...this.#waiting];
    this.#waiting.clear();
    for (const [pending, timer] of waiting) {
      clearTimeout(timer);
      this.#place(pending);
    }
  }

  /** Finds another shard for connections that did not reach theirs. */
  onReturned(connections: PendingConnection[]): void {
    for (const pending of connections) {
      // The shard may have used these keys before it died. A second use of a nonce would break the cipher.
      if (pending.tls !== undefined) pending.socket.destroy();
      else this.#place(pending);
    }
  }

  /**
   * Hands a connection to shard `slot`, which has its session. If that shard is down, the session is lost,
   * and any other shard can tell the agent.
   */
  onMove(pending: PendingConnection, slot: number): void {
    if (this.#options.supervisor.live(slot) === null) this.#place(pending);
    else this.#deliver(pending, slot);
  }

  /** Stops accepting, and refuses connections that no shard has yet. Resolves when the port is free. */
  close(): Promise<void> {
    this.#closed = true;
    clearTimeout(this.#report);
    clearInterval(this.#roomCheck);
    // `server.close(callback)` would wait for refused connections that linger. The port is free at once.
    if (this.#server.listening) this.#server.close();
    for (const socket of [...this.#reading.keys()])
      this.#refuse(socket, this.#forget(socket), 'SHUTTING_DOWN', 'the node is stopping');
    for (const [pending, timer] of this.#waiting) {
      clearTimeout(timer);
      this.#refusePending(pending, 'SHUTTING_DOWN', 'the node is stopping');
    }
    this.#waiting.clear();
    this.#handshakeQueue.refill();
    return new Promise((resolve) => setImmediate(resolve));
  }

  #accept(socket: Socket): void {
    socket.on('error', ignore);
    // This comes first, so that another user cannot spend the `connectRate` of loopback.
    const user = this.#options.ownUserOnly ? userOf(socket) : 'own';
    if (user !== 'own') {
      if (user === 'gone') socket.destroy();
      else this.#refuse(socket, null, 'FORBIDDEN', OTHER_USER);
      return;
    }
    const tooFast = this.#addresses?.refusal(socket.remoteAddress ?? '', performance.now()) ?? null;
    if (tooFast !== null) {
      this.#refuse(socket, null, 'RATE_LIMITED', tooFast);
      return;
    }
    const { limits, upgradeTimeout, tls } = this.#options;
    if (tls !== null) {
      this.#placeUnread(socket);
      return;
    }
    if (this.#reading.size >= limits.maxRequestLines) {
      this.#refuse(socket, null, 'OVERLOADED', 'too many connections have not finished their request line');
      return;
    }
    const timeout = new InputTimeout(upgradeTimeout, () => {
      const head = this.#forget(socket);
      this.#refuse(socket, head, 'UPGRADE_TIMEOUT', `no request line within ${upgradeTimeout} ms`);
    });
    this.#reading.set(socket, { line: new RequestLine(), timeout });
    socket.on('close', this.#onClose);
    socket.on('end', destroy);
    socket.on('data', this.#onData);
  }

  #read(socket: Socket, chunk: Buffer): void {
    const line = this.#reading.get(socket)?.line;
    if (line === undefined) return;
    const progress = line.push(chunk);
    if (progress === 'more') return;
    stopReading(socket);
    this.#forget(socket);
    const { requestLine, head } = line;
    this.#reportRoom();
    const overload = this.#overload(isMonitoring(requestLine));
    if (progress === 'too-large')
      this.#refuse(
        socket,
        head,
        'UPGRADE_TOO_LARGE',
        `the request line is longer than ${MAX_REQUEST_LINE} bytes`,
      );
    else if (overload !== undefined) this.#refuse(socket, head, 'OVERLOADED', overload);
    else this.#place({ socket, head, agentId: agentIdOf(requestLine), carried: null });
  }

  /** Only the shard sees the request, so the shard decides whether the connection may use the reserve. */
  #placeUnread(socket: Socket): void {
    this.#reportRoom();
    const overload = this.#overload(true);
    if (overload !== undefined) this.#refuse(socket, null, 'OVERLOADED', overload);
    else if (
      !this.#handshakeQueue.add({
        socket,
        head: NOTHING,
        agentId: null,
        carried: null,
        overload: this.#overload(false),
      })
    )
      this.#refuse(socket, null, 'OVERLOADED', 'too many connections wait for their TLS handshake');
  }

  /** Passes a new connection on, unless its shard has enough handshakes ahead. */
  #offer(pending: PendingConnection): boolean {
    const slot = this.#open && !this.#closed ? this.#options.place(null) : -1;
    if (slot < 0) this.#place(pending);
    else if (this.#options.supervisor.live(slot)!.queued < HANDSHAKES_AHEAD) this.#deliver(pending, slot);
    else return false;
    return true;
  }

  /** Says why the node has no room for another connection. Undefined if it has room. */
  #overload(mayUseReserve: boolean): string | undefined {
    const { maxConnections, maxPerShard, supervisor } = this.#options;
    const connections = supervisor.connections() + this.#handshakeQueue.size;
    if (maxConnections - this.#waiting.size - connections <= (mayUseReserve ? -RESERVED : 0))
      return `the node has its ${maxConnections} connections (maxConnections)`;
    const live = supervisor.processes().filter((shard) => shard.live).length;
    const files = (live + supervisor.unstarted) * maxPerShard - connections;
    if (live > 0 && files <= (mayUseReserve ? 0 : RESERVED_FILES))
      return 'the node has no file descriptors left: raise its limit (ulimit -n)';
    return undefined;
  }

  /** Tells the shards when a new connection finds the node full, and when it has room again. */
  #reportRoom(): void {
    if (this.#roomCheck !== undefined || this.#closed || this.#overload(false) === undefined) return;
    const { supervisor } = this.#options;
    supervisor.keep({ type: 'full', isFull: true });
    this.#roomCheck = setInterval(() => {
      if (this.#overload(false) !== undefined) return;
      clearInterval(this.#roomCheck);
      this.#roomCheck = undefined;
      supervisor.keep({ type: 'full', isFull: false });
    }, REPORT_INTERVAL);
  }

  /** Stops waiting for the request line, and returns the bytes read so far. */
  #forget(socket: Socket): Uint8Array | null {
    const entry = this.#reading.get(socket);
    entry?.timeout.clear();
    this.#reading.delete(socket);
    socket.off('data', this.#onData);
    socket.off('end', destroy);
    socket.off('close', this.#onClose);
    return entry?.line.head ?? null;
  }

  #place(pending: PendingConnection): void {
    if (this.#closed) {
      this.#refusePending(pending, 'SHUTTING_DOWN', 'the node is stopping');
      return;
    }
    this.#deliver(pending, this.#open ? this.#options.place(pending.agentId) : -1);
  }

  #deliver(pending: PendingConnection, slot: number): void {
    const shard = slot < 0 ? null : this.#options.supervisor.live(slot);
    if (shard === null) this.#wait(pending);
    else if (!shard.deliver(pending)) {
      this.#refusePending(pending, 'OVERLOADED', `too many connections wait for shard ${slot}`);
    }
  }

  #wait(pending: PendingConnection): void {
    const { maxWaiting, waitLimit } = this.#options.limits;
    if (this.#waiting.size >= maxWaiting) {
      this.#refusePending(pending, 'OVERLOADED', 'no shard is live, and too many connections wait for one');
      return;
    }
    const timer = setTimeout(() => {
      this.#waiting.delete(pending);
      this.#refusePending(pending, 'OVERLOADED', 'no shard is live');
    }, waitLimit);
    this.#waiting.set(pending, timer);
  }

  /**
   * An upgraded WebSocket cannot take an HTTP response, so it is just closed. Its agent sees a network
   * failure and can still resume its session.
   */
  #refusePending({ socket, head, carried }: PendingConnection, code: ErrorCode, message: string): void {
    if (carried === null) this.#refuse(socket, head, code, message);
    else socket.destroy();
  }

  #refuse(socket: Socket, head: Uint8Array | null, code: ErrorCode, message: string): void {
    const { tls } = this.#options;
    if (tls === null) this.#refusals.refuse(socket, code, message, head);
    else tls.refuse(socket, code, message);
    // Health checks are refused during every start and stop. That deserves no warning.
    if (!this.#open || this.#closed) return;
    this.#refused.set(code, (this.#refused.get(code) ?? 0) + 1);
    this.#report ??= setTimeout(() => this.#reportRefusals(), REPORT_INTERVAL);
  }

  #reportRefusals(): void {
    this.#report = undefined;
    const refused = Object.fromEntries(this.#refused);
    this.#refused.clear();
    // The primary has no counters of its own.
    if (refused.RATE_LIMITED !== undefined)
      this.#options.supervisor
        .processes()
        .find(({ live }) => live)
        ?.send({ type: 'too-fast', connections: refused.RATE_LIMITED });
    this.#options.log.warn({ refused }, 'connections were refused');
  }
}

function destroy(this: Socket): void {
  this.destroy();
}

/** A client may disconnect at any time. The 'close' event that follows does the cleanup. */
function ignore(): void {}
