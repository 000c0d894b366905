import type { Socket } from 'node:net';
import type { TlsState } from './tls-records.js';

/** An accepted connection that no shard has yet. Its handle is stopped, so new data stays in the kernel. */
export interface PendingConnection {
  readonly socket: Socket;
  /** The bytes already read from the socket. */
  readonly head: Uint8Array;
  readonly agentId: string | null;
  /** Null for a new connection. Otherwise a shard has upgraded it, and sends this along for the next one. */
  readonly carried: object | null;
  /** With TLS: why the node has room for this connection only if it is a monitoring request. */
  readonly overload?: string;
  /** See `MoveMessage`. */
  readonly tls?: TlsState;
}

/**
 * Node's internal handle of a socket or server. No public API stops reading at once. The members are
 * optional, because a later version of Node may remove them.
 */
export interface StreamHandle {
  readStop?: () => number;
  readStart?: () => number;
  /** Node wants the handle to read. `stopReading` leaves this as it is. */
  readonly reading?: boolean;
  /** −1 if the handle has no file descriptor. */
  readonly fd?: number;
  /** The written bytes that the kernel has not taken yet. */
  readonly writeQueueSize?: number;
}

/** Null once the socket is destroyed. */
export function handleOf(socket: object): StreamHandle | null {
  return (socket as { _handle?: StreamHandle | null })._handle ?? null;
}

/** Stops reading at once, even within this cycle. Later data stays in the kernel for another process. */
export function stopReading(socket: Socket): void {
  handleOf(socket)?.readStop?.();
  socket.pause();
}

/** Undoes `stopReading`. */
export function resumeReading(socket: Socket): void {
  const handle = handleOf(socket);
  if (handle?.reading) handle.readStart?.();
  socket.resume();
}
