/** The sockets of a shard read into one buffer, and lend its bytes to their readers. */
import { Socket, type SocketConstructorOpts } from 'node:net';
import { Duplex } from 'node:stream';
import { beginRead, endRead } from '../../../lib/queues/pass.js';
import { socketEnds } from './socket-ends.js';
import { handleOf } from './socket-handle.js';
import { MAX_PLAIN, type TlsRecords } from './tls-records.js';

/** The most bytes of an unfinished message that fit in front of a read. */
const HEADROOM = 64 * 1024;
const MAX_READ = 256 * 1024;
/** A read may complete a TLS record, whose plaintext needs room too. */
const memory = Buffer.allocUnsafeSlow(HEADROOM + MAX_READ + MAX_PLAIN);
/** All adopted sockets of the process read into this buffer. */
const readBuffer = memory.subarray(HEADROOM);
const readTarget = readBuffer.subarray(0, MAX_READ);

/** Sealed output of these sizes goes through one reused buffer. Node's pool serves the smaller ones. */
const REUSED_OUTPUT = { least: 4 * 1024, most: 128 * 1024 };
let sealedOutput: Buffer | null = null;

/** Node's name for a chunk that is no string. Its types lack it. */
const BYTES = 'buffer' as BufferEncoding;
type Written = (error?: Error | null) => void;

/** A smaller copy is cheap without a stash. */
const MIN_STASHED = 8 * 1024;
/** Unused stashes beyond this number go to the garbage collector. */
const MAX_SPARE = 16;
/** The memory of all stashes, by which `isStashed` knows them. */
const stashes = new WeakSet<ArrayBufferLike>();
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
 * Copies the lent start of a message into a reused buffer, where it waits for the socket's next read.
 * With a new buffer for each message, V8 marked the whole heap twice a second during a flood.
 */
export function stash(bytes: Buffer): Buffer {
  if (bytes.length < MIN_STASHED || bytes.length > HEADROOM) return Buffer.from(bytes);
  const buffer = spare.pop() ?? Buffer.allocUnsafeSlow(HEADROOM);
  stashes.add(buffer.buffer);
  return buffer.subarray(0, bytes.copy(buffer));
}

export function isStashed(bytes: Buffer): boolean {
  return stashes.has(bytes.buffer);
}

/** Moves stashed bytes in front of the read of `size` bytes, and returns both as one. */
function rejoin(stashed: Buffer, size: number): Buffer {
  const start = HEADROOM - stashed.length;
  memory.set(stashed, start);
  if (spare.length < MAX_SPARE) spare.push(Buffer.from(stashed.buffer));
  return memory.subarray(start, HEADROOM + size);
}

/** A reader of a socket that can do with lent bytes. */
export interface Borrower {
  /** Tries to handle the first `size` bytes as one whole message. If it returns false, a `data` event follows. */
  receiveWhole(bytes: Buffer, size: number): boolean;
  /** Gives up the unfinished input if all of it is stashed. It comes again with the next `data` event. */
  takeStashed(): Buffer | null;
  /** Called after each `data` event with lent bytes. Copies the ones that are still needed. */
  keepUnfinished(): void;
}

/**
 * A socket whose handle came from another process. Node would allocate a buffer for each read. In a flood,
 * collecting those buffers took two fifths of a shard's processor time.
 *
 * With TLS, its stream has the plaintext, and its handle is still that of the TCP socket.
 */
export class AdoptedSocket extends Socket {
  /** Without a borrower, each `data` event has its own copy. */
  borrower: Borrower | null = null;
  /** The peer has ended its side. The `end` event may wait for a later cycle. */
  hasEnded = false;
  /** Null without TLS, and during the handshake. */
  tls: TlsRecords | null = null;

  /** As in a `TLSSocket`. `writeAtOnce` then leaves the descriptor alone. */
  get encrypted(): boolean {
    return this.tls !== null;
  }

  /** Speaks TLS from now on. `early` has the records that were read already. No write may be pending. */
  secure(tls: TlsRecords, early?: Buffer): void {
    this.tls = tls;
    for (let at = 0; early !== undefined && at < early.length; at += MAX_READ)
      this.onRead(early.copy(readTarget, 0, at));
  }

