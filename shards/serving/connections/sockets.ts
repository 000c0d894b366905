/** The WebSocket under a connection: closing it, naming it in the log, moving it to another shard. */

import type { Socket } from 'node:net';
import type { WebSocket } from 'ws';
import type { ErrorCode } from '../../../lib/errors.js';
import type { Hello } from '../../../lib/wire/control.js';
import { resumeReading } from '../../base/runtime/socket-handle.js';
import type { ConnectionContext } from './context.js';
import { takeUnread } from './moved-socket.js';
import { takeUnparsed } from './ws-parser.js';

/** Close codes (RFC 6455, 7.4.1). */
const POLICY_VIOLATION = 1008;
export const TOO_BIG_MESSAGE = 1009;
/** The close frame had no code. */
export const NO_CODE = 1005;
/**
 * An agent that closes with one of these codes leaves on purpose. Its unacked messages do not count as
 * failed.
 */
export const LEAVING: ReadonlySet<number> = new Set([1000, 1001, NO_CODE]);
/**
 * How long to wait for the client's close frame (ms). `ws` waits 30 s, which lets a flood of sockets pile up.
 */
const CLOSE_TIMEOUT = 2000;

/** Ends a connection with an error code as the reason. */
export function closeWith(ws: WebSocket, code: ErrorCode): void {
  ws.close(code === 'OVERSIZED' ? TOO_BIG_MESSAGE : POLICY_VIOLATION, code);
  const timer = setTimeout(() => ws.terminate(), CLOSE_TIMEOUT);
  timer.unref();
  ws.once('close', () => clearTimeout(timer));
}

/**
 * Returns the other shard of this node that has the session which `hello` resumes, or -1.
 *
 * An agent can arrive at the wrong shard if the primary saw no agentId, as with TLS, or if its own shard was
 * down. Its connection then moves to the session.
 */
export function shardOfSession(context: ConnectionContext, { agentId, resume }: Hello): number {
  if (context.move === null || resume === null) return -1;
  const record = context.sessions.directory.get(agentId);
  if (record === null || record.session !== resume.session || record.state === 'offline') return -1;
  if (record.node !== context.node || record.shard === context.slot) return -1;
  return context.exchange.peers[record.shard]?.isDead ? -1 : record.shard;
}

/**
 * Hands the connection to shard `slot`, with the `bytes` of its hello. Call it in the same cycle in which `ws`
 * read the hello. Returns false if the connection cannot move now.
 */
export function moveConnection(
  context: ConnectionContext,
  ws: WebSocket,
  socket: Socket,
  slot: number,
  { agentId }: Hello,
  bytes: Uint8Array,
): boolean {
  // A paused connection has more messages waiting in this process.
  if (context.move === null || socket.isPaused()) return false;
  // Unwritten answers would be lost.
  if (socket.writableLength > 0) return false;
  const parsers = socket.listeners('data') as ((bytes: Buffer) => void)[];
  const head = Buffer.concat([...takeUnparsed(ws), ...takeUnread(socket)]);
  if (context.move(socket, { type: 'move', slot, agentId, carried: bytes, head })) return true;
  // `ws` must see the close frame that answers the refusal. Otherwise the client would wait for CLOSE_TIMEOUT.
  for (const parser of parsers) socket.on('data', parser);
  resumeReading(socket);
  return false;
}
