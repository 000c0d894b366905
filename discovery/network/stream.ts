/** Adapts a libp2p connection to the stream that a conversation needs. */
import type { Connection } from '@libp2p/interface';
import type { Conversation, PeerStream } from '../link/conversation.js';
import type { SealedConnection } from './sealed.js';

/** Time for a graceful close before the connection is aborted (ms). */
const END = 1000;

/** A member of libp2p's connection that its type omits. */
interface Internals {
  muxer: { maConn: SealedConnection };
}

export class LinkStream implements PeerStream {
  readonly peer: string;
  readonly #connection: Connection;
  readonly #sealed: SealedConnection;

  constructor(connection: Connection) {
    this.peer = connection.remotePeer.toString();
    this.#connection = connection;
    this.#sealed = (connection as unknown as Internals).muxer.maConn;
  }

  /** See `Remote.process`. */
  get process(): string {
    return this.#sealed.remote.process;
  }

  get isFull(): boolean {
    return this.#sealed.isFull;
  }

  write(bytes: Uint8Array): void {
    try {
      this.#sealed.sendOnLink(bytes);
    } catch {
      // The connection is broken, and its 'close' event reports that.
    }
  }

  end(): void {
    const signal = AbortSignal.timeout(END);
    this.#sealed
      .close({ signal })
      .catch(() => this.abort(new Error('The connection did not close in time.')));
  }

  abort(reason: Error): void {
    this.#connection.abort(reason);
  }

  /**
   * Forwards the connection's events to the conversation. No listener may throw: that would end the process.
   */
  carry(conversation: Conversation): void {
    const sealed = this.#sealed;
    // Let libp2p write its own buffered bytes first. Its listener has already queued a microtask for that.
    sealed.addEventListener('drain', () => queueMicrotask(() => conversation.writable()));
    sealed.addEventListener('close', ({ error }) => conversation.closed(error ?? null));
    sealed.listen((bytes) => conversation.read(bytes));
  }
}