  /** Takes the first `size` bytes of the read buffer. Returns false if reading should stop. */
  onRead(size: number): boolean {
    const { tls } = this;
    if (tls === null) return this.#pass(size);
    const plain = tls.open(readBuffer.subarray(0, size), readBuffer);
    const wantsMore = plain === 0 || this.#pass(plain);
    if (tls.input === 'broken') this.destroy(new Error('A TLS record is damaged or not allowed.'));
    else if (tls.input === 'ended' && !this.hasEnded) this.push(null);
    return wantsMore && tls.input !== 'broken';
  }

  #pass(size: number): boolean {
    const { borrower } = this;
    if (borrower === null || !this.readableFlowing || this.readableLength !== 0)
      return this.push(Buffer.from(readBuffer.subarray(0, size)));
    beginRead(size);
    if (!borrower.receiveWhole(readBuffer, size)) {
      const stashed = borrower.takeStashed();
      this.emit('data', stashed === null ? readBuffer.subarray(0, size) : rejoin(stashed, size));
      borrower.keepUnfinished();
    }
    endRead();
    return true;
  }

  /** Node pushes null at the end of the input. */
  override push(bytes: Buffer | null): boolean {
    if (bytes !== null) return super.push(bytes);
    this.hasEnded = true;
    socketEnds.add(() => {
      super.push(null);
      // A paused socket emits `end` only when it is read.
      this.read(0);
    });
    return false;
  }

  override _write(chunk: Uint8Array | string, encoding: BufferEncoding, done: Written): void {
    if (this.tls === null) super._write(chunk, encoding, done);
    else this.#writeSealed(this.tls, [{ chunk, encoding }], done);
  }

  override _writev(writes: { chunk: Uint8Array | string; encoding: BufferEncoding }[], done: Written): void {
    if (this.tls === null) super._writev!(writes, done);
    else this.#writeSealed(this.tls, writes, done);
  }

  #writeSealed(tls: TlsRecords, writes: Parameters<AdoptedSocket['_writev']>[0], done: Written): void {
    const pieces = writes.map(({ chunk, encoding }) =>
      typeof chunk === 'string' ? Buffer.from(chunk, encoding) : chunk,
    );
    const room = tls.roomFor(pieces.reduce((sum, { length }) => sum + length, 0));
    const isReused = room >= REUSED_OUTPUT.least && room <= REUSED_OUTPUT.most;
    const out = isReused
      ? (sealedOutput ?? Buffer.allocUnsafeSlow(REUSED_OUTPUT.most))
      : Buffer.allocUnsafe(room);
    if (isReused) sealedOutput = null;
    super._write(tls.seal(pieces, out), BYTES, done);
    // A write that the kernel has not taken whole keeps its buffer.
    if (isReused && handleOf(this)?.writeQueueSize === 0) sealedOutput = out;
  }

  override _final(done: Written): void {
    if (this.tls === null) super._final(done);
    // The client may have closed its socket already, which is no error here.
    else super._write(this.tls.goodbye(), BYTES, () => super._final(done));
  }

  override _destroy(error: Error | null, done: (error?: Error | null) => void): void {
    if (error === null) super._destroy(error, done);
    else socketEnds.add(() => super._destroy(error, done));
  }

  static {
    // With `onread`, these methods of Socket start and stop the handle however much is buffered. A paused
    // socket would miss its end, and `read` would undo `stopReading`.
    const { pause, resume, read } = Duplex.prototype;
    Object.assign(AdoptedSocket.prototype, { pause, resume, read });
  }
}

/** Wraps a handle or a descriptor from another process in a socket, which starts to read. */
export function socketOf(handle: unknown): AdoptedSocket {
  // Half-open, like the sockets of http.Server: a client may end its side and still await the response.
  const options: SocketConstructorOpts = {
    ...(typeof handle === 'number' ? { fd: handle } : { handle: handle as SocketConstructorOpts['handle'] }),
    readable: true,
    writable: true,
    allowHalfOpen: true,
    onread: { buffer: readTarget, callback: (size) => socket.onRead(size) },
  };
  const socket: AdoptedSocket = new AdoptedSocket(options);
  return socket;
}

/** The socket itself, or a new one with its handle. Nothing must have been read from it. */
export function asAdopted(socket: Socket): AdoptedSocket {
  if (socket instanceof AdoptedSocket) return socket;
  const handle = handleOf(socket);
  Object.assign(socket, { _handle: null }).destroy();
  return socketOf(handle);
}
