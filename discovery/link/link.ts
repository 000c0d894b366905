/**
 * The link with one other node: the state that survives while streams come and go. It does no I/O itself.
 *
 * Each side identifies the link by its own session number. A new stream resumes the link if both sides still
 * know both numbers. Otherwise a new link begins.
 */
import { FlowbusError } from '../../lib/errors.js';
import type { NodeConnection } from '../../lib/mesh.js';
import { FrameType, frameOf } from './frame.js';
import { Outgoing } from './outgoing.js';

/** The writable side of a stream. */
export interface Wire {
  /** The wire has no room right now. Its owner calls `flush` when it has room again. */
  readonly isFull: boolean;
  /** Keeps no reference to `bytes`. Never throws: a broken wire is detached instead. */
  write(bytes: Uint8Array): void;
}

/** This many received bytes, a sixteenth of the window, are acknowledged at once. Fewer wait a moment. */
const ACK_BYTES = 256 * 1024;

export class Link implements NodeConnection {
  readonly node: string;
  readonly peer: string;
  readonly session: number;
  readonly peerSession: number;
  readonly outgoing = new Outgoing();
  /** The number of the last batch received, and of the last batch acknowledged. */
  received = 0;
  #acknowledged = 0;
  #bytesOwed = 0;
  #wire: Wire | null = null;
  #isFlushing = false;
  /** When the link lost its stream (ms), or 0 while it has one. */
  detachedAt = 0;

  constructor(node: string, peer: string, session: number, peerSession: number) {
    this.node = node;
    this.peer = peer;
    this.session = session;
    this.peerSession = peerSession;
  }

  get unsent(): number {
    return this.outgoing.unsent;
  }

  /** An acknowledgement is due. `settle` sends it. */
  get owes(): boolean {
    return this.received > this.#acknowledged;
  }

  send(src: Uint8Array, start: number, end: number): void {
    this.outgoing.append(src, start, end);
    this.flush();
  }

  /** Resumes on a new stream after batch `received`. Returns false if that batch was never sent. */
  attach(wire: Wire, received: number): boolean {
    if (!this.outgoing.rewind(received)) return false;
    // The greeting has acknowledged everything received so far.
    this.#acknowledged = this.received;
    this.#bytesOwed = 0;
    this.#wire = wire;
    this.detachedAt = 0;
    this.flush();
    return true;
  }

  detach(now: number): void {
    this.#wire = null;
    this.detachedAt = now;
  }

  /** Writes as much as the stream and the window allow. Returns true if it wrote anything. */
  flush(): boolean {
    // A write may report new room synchronously, which calls this method again.
    if (this.#isFlushing) return false;
    const before = this.outgoing.unsent;
    this.#isFlushing = true;
    while (this.#wire !== null && !this.#wire.isFull) {
      const bytes = this.outgoing.take();
      if (bytes === null) break;
      this.#wire.write(bytes);
    }
    this.#isFlushing = false;
    return this.outgoing.unsent < before;
  }

  /**
   * Counts a received batch. Throws BAD_CONTROL unless it is the next one. The greetings fix where a stream
   * resumes, so there are no duplicates.
   */
  accept(number: number, length: number): void {
    if (number !== this.received + 1)
      throw new FlowbusError('BAD_CONTROL', `Batch ${number} arrived after batch ${this.received}.`);
    this.received = number;
    this.#bytesOwed += length;
  }

  /** Sends an acknowledgement if ACK_BYTES are due. With `all`, any amount is enough. */
  settle(all: boolean): void {
    if (!this.owes || this.#wire === null || (!all && this.#bytesOwed < ACK_BYTES)) return;
    this.#acknowledged = this.received;
    this.#bytesOwed = 0;
    this.#wire.write(frameOf(FrameType.ack, this.received));
  }
}
