/** The writing end of one path over a Unix socket: a bounded buffer, and a connection that reconnects. */
import { connect, type Socket } from 'node:net';
import { backoff } from '../../../lib/repeating.js';
import { RECORD_HEADER } from '../queues/ring.js';
import { checkRecord } from './gauged-links.js';
import { MAX_RECORD } from './links.js';
import { encodeGreeting, writeRecordHeader } from './record-stream.js';

/** The delay between attempts to connect (ms). It doubles from the first value to the last. */
const FIRST_RETRY = 5;
const LAST_RETRY = 10_000;
/** How long `close` waits for unsent bytes (ms). */
const CLOSE_LIMIT = 1000;
/** A buffer starts with this, and grows to the path's bound. */
const FIRST_BYTES = 64 * 1024;

export interface SocketOutOptions {
  /** The peer's socket. */
  path: string;
  /** The slot of this worker. */
  slot: number;
  urgent: boolean;
  /** Bytes that may be unsent. */
  bound: number;
  /** Called when there is room again after a write found none. */
  onRoom: () => void;
}

export class SocketOut {
  readonly bound: number;
  readonly #path: string;
  readonly #greeting: Uint8Array;
  readonly #onRoom: () => void;
  readonly #onSent: (error?: Error | null) => void;
  readonly #onRetry: () => void;
  /**
   * Two buffers that swap roles: one is filled while the other is sent. Together they hold `bound` at most.
   */
  #filling: Uint8Array = new Uint8Array(FIRST_BYTES);
  #filled = 0;
  #sending: Uint8Array = new Uint8Array(FIRST_BYTES);
  /** Bytes of `#sending` that were handed to the socket, whose write has not completed. */
  #underway = 0;
  #socket: Socket | null = null;
  #connected = false;
  #retry: NodeJS.Timeout | null;
  #retryDelay: number = FIRST_RETRY;
  #starved = false;
  #closing: (() => void) | null = null;
  #closed = false;

  constructor(options: SocketOutOptions) {
    this.bound = options.bound;
    this.#path = options.path;
    this.#greeting = encodeGreeting(options.slot, options.urgent);
    this.#onRoom = options.onRoom;
    // A 'close' follows each error, and gives the bytes up as lost.
    this.#onSent = (error) => {
      if (!error) this.#sent();
    };
    this.#onRetry = () => {
      this.#retry = null;
      this.#connect();
    };
    this.#retry = null;
  }

  /** Bytes written and not yet sent. */
  get unsent(): number {
    return this.#filled + this.#underway;
  }

  get isSending(): boolean {
    return this.#connected && this.unsent > 0;
  }

  write(kind: number, stamp: number, src: Uint8Array, start: number, end: number): boolean {
    checkRecord(start, end, MAX_RECORD);
    const length = RECORD_HEADER + end - start;
    if (this.unsent + length > this.bound || this.#closed) {
      this.#starved = true;
      this.flush();
      return false;
    }
    const at = this.#filled;
    if (at + length > this.#filling.length) this.#grow(at + length);
    writeRecordHeader(this.#filling, at, length, kind, stamp);
    this.#filling.set(
      start === 0 && end === src.length
        ? src
        : new Uint8Array(src.buffer, src.byteOffset + start, end - start),
      at + RECORD_HEADER,
    );
    this.#filled = at + length;
    return true;
  }

  flush(): void {
    if (this.#filled === 0 || this.#underway > 0) return;
    if (!this.#connected) {
      this.#connect();
      return;
    }
    const full = this.#filling;
    this.#filling = this.#sending;
    this.#sending = full;
    this.#underway = this.#filled;
    this.#filled = 0;
    this.#socket!.write(full.subarray(0, this.#underway), this.#onSent);
  }

  /** Sends the remaining bytes if there is a connection. Waits one second at most. */
  close(): Promise<void> {
    if (this.#closed) return Promise.resolve();
    this.flush();
    this.#closed = true;
    if (this.#retry !== null) clearTimeout(this.#retry);
    this.#retry = null;
    const socket = this.#socket;
    if (socket === null) return Promise.resolve();
    return new Promise((resolve) => {
      const limit = setTimeout(() => socket.destroy(), CLOSE_LIMIT);
      socket.once('close', () => {
        clearTimeout(limit);
        resolve();
      });
      this.#closing = () => socket.end(() => socket.destroy());
      this.#closeWhenSent();
    });
  }

  #closeWhenSent(): void {
    if (this.#closing !== null && this.#connected && this.unsent === 0) this.#closing();
  }

  #sent(): void {
    this.#underway = 0;
    this.flush();
    this.#closeWhenSent();
    this.#tellRoom();
  }

  #tellRoom(): void {
    if (!this.#starved || this.#closed) return;
    this.#starved = false;
    this.#onRoom();
  }

  #grow(needed: number): void {
    const size = Math.min(Math.max(needed, 2 * this.#filling.length), this.bound);
    const grown = new Uint8Array(size);
    grown.set(this.#filling.subarray(0, this.#filled));
    this.#filling = grown;
  }

  /** The peer has connected to this worker, so it listens too: the next attempt need not wait. */
  retryNow(): void {
    this.#retryDelay = FIRST_RETRY;
    if (this.#retry === null) return;
    clearTimeout(this.#retry);
    this.#onRetry();
  }

  #connect(): void {
    if (this.#socket !== null || this.#retry !== null || this.#closed) return;
    const socket = connect(this.#path);
    this.#socket = socket;
    // The socket must not keep the process alive.
    socket.unref();
    // The peer sends nothing, but only a socket that is read notices its end.
    socket.resume();
    socket.on('connect', () => {
      this.#connected = true;
      this.#retryDelay = FIRST_RETRY;
      socket.write(this.#greeting);
      this.flush();
      this.#closeWhenSent();
    });
    // Write nothing more to this socket. The buffered bytes go to the next connection.
    socket.on('end', () => {
      this.#connected = false;
    });
    socket.on('error', () => {
      this.#connected = false;
    });
    socket.on('close', () => this.#onClose());
  }

  #onClose(): void {
    this.#socket = null;
    this.#connected = false;
    // The last write may have arrived in part, so it cannot be sent again.
    this.#underway = 0;
    if (this.#closed) return;
    this.#tellRoom();
    if (this.#filled === 0) return;
    this.#retry = setTimeout(this.#onRetry, this.#retryDelay);
    this.#retry.unref();
    this.#retryDelay = backoff(1, this.#retryDelay, LAST_RETRY);
  }
}
