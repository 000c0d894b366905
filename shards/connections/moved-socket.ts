/**
 * The state of a WebSocket on its way to another shard. `ws` has no public way to stop in the middle of a
 * message and go on elsewhere, so this file copies the fields of its parser. A test fails if they change.
 */
import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import type { WebSocket } from 'ws';
import type { MovedAgent } from '../routing/sink.js';
import { isLent, isStashed, owned, stash } from '../runtime/read-buffer.js';
import { stopReading } from '../runtime/socket-handle.js';
import type { JsonRequestsState } from './json-requests.js';

export const PARSER_FIELDS = [
  '_state',
  '_buffers',
  '_bufferedBytes',
  '_fin',
  '_opcode',
  '_masked',
  '_mask',
  '_payloadLength',
  '_totalPayloadLength',
  '_messageLength',
  '_fragmented',
  '_fragments',
  '_numFragments',
] as const;

export type ParserState = Record<(typeof PARSER_FIELDS)[number], unknown>;

export interface BinaryState {
  readonly speaks: 'binary';
  readonly abilities: number;
  readonly hasJsonControl: boolean;
  readonly takenBefore: number | null;
}

export interface JsonState {
  readonly speaks: 'json';
  readonly sequence: number;
  readonly requests: JsonRequestsState;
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
  /** The bytes that the old shard has not sent. They go out before any of the new shard's. */
  readonly output: Uint8Array;
}

/** Passes a WebSocket on to shard `slot`: through the primary with its handle, or with TLS over a relay. */
export interface MoveMessage {
  type: 'move';
  slot: number;
  agentId: string;
  /** The WebSocket message that held the hello, or the state of a connection that is handed over. */
  carried: Uint8Array | MovedSocket;
  /** The bytes that were read from the socket already, and that `carried` does not hold. */
  head: Uint8Array;
  /** From the hello, if that is carried. A relay needs it to tell when the client's machine is gone. */
  heartbeatInterval?: number;
}

interface WithParser {
  readonly _receiver: ParserState & {
    _buffers: Buffer[];
    _bufferedBytes: number;
    _fragments: Buffer[];
    _mask: Buffer | undefined;
  };
}

export function parserStateOf(ws: WebSocket): ParserState {
  const { _receiver: parser } = ws as unknown as WithParser;
  return Object.fromEntries(PARSER_FIELDS.map((name) => [name, parser[name]])) as ParserState;
}

export function restoreParser(ws: WebSocket, state: ParserState): void {
  Object.assign((ws as unknown as WithParser)._receiver, state);
}

/** Replaces the lent bytes of an unfinished message with copies. */
export function keepUnparsed(ws: WebSocket): void {
  const { _receiver: parser } = ws as unknown as WithParser;
  const { _buffers: pieces } = parser;
  if (pieces.length === 1 && isLent(pieces[0])) pieces[0] = stash(pieces[0]);
  else keepNewest(pieces);
  keepNewest(parser._fragments);
  if (parser._mask !== undefined) parser._mask = owned(parser._mask);
}

/** Removes the start of a message that `keepUnparsed` has stashed. */
export function takeStashed(ws: WebSocket): Buffer | null {
  const { _receiver: parser } = ws as unknown as WithParser;
  if (parser._buffers.length !== 1 || !isStashed(parser._buffers[0])) return null;
  parser._bufferedBytes = 0;
  return parser._buffers.pop()!;
}

/** Only the pieces of the last read can be lent, and they are at the end. */
function keepNewest(pieces: Buffer[]): void {
  for (let i = pieces.length - 1; i >= 0 && isLent(pieces[i]); i--) pieces[i] = Buffer.from(pieces[i]);
}

/** Removes the bytes that `ws` has read behind the message that it is emitting. */
export function takeUnparsed(ws: WebSocket): Buffer[] {
  const { _receiver: parser } = ws as unknown as WithParser;
  parser._bufferedBytes = 0;
  return parser._buffers.splice(0);
}

/** Takes the input away from `ws`, and removes the bytes that wait in the socket's own buffer. */
export function takeUnread(socket: Socket): Buffer[] {
  const unread: Buffer[] = [];
  socket.removeAllListeners('data');
  for (let chunk = socket.read(); chunk !== null; chunk = socket.read()) unread.push(chunk);
  // A TLS socket stays in this process, whose relay reads on.
  if (!(socket instanceof TLSSocket)) stopReading(socket);
  return unread;
}

/** A copy of all that was written to a corked socket. */
export function corkedOutput(socket: Socket): Buffer {
  const { writableBuffer } = socket as unknown as { writableBuffer: { chunk: string | Uint8Array }[] };
  return Buffer.concat(
    writableBuffer.map(({ chunk }) => (typeof chunk === 'string' ? Buffer.from(chunk) : chunk)),
  );
}
