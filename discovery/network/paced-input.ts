/**
 * Limits the part of a turn that one peer's input takes. Node reads up to 2 MiB from a busy socket before it looks
 * at anything else. All other traffic of the gateway would wait for that.
 */
import { Fifo } from '../../lib/queues/fifo.js';
import { WINDOW } from '../link/outgoing.js';

/** Milliseconds of a turn. */
const SHARE = 2;
/** Bytes that are handled between two looks at the clock. */
const PIECE = 16 * 1024;
/** A peer gets no acknowledgement for waiting bytes, so it stops at its window. Bytes beyond this never wait. */
export const MAX_WAITING = 2 * WINDOW;

export class PacedInput {
  readonly #handle: (bytes: Uint8Array) => void;
  readonly #waiting = new Fifo<Uint8Array>();
  #bytes = 0;
  /** When the share of this turn ends. Null before its first input. */
  #end: number | null = null;
  #isHandling = false;

  /** `handle` must not throw. */
  constructor(handle: (bytes: Uint8Array) => void) {
    this.#handle = handle;
  }

  /** The caller must leave `chunk` unchanged. */
  push(chunk: Uint8Array): void {
    for (let at = 0; at < chunk.length; at += PIECE) this.#waiting.push(chunk.subarray(at, at + PIECE));
    this.#bytes += chunk.length;
    this.#handleShare();
  }

  /** Handles all waiting bytes now. Call it before the connection ends. */
  finish(): void {
    if (!this.#isHandling) this.#handleUntil(Number.POSITIVE_INFINITY);
  }

  /** Drops the waiting bytes. */
  clear(): void {
    this.#waiting.clear();
    this.#bytes = 0;
  }

  #handleShare(): void {
    if (this.#end === null) {
      this.#end = performance.now() + SHARE;
      setImmediate(this.#nextTurn);
    }
    this.#handleUntil(this.#end);
  }

  readonly #nextTurn = (): void => {
    this.#end = null;
    if (this.#bytes > 0) this.#handleShare();
  };

  #handleUntil(end: number): void {
    this.#isHandling = true;
    while (this.#bytes > 0 && (this.#bytes > MAX_WAITING || performance.now() < end)) {
      const piece = this.#waiting.shift()!;
      this.#bytes -= piece.length;
      this.#handle(piece);
    }
    this.#isHandling = false;
  }
}
