/**
 * The reading end of the paths over Unix sockets. A restarted peer may connect before its old connection is
 * read to the end. The new connection then waits, so that the path stays in order.
 */
import type { Socket } from 'node:net';
import type { LinkReader, RecordKind } from './links.js';
import {
  CORRUPT,
  decodeGreeting,
  GREETING_BYTES,
  type Greeting,
  RecordParser,
  type RecordSink,
} from './record-stream.js';

/** How long a new connection may take to send its greeting (ms). */
const GREETING_LIMIT = 5000;
/** The most bytes that are read between two checks of the clock. */
const PIECE = 16 * 1024;

/** One path. It reads one connection, and one more may wait for that to end. */
export class SocketPath implements RecordSink {
  readonly from: number;
  readonly urgent: boolean;
  wantsBreak = false;
  readonly #reader: LinkReader;
  /** If it returns false, it has paused the socket until a later turn. */
  readonly #hasTime: (socket: Socket) => boolean;
  readonly #onCorrupt: () => void;
  #parser: RecordParser;
  #current: Socket | null = null;
  #waiting: Socket | null = null;
  #waitingBytes: Uint8Array | null = null;

  constructor(
    from: number,
    urgent: boolean,
    reader: LinkReader,
    hasTime: (socket: Socket) => boolean,
    onCorrupt: () => void,
  ) {
    this.from = from;
    this.urgent = urgent;
    this.#reader = reader;
    this.#hasTime = hasTime;
    this.#onCorrupt = onCorrupt;
    this.#parser = new RecordParser(this);
  }

  onRecord(kind: number, stamp: number, src: Uint8Array, start: number, end: number): void {
    // The reader takes every record. Only last values can wait, and they require shared memory.
    this.#reader.onRecord(this.from, this.urgent, kind as RecordKind, stamp, src, start, end);
    this.wantsBreak = this.#reader.isClockDue?.() ?? false;
  }

  /** `rest` has the bytes that came behind the greeting. */
  adopt(socket: Socket, rest: Uint8Array): void {
    if (this.#current === null) {
      this.#read(socket, rest);
      return;
    }
    socket.pause();
    this.#waiting?.destroy();
    this.#waiting = socket;
    this.#waitingBytes = rest;
  }

  /** Resolves when the connection that is being read has ended. */
  ended(): Promise<void> {
    const socket = this.#current;
    return socket === null
      ? Promise.resolve()
      : new Promise((resolve) => socket.once('close', () => resolve()));
  }

  #read(socket: Socket, rest: Uint8Array): void {
    this.#current = socket;
    this.#parser = new RecordParser(this);
    socket.on('data', (chunk: Buffer) => this.#push(socket, chunk));
    socket.on('close', () => this.#next());
    socket.resume();
    this.#push(socket, rest);
  }

  #push(socket: Socket, bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length;) {
      if (!this.#hasTime(socket)) {
        socket.unshift(bytes.subarray(at));
        return;
      }
      const taken = this.#parser.push(bytes.subarray(at, at + PIECE));
      if (taken === CORRUPT) {
        this.#onCorrupt();
        socket.destroy();
        return;
      }
      at += taken;
    }
  }

  #next(): void {
    const socket = this.#waiting;
    const rest = this.#waitingBytes;
    this.#current = null;
    this.#waiting = null;
    this.#waitingBytes = null;
    if (socket !== null && rest !== null && !socket.destroyed) this.#read(socket, rest);
  }
}

/**
 * Reads a new connection's greeting and calls `onGreeting`. Destroys a connection that sends anything else.
 */
export function awaitGreeting(
  socket: Socket,
  onGreeting: (socket: Socket, greeting: Greeting, rest: Uint8Array) => boolean,
  onCorrupt: () => void,
): void {
  const limit = setTimeout(() => socket.destroy(), GREETING_LIMIT);
  limit.unref();
  let held: Buffer = Buffer.alloc(0);
  const onClose = () => clearTimeout(limit);
  const onData = (chunk: Buffer) => {
    held = held.length === 0 ? chunk : Buffer.concat([held, chunk]);
    if (held.length < GREETING_BYTES) return;
    clearTimeout(limit);
    socket.off('data', onData);
    socket.off('close', onClose);
    const greeting = decodeGreeting(held);
    if (greeting !== null && onGreeting(socket, greeting, held.subarray(GREETING_BYTES))) return;
    onCorrupt();
    socket.destroy();
  };
  socket.on('data', onData);
  socket.on('close', onClose);
}
