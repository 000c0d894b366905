import { type OnReadOpts, Socket, type SocketConstructorOpts } from 'node:net';
import { Duplex } from 'node:stream';
import type { TLSSocket } from 'node:tls';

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
}

/**
 * Node's internal handle of a socket or server. No public API stops reading at once. The members are
 * optional, because a later version of Node may remove them.
 */
export interface StreamHandle {
  readStop?: () => number;
  readStart?: () => number;
  /** −1 if the handle has no file descriptor. */
  readonly fd?: number;
}

/** Null once the socket is destroyed. */
export function handleOf(socket: object): StreamHandle | null {
  return (socket as { _handle?: StreamHandle | null })._handle ?? null;
}

/** The TCP socket that a TLS socket was made from. A TLS server does not say which one has become secure. */
export function socketUnder(secure: TLSSocket): Socket {
  return (secure as TLSSocket & { _parent: Socket })._parent;
}

/** The most bytes of an unfinished message that fit in front of a read. */
const HEADROOM = 64 * 1024;
const memory = Buffer.allocUnsafeSlow(HEADROOM + 256 * 1024);
/** All adopted sockets of the process read into this buffer. */
const readBuffer = memory.subarray(HEADROOM);

/** Smaller copies come from Node's own pool. */
const LEAST_PARKED = 8 * 1024;
const MAX_SPARE = 16;
const parking = new WeakSet<ArrayBufferLike>();
const spare: Buffer[] = [];

/** Whether the bytes are only lent, so that the next read of any socket overwrites them. */
export function isLent(bytes: Uint8Array): boolean {
  return bytes.buffer === readBuffer.buffer;
}

/** The bytes themselves, or a copy if they are lent. */
export function owned(bytes: Buffer): Buffer {
  return isLent(bytes) ? Buffer.from(bytes) : bytes;
}

/**
 * Copies the lent start of a message, until the next read of its socket brings more. The memory is used again.
 * With a new buffer for each such message, V8 marked the whole heap twice a second during a flood.
 */
export function park(bytes: Buffer): Buffer {
  if (bytes.length < LEAST_PARKED || bytes.length > HEADROOM) return Buffer.from(bytes);
  const place = spare.pop() ?? Buffer.allocUnsafeSlow(HEADROOM);
  parking.add(place.buffer);
  return place.subarray(0, bytes.copy(place));
}

export function isParked(bytes: Buffer): boolean {
  return parking.has(bytes.buffer);
}

/** Moves parked bytes in front of the read of `size` bytes, and returns both as one. */
function rejoin(parked: Buffer, size: number): Buffer {
  const start = HEADROOM - parked.length;
  memory.set(parked, start);
  if (spare.length < MAX_SPARE) spare.push(Buffer.from(parked.buffer));
  return memory.subarray(start, HEADROOM + size);
}

/** A reader of a socket that can do with lent bytes. */
export interface Borrower {
  /** Gives up the unfinished input if all of it is parked. It comes again with the next `data` event. */
  takeParked(): Buffer | null;
  /** Called after each `data` event with lent bytes. Copies the ones that are still needed. */
  keepUnfinished(): void;
}

/**
 * A socket whose handle came from another process. Node would allocate a buffer for each read. In a flood,
 * collecting those buffers took two fifths of a shard's processor time.
 */
export class AdoptedSocket extends Socket {
  /** Without a borrower, each `data` event has its own copy. */
  borrower: Borrower | null = null;

  /** Passes on the first `size` bytes of the read buffer. Returns false if reading should stop. */
  onRead(size: number): boolean {
    const { borrower } = this;
    if (borrower === null || !this.readableFlowing || this.readableLength !== 0)
      return this.push(Buffer.from(readBuffer.subarray(0, size)));
    const parked = borrower.takeParked();
    this.emit('data', parked === null ? readBuffer.subarray(0, size) : rejoin(parked, size));
    borrower.keepUnfinished();
    return true;
  }

  static {
    // With `onread`, these methods of Socket start and stop the handle however much is buffered. A paused
    // socket would miss its end, and `read` would undo `stopReading`.
    const { pause, resume, read } = Duplex.prototype;
    Object.assign(AdoptedSocket.prototype, { pause, resume, read });
  }
}

/** Wraps a handle or a descriptor from another process in a socket, which starts to read. */
export function socketOf(handle: unknown): Socket {
  // Half-open, like the sockets of http.Server: a client may end its side and still await the response.
  const options: SocketConstructorOpts & { handle?: unknown; onread: OnReadOpts } = {
    ...(typeof handle === 'number' ? { fd: handle } : { handle }),
    readable: true,
    writable: true,
    allowHalfOpen: true,
    onread: { buffer: readBuffer, callback: (size) => socket.onRead(size) },
  };
  const socket: AdoptedSocket = new AdoptedSocket(options);
  return socket;
}

/** Stops reading at once, even within this turn. Later data stays in the kernel for another process. */
export function stopReading(socket: Socket): void {
  handleOf(socket)?.readStop?.();
  socket.pause();
}
