/**
 * Accepts WebSockets, and passes their messages to a connection. The first message picks the protocol: a
 * binary hello or a JSON one. The `ws` package parses the input, unless a read is one message of the SDK.
 * The binary protocol writes straight to the socket, with the WebSocket header already in the chunk.
 */
import { type IncomingMessage, STATUS_CODES } from 'node:http';
import type { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { type ServerOptions, WebSocket, WebSocketServer } from 'ws';
import { ERRORS, type ErrorCode } from '../../../lib/errors.js';
import { ONLY_SERVING } from '../../../lib/wire/addresses.js';
import { startOfClientPayload } from '../../../lib/wire/websocket.js';
import { AdoptedSocket, type Borrower, owned } from '../../base/runtime/read-buffer.js';
import { socketEnds } from '../../base/runtime/socket-ends.js';
import { stopReading } from '../../base/runtime/socket-handle.js';
import { C } from '../../base/telemetry/counters.js';
import type { MovedAgent } from '../handover/movable.js';
import { BinaryConnection } from './binary.js';
import type { ConnectionContext } from './context.js';
import { JsonConnection } from './json.js';
import { corkedOutput, type MovedSocket, takeUnread, type WaitingMessage } from './moved-socket.js';
import type { ClientSocket, Connection } from './socket-connection.js';
import { closeWith, TOO_BIG_MESSAGE } from './sockets.js';
import {
  isBetweenMessages,
  keepUnparsed,
  parserStateOf,
  restoreParser,
  takeStashed,
  takeUnparsed,
} from './ws-parser.js';

export const SUBPROTOCOL = 'agent-protocol-v1';

/**
 * The most pings that a client gets without answering one. They pile up while its process is blocked, and `ws`
 * ends a connection when it reads 61 at once. Pings that measure the round trip take at most half.
 */
const MAX_UNANSWERED_PINGS = 8;
/**
 * A client's pings pile up too, while the broker does not read it. So only a flood ends its connection. The
 * types of `ws` lack this option.
 */
const PONG_LIMIT = { maxPendingAutoPongs: 4096 };

const NOTHING = Buffer.alloc(0);
/** `ws` constructs each socket itself, so the connection and the context are attached to it afterwards. */
const kConnection = Symbol('connection');
const kContext = Symbol('context');

/** A waiting message, or the end of the connection behind it. */
type WaitingInput = WaitingMessage | (() => void);

/**
 * A WebSocket that keeps its connection within its portion of a cycle. A message beyond the portion, or for a busy
 * connection, waits here. The bytes behind it wait unparsed in the paused socket.
 *
 * It overrides `emit` to save the memory of five listeners per connection. It overrides `close` to say why it
 * closes on an oversized message, and to spread the answers to many close frames over several cycles.
 */
class PacedSocket extends WebSocket implements ClientSocket, Borrower {
  declare [kConnection]: Connection;
  declare [kContext]: ConnectionContext;
  /** Set by `ws`. */
  declare readonly _socket: Socket;
  declare readonly _closeFrameReceived: boolean;
  helloDelay = Number.POSITIVE_INFINITY;
  #waiting: WaitingInput[] | null = null;
  #paused = false;
  #isDeferred = false;
  #isFrozen = false;
  /** Set by `close`. `readyState` also changes when the socket breaks, but its messages must still be handled. */
  #ignoresMessages = false;
  #unansweredPings = 0;

  override pause(): void {
    this.#paused = true;
    super.pause();
  }

  override resume(): void {
    if (this.#isFrozen) return;
    this.#paused = false;
    if (this.#waiting !== null) this.proceed();
    else if (!this.#isBroken) super.resume();
  }

  /** A broken socket discards bytes that it gets back or passes on. `ws` parses its buffer when it closes. */
  get #isBroken(): boolean {
    // A failed write sets `errored` a tick before `destroyed`.
    return this._socket.destroyed || Boolean(this._socket.errored);
  }

  get #hasEnded(): boolean {
    return this._socket instanceof AdoptedSocket && this._socket.hasEnded;
  }

  override emit(event: string | symbol, first?: unknown, second?: unknown): boolean {
    switch (event) {
      case 'message':
        // Ignore messages behind a fatal error, and a hello that came just too late.
        if (this.#ignoresMessages || this.#isFrozen) return true;
        this[kContext].exchange.counters[C.batchesIn]++;
        this.#take(first as Buffer, second as boolean);
        return true;
      case 'ping':
      case 'pong':
        if (this.#isSpent()) this.#stopParsing();
        if (event === 'ping') return true;
        this.#unansweredPings = 0;
        this[kConnection].ponged?.(first as Buffer);
        return true;
      case 'error':
        // `ws` closes the connection itself, with the fitting code of RFC 6455. A `close` event follows.
        return true;
      case 'close':
        if (this.#waiting === null && !this.#isSpent()) this[kConnection].closed(first as number);
        else {
          this.#wait().push(() => this[kConnection].closed(first as number));
          this.proceed();
        }
        break;
    }
    return super.emit(event, first, second);
  }

  /** Passes further messages to `connection`. */
  attach(connection: Connection): void {
    this[kConnection] = connection;
    if (this._socket instanceof AdoptedSocket) this._socket.borrower = this;
  }

  /** Most reads are one message of the SDK. Its way through `ws` would add a tenth to the shard's work. */
  receiveWhole(bytes: Buffer, size: number): boolean {
    const start = startOfClientPayload(bytes, size);
    if (start === null || size - start > this[kContext].maxPayload) return false;
    if (this._closeFrameReceived || !isBetweenMessages(this)) return false;
    return this.emit('message', bytes.subarray(start, size), true);
  }

  takeStashed(): Buffer | null {
    return takeStashed(this);
  }

  keepUnfinished(): void {
    keepUnparsed(this);
  }

  override ping(stamp?: Uint8Array): void {
    if (this.#unansweredPings < (stamp === undefined ? MAX_UNANSWERED_PINGS : MAX_UNANSWERED_PINGS / 2)) {
      this.#unansweredPings++;
      super.ping(stamp);
    }
    // A pong asks for no answer (RFC 6455, 5.5.3). The client's machine still acks it, see `isMachineAlive`.
    else if (stamp === undefined) super.pong();
  }

  /** `ws` answers a ping with the ping's own bytes, and the answer may have to wait in the socket. */
  override pong(data: Buffer, mask?: boolean, done?: (error: Error) => void): void {
    super.pong(owned(data), mask, done);
  }

  proceed(): void {
    if (this.#waiting === null || this.#isDeferred) return;
    this.#isDeferred = true;
    const [first] = this.#waiting;
    const bytes = this._socket.readableLength + (typeof first === 'object' ? first.data.length : 0);
    this[kContext].scheduler.defer(() => this.#handleWaiting(), { bytes });
  }

  /** Passes a message to the connection, or queues it behind the input that is already waiting. */
  #take(data: Buffer, binary: boolean): void {
    const rest = this.#waiting === null && !this[kConnection].isBusy ? this.#pass(data, binary) : data;
    if (rest === null) return;
    this.#wait().push({ data: owned(rest), binary });
    this.#stopParsing();
  }

  /** Puts the rest of the read back into the socket. `ws` would parse all of it, often thousands of messages. */
  #stopParsing(): void {
    this.#wait();
    if (this.readyState === WebSocket.OPEN && !this.#isBroken)
      for (const bytes of takeUnparsed(this).reverse()) this._socket.unshift(owned(bytes));
    this.proceed();
  }

  /** Returns the part that must wait for a later cycle, or null. */
  #pass(data: Buffer, binary: boolean): Buffer | null {
    return this.#isSpent() ? data : this[kConnection].receive(data, binary);
  }

  /** Notes a sign of life, and returns whether the connection has used up its portion of this cycle. */
  #isSpent(): boolean {
    const connection = this[kConnection];
    connection.alive();
    return this[kContext].scheduler.isSpent(connection);
  }

  /** Stops reading for this cycle. Returns the list of waiting input. Call `proceed` after adding to it. */
  #wait(): WaitingInput[] {
    if (this.#waiting === null) {
      this.#waiting = [];
      super.pause();
    }
    return this.#waiting;
  }

  /** Passes waiting input to the connection, until it is busy or its portion of this cycle is used up. */
  #handleWaiting(): void {
    this.#isDeferred = false;
    const waiting = this.#waiting;
    if (waiting === null || this.#isFrozen) return;
    const [first] = waiting;
    if (this[kConnection] instanceof Greeting && waiting.length === 1 && typeof first !== 'function') {
      // The hello may move the connection to another shard, and a paused socket cannot move.
      this.#waiting = null;
      super.resume();
      this.#take(first.data, first.binary);
      return;
    }
    while (waiting.length > 0) {
      if (this[kConnection].isBusy) return;
      const next = waiting[0];
      if (typeof next === 'function') next();
      else {
        const rest = this.#pass(next.data, next.binary);
        if (rest !== null) {
          next.data = rest;
          this.proceed();
          return;
        }
      }
      waiting.shift();
    }
    this.#waiting = null;
    if (!this.#paused) this.#parseBuffered();
  }

  /** Parses the socket's buffered bytes now. Node would emit them in a later tick, outside this portion. */
  #parseBuffered(): void {
    const socket = this._socket;
    this.resume();
    while (socket.readableFlowing && socket.readableLength > 0 && !this.#isBroken) socket.read();
  }

  override close(code?: number, reason?: string | Buffer): void {
    if (this.#isFrozen) this.terminate();
    else if (code === TOO_BIG_MESSAGE && reason === undefined && this.readyState === WebSocket.OPEN)
      this[kConnection].oversized();
    else {
      this.#ignoresMessages = true;
      // `ws` echoes the client's reason. By a later cycle, those lent bytes would hold another client's input.
      const text = reason?.toString();
      // `ws` parses a close frame only after the waiting messages. So the answer says that they are handled.
      if (this._closeFrameReceived) socketEnds.add(() => super.close(code, text));
      else super.close(code, text);
      // Keep reading and dropping input. Unread input would keep the client from learning the reason.
      this.resume();
    }
  }

  get hasWaitingInput(): boolean {
    const waits = this.#waiting !== null || (this.#isBroken && this._socket.readableLength > 0);
    return waits && !this.#isFrozen && !this[kConnection].isBusy;
  }

  get isClosing(): boolean {
    if (this.readyState !== WebSocket.OPEN || this._closeFrameReceived || this._socket.destroyed) return true;
    // Buffered input may wait until the answers to earlier input are written.
    return this.#hasEnded && this._socket.readableLength === 0;
  }

  /** A socket with a pending write stays: Node does not say how much of it has reached the kernel. */
  get canMove(): boolean {
    return !this.isClosing && !this.#hasEnded && this._socket.writableLength === 0;
  }

  freeze(): void {
    this.#isFrozen = true;
    super.pause();
    stopReading(this._socket);
    this._socket.cork();
  }

  handOver(
    slot: number,
    agent: MovedAgent,
    protocol: MovedSocket['protocol'],
    again: WaitingMessage[] = [],
  ): Promise<void> {
    const socket = this._socket;
    // A socket that is closing does not move, so only messages wait.
    const waiting = again.concat((this.#waiting ?? []) as WaitingMessage[]);
    const carried = {
      agent,
      protocol,
      waiting,
      helloDelay: this.helloDelay,
      parser: parserStateOf(this),
      output: corkedOutput(socket),
    };
    const head = Buffer.concat(takeUnread(socket));
    return new Promise((resolve) => {
      socket.once('close', () => resolve());
      const { agentId } = agent;
      if (!this[kContext].move?.(socket, { type: 'move', slot, agentId, carried, head })) socket.destroy();
    });
  }

  /** Goes on with the input where another shard stopped. */
  takeOver({ waiting, parser, helloDelay }: MovedSocket): void {
    this.helloDelay = helloDelay;
    restoreParser(this, parser);
    if (waiting.length > 0) this.#wait().push(...waiting);
    this.proceed();
  }
}

/** A connection whose first message has not arrived yet. */
class Greeting implements Connection {
  readonly isBusy = false;
  /** On the exchange's `clock`. */
  readonly since: number;
  isLate = false;
  readonly #context: ConnectionContext;
  readonly #ws: PacedSocket;
  readonly #socket: Socket;
  readonly #over: (greeting: Greeting) => void;

  constructor(
    context: ConnectionContext,
    ws: PacedSocket,
    socket: Socket,
    over: (greeting: Greeting) => void,
  ) {
    this.since = context.exchange.clock;
    this.#context = context;
    this.#ws = ws;
    this.#socket = socket;
    this.#over = over;
  }

  receive(data: Buffer, binary: boolean): Buffer | null {
    this.#over(this);
    this.#ws.helloDelay = this.#context.exchange.ageOf(this.since);
    const connection = binary
      ? new BinaryConnection(this.#context, this.#ws, this.#socket)
      : new JsonConnection(this.#context, this.#ws, this.#socket);
    this.#ws.attach(connection);
    connection.alive();
    return connection.receive(data, binary);
  }

  alive(): void {
    this.#context.exchange.tick('a new connection');
  }

  oversized(): void {
    closeWith(this.#ws, 'OVERSIZED');
  }

  closed(): void {
    this.#over(this);
  }

  expire(): void {
    this.#over(this);
    this.#context.exchange.countError('HELLO_TIMEOUT');
    closeWith(this.#ws, 'HELLO_TIMEOUT');
  }
}

/** The constructor that `WebSocketServer` calls after an upgrade. The types of `ws` leave it out. */
const ServerSocket = PacedSocket as unknown as new (
  address: null,
  protocols: undefined,
  options: ServerOptions,
) => PacedSocket & { setSocket(socket: Socket, head: Buffer, options: ServerOptions): void };

export class WebSocketAcceptor {
  readonly #context: ConnectionContext;
  /** The context for connections that have moved here. It keeps their hello from moving again. */
  readonly #settled: ConnectionContext;
  readonly #server: WebSocketServer;
  /** The node's connection limit bounds this set, and each entry stays for `helloTimeout` at most. */
  readonly #greetings = new Set<Greeting>();

  constructor(context: ConnectionContext) {
    this.#context = context;
    this.#settled = { ...context, move: context.move && (() => false) };
    this.#server = new WebSocketServer({
      WebSocket: PacedSocket,
      noServer: true,
      clientTracking: false,
      perMessageDeflate: false,
      maxPayload: context.maxPayload,
      handleProtocols: (offered) => (offered.has(SUBPROTOCOL) ? SUBPROTOCOL : false),
      ...PONG_LIMIT,
    });
    this.#server.on('wsClientError', (_error, socket) => refuse(socket, 'BAD_UPGRADE'));
  }

  /** The number of connections that have not said hello. */
  get greetings(): number {
    return this.#greetings.size;
  }

  upgrade(request: IncomingMessage, socket: Duplex, head: Buffer): void {
    const { gate, cluster } = this.#context;
    const wantsAnother = request.url?.split(/[?&]/).includes(ONLY_SERVING) && cluster.trouble !== null;
    const problem = gate.problem(request.headers) ?? (wantsAnother ? 'MAILBOX_UNAVAILABLE' : null);
    if (problem !== null) {
      refuse(socket, problem);
      return;
    }
    this.#server.handleUpgrade(request, socket, head, (ws) =>
      this.#open(ws as PacedSocket, socket as Socket, this.#context),
    );
  }

  /**
   * Takes over a WebSocket from another shard. One that carries a hello does not move again. If its session
   * has moved on meanwhile, the agent is told to try again.
   */
  adopt(socket: Socket, carried: Uint8Array | MovedSocket): void {
    if (carried instanceof Uint8Array) {
      const ws = this.#wrap(socket);
      this.#open(ws, socket, this.#settled);
      ws.emit('message', Buffer.from(carried), true);
      // This hello has not crossed the network on its way here.
      ws.helloDelay = Number.POSITIVE_INFINITY;
    } else this.#takeOver(socket, carried);
  }

  #wrap(socket: Socket): PacedSocket {
    const { options } = this.#server;
    const ws = new ServerSocket(null, undefined, options);
    ws.setSocket(socket, NOTHING, options);
    return ws;
  }

  #takeOver(socket: Socket, moved: MovedSocket): void {
    const context = this.#context;
    const { agent, protocol, output } = moved;
    const session = context.arrivals.expecting(agent);
    if (session === null) {
      socket.destroy();
      return;
    }
    const ws = this.#wrap(socket);
    const connection =
      protocol.speaks === 'binary'
        ? new BinaryConnection(context, ws, socket).takeOver(session, protocol)
        : new JsonConnection(context, ws, socket).takeOver(session, protocol);
    ws[kContext] = context;
    ws.attach(connection);
    if (output.length > 0) socket.write(output, () => connection.onRoom());
    ws.takeOver(moved);
    context.arrivals.takeOver(session, connection, agent);
  }

  /** Called periodically. Closes connections that have not said hello in time. */
  check(): void {
    const { exchange, helloTimeout } = this.#context;
    for (const greeting of this.#greetings) {
      // After a stall of this process, the hello may still wait in its socket. So the next check decides.
      if (greeting.isLate) greeting.expire();
      else greeting.isLate = exchange.clock - greeting.since > helloTimeout;
    }
  }

  #open(ws: PacedSocket, socket: Socket, context: ConnectionContext): void {
    context.exchange.tick();
    const greeting = new Greeting(context, ws, socket, (over) => this.#greetings.delete(over));
    this.#greetings.add(greeting);
    ws[kContext] = this.#context;
    ws[kConnection] = greeting;
  }
}

/** Refuses an upgrade request with an HTTP error. */
function refuse(socket: Duplex, code: ErrorCode): void {
  const { summary, remedy, httpStatus } = ERRORS[code];
  const body = `${JSON.stringify({ code, message: `${summary} ${remedy}` })}\n`;
  const head = `HTTP/1.1 ${httpStatus} ${STATUS_CODES[httpStatus!]}\r\nContent-Type: application/json\r\n`;
  // RFC 6455, 4.2.2: a client whose version is refused learns which one to use.
  const version = code === 'BAD_UPGRADE' ? 'Sec-WebSocket-Version: 13\r\n' : '';
  socket.end(`${head}${version}Content-Length: ${body.length}\r\nConnection: close\r\n\r\n${body}`);
}
