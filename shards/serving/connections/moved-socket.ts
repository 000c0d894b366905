/** The state of a WebSocket on its way to another shard. */
import type { Socket } from 'node:net';
import { stopReading } from '../../base/runtime/socket-handle.js';
import type { TlsState } from '../../base/runtime/tls-records.js';
import type { MovedAgent } from '../handover/movable.js';
import type { ParserState } from './ws-parser.js';

export interface BinaryState {
  readonly speaks: 'binary';
  readonly abilities: number;
  readonly hasJsonControl: boolean;
  readonly takenBefore: number | null;
}

/** All that another shard needs to go on with the requests of a JSON client. `left` is the rest of each time limit (ms). */
export interface JsonRequestsState {
  readonly nonce: string;
  readonly makesAddresses: boolean;
  readonly open: readonly {
    correlation: string;
    reference: number;
    to: string;
    timeout: number;
    left: number;
  }[];
}

export interface JsonState {
  readonly speaks: 'json';
  readonly sequence: number;
  readonly requests: JsonRequestsState;
  readonly wantsAddresses: boolean;
  readonly keepsJobs: boolean;
}

/** A WebSocket message that was read and not handled yet. */
export interface WaitingMessage {
  data: Buffer;
  readonly binary: boolean;
}

/** A connection that is handed over together with its session. */
export interface MovedSocket {
  readonly agent: MovedAgent;
  readonly protocol: BinaryState | JsonState;
  readonly waiting: readonly WaitingMessage[];
  readonly parser: ParserState;
  readonly helloDelay: number;
  /** The bytes that the old shard has not sent. They go out before any of the new shard's. */
  readonly output: Uint8Array;
}

/** Passes a WebSocket on to shard `slot`, through the primary and with its handle. */
export interface MoveMessage {
  type: 'move';
  slot: number;
  agentId: string;
  /** The WebSocket message that held the hello, or the state of a connection that is handed over. */
  carried: Uint8Array | MovedSocket;
  /** The bytes that were read from the socket already, and that `carried` does not hold. */
  head: Uint8Array;
  /** With TLS, the keys of the connection. All other bytes of the message are plaintext. */
  tls?: TlsState;
}

/** Takes the input away from `ws`, and removes the bytes that wait in the socket's own buffer. */
export function takeUnread(socket: Socket): Buffer[] {
  const unread: Buffer[] = [];
  socket.removeAllListeners('data');
  for (let chunk = socket.read(); chunk !== null; chunk = socket.read()) unread.push(chunk);
  stopReading(socket);
  return unread;
}

/** A copy of all that was written to a corked socket. */
export function corkedOutput(socket: Socket): Buffer {
  const { writableBuffer } = socket as unknown as { writableBuffer: { chunk: string | Uint8Array }[] };
  return Buffer.concat(
    writableBuffer.map(({ chunk }) => (typeof chunk === 'string' ? Buffer.from(chunk) : chunk)),
  );
}
