/** The half of a connection that the binary and the JSON protocol share: its WebSocket, its session and its end. */

import type { Socket } from 'node:net';
import type { WebSocket } from 'ws';
import { ERRORS, type ErrorCode, type ErrorDetails, FlowbusError } from '../../../lib/errors.js';
import { C } from '../../base/telemetry/counters.js';
import type { Session } from '../../live/routing/session.js';
import type { MovedAgent } from '../handover/movable.js';
import type { ConnectionContext } from './context.js';
import type { MovedSocket, WaitingMessage } from './moved-socket.js';
import { closeWith } from './sockets.js';

export interface Connection {
  /**
   * While true, incoming messages wait until `proceed` or `resume` is called. Either the hello is not decided
   * yet, or the client has left many answers unread.
   */
  readonly isBusy: boolean;
  /**
   * Handles one WebSocket message. Returns the part that must wait for a later cycle, or null. The
   * connection must copy the bytes that it keeps, because the next read overwrites them.
   */
  receive(data: Buffer, binary: boolean): Buffer | null;
  /** Notes a sign of life. It is called before each message, and for each WebSocket ping or pong. */
  alive(): void;
  /** The client has answered a WebSocket ping. */
  ponged?(payload: Buffer): void;
  /** The client began a message larger than maxPayload. Nothing more is read. */
  oversized(): void;
  closed(code: number): void;
}

/** The WebSocket as a connection sees it. */
export interface ClientSocket extends WebSocket {
  /** Resumes passing messages to the connection, beginning with those that have waited. */
  proceed(): void;
  /** One side has begun to close, or the socket has ended. Its `close` event takes some more cycles. */
  readonly isClosing: boolean;
  /** The time from the upgrade to the first message (ms), see `RoundTrip`. Infinite if it is not known. */
  readonly helloDelay: number;
  /** See `Sink.hasWaitingInput`. */
  readonly hasWaitingInput: boolean;
  /** These three do the socket's part of `Movable`. */
  readonly canMove: boolean;
  freeze(): void;
  /** The new shard handles `again` before the input that waits. */
  handOver(
    slot: number,
    agent: MovedAgent,
    protocol: MovedSocket['protocol'],
    again?: WaitingMessage[],
  ): Promise<void>;
}

export const State = { greeting: 0, opening: 1, open: 2, closed: 3 } as const;

export interface Goaway {
  readonly code: ErrorCode;
  readonly message: string;
  readonly reconnect: boolean;
}

export abstract class SocketConnection {
  protected readonly context: ConnectionContext;
  protected readonly ws: ClientSocket;
  protected readonly socket: Socket;
  /** Null before the welcome and after the end. */
  protected session: Session | null = null;
  protected state: number = State.greeting;

  constructor(context: ConnectionContext, ws: ClientSocket, socket: Socket) {
    this.context = context;
    this.ws = ws;
    this.socket = socket;
  }

  /** How the log names a client that made a cycle long. */
  get occupant(): string {
    return this.session === null
      ? `a client at ${this.socket.remoteAddress ?? 'a closed socket'}`
      : `agent ${this.session.agent.agentId}`;
  }

  get hasWaitingInput(): boolean {
    return this.ws.hasWaitingInput;
  }

  get isClosing(): boolean {
    return this.ws.isClosing;
  }

  get unsent(): number {
    return this.socket.writableLength;
  }

  /** Whether this is still the session's connection. */
  isOf(session: Session): boolean {
    return Object.is(session.sink, this);
  }

  /** Calls `answer` with the result of `work`, or sends its error. Does neither if the connection has ended. */
  whenDone<T>(session: Session, reference: number, work: Promise<T>, answer: (result: T) => void): void {
    work.then(
      (result) => {
        if (this.isOf(session)) answer(result);
      },
      (error: unknown) => {
        if (!(error instanceof FlowbusError)) throw error;
        if (this.isOf(session)) this.fail(error.code, error.message, reference, error.details);
      },
    );
  }

  alive(): void {
    const now = this.context.exchange.tick(this);
    if (this.session !== null) this.session.liveness.heard = now;
  }

  ponged(payload: Buffer): void {
    this.session?.ponged(payload, this.ws.helloDelay);
  }

  /** The socket has finished a write. */
  onRoom(): void {
    this.ws.proceed();
    const { session } = this;
    if (session === null || (session.lanes.empty && session.replays === null)) return;
    this.context.exchange.tick();
    session.touchBacklog();
  }

  pause(): void {
    this.ws.pause();
  }

  resume(): void {
    this.ws.resume();
  }

  freeze(): void {
    this.ws.freeze();
  }

  probe(): void {
    this.ws.ping();
  }

  isMachineAlive(within: number): boolean {
    return this.context.farMachineAnswers(this.socket, within);
  }

  close(code: ErrorCode | null, message: string, reconnect: boolean): void {
    const session = this.disconnect();
    if (code === null) this.ws.close(1000);
    else {
      this.sayGoaway({ code, message, reconnect }, session);
      closeWith(this.ws, code);
    }
  }

  /** Sends an error, and closes the connection if it is fatal. */
  abstract fail(code: ErrorCode, message: string, reference: number, details?: ErrorDetails): void;

  /** `session` is the one that the connection had until now. */
  protected abstract sayGoaway(goaway: Goaway, session: Session | null): void;

  /** Stops serving the client. Publishes that wait still go out. */
  protected abstract end(): void;

  /** Ends the connection, and returns the session that it had. */
  protected disconnect(): Session | null {
    const { session } = this;
    this.end();
    if (session !== null) this.context.exchange.counters[C.disconnects]++;
    return session;
  }

  /** Ends the connection and its session after a fatal error. */
  protected abort(code: ErrorCode): void {
    const session = this.disconnect();
    if (session !== null) {
      session.sink = null;
      this.context.sessions.end(session, null, '');
    }
    closeWith(this.ws, code);
  }

  /** Every error before the welcome is fatal. No other timeout would close such a connection. */
  protected isFatal(code: ErrorCode): boolean {
    return ERRORS[code].fatal || this.session === null;
  }

  protected countError(code: ErrorCode, message: string): void {
    this.context.exchange.countError(code);
    this.context.guard.refusals.note(code, message);
  }

  protected countGap(missed: number): void {
    const { counters } = this.context.exchange;
    counters[C.gapFrames]++;
    counters[C.gapMessages] += Math.max(0, missed);
  }
}
