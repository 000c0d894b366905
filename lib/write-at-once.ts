/** Two ways to write to a socket more cheaply than Node's stream does by itself. */
import { writeSync } from 'node:fs';
import type { Socket } from 'node:net';

/** Node has no public way to a socket's descriptor. On Windows it is −1. */
interface Internals {
  readonly _handle?: { readonly fd?: number } | null;
  readonly encrypted?: boolean;
}

/**
 * Gives the kernel as much of `bytes[start, end)` as it takes now, and returns where the rest begins. The
 * caller writes the rest to the stream, which waits for room and reports errors.
 *
 * A write to the stream allocates a request and queues a tick, even if the kernel takes all bytes.
 */
export function writeAtOnce(socket: Socket, bytes: Uint8Array, start: number, end: number): number {
  const { _handle: handle, encrypted } = socket as Internals;
  const fd = handle?.fd ?? -1;
  if (fd < 0 || encrypted || !socket.writable || socket.writableLength > 0 || socket.writableCorked > 0)
    return start;
  try {
    // In an application's tests, `fs` may be a mock that returns nothing.
    return start + (writeSync(fd, bytes, start, end - start) ?? 0);
  } catch {
    return start;
  }
}

/** Each write may wake the peer. After this call, the further writes of the cycle leave in one. */
export function corkForCycle(socket: Socket): void {
  if (socket.writableCorked > 0) return;
  socket.cork();
  process.nextTick(() => socket.uncork());
}
