/**
 * Limits the part of a turn that one peer's input takes, for noise-records.ts. Node reads up to 2 MiB from a busy
 * socket before it looks at anything else.
 */
import { Fifo } from '../../lib/queues/fifo.js';
import { TimeBudget } from '../../lib/queues/time-budget.js';
import { WINDOW } from '../link/outgoing.js';
import { INPUT_SHARE } from './records.js';

/** Bytes that are handled between two looks at the clock. */
const PIECE = 16 * 1024;
/** A peer gets no acknowledgement for waiting bytes, so it stops at its window. Bytes beyond this never wait. */
export const MAX_WAITING = 2 * WINDOW;

export class PacedInput {
  readonly #handle: (bytes: Uint8Array) => void;
  readonly #waiting = new Fifo<Uint8Array>();
  readonly #budget = new TimeBudget(INPUT_SHARE, () => this.#handleShare());
  #bytes = 0;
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
    if (!this.#isHandling) this.#handleDownTo(0);
  }

  /** Drops the waiting bytes. */
  clear(): void {
    this.#waiting.clear();
    this.#bytes = 0;
  }

  #handleShare(): void {
    if (this.#bytes === 0) return;
    // The first input of a turn begins the share. The scheduled call ends it, even if nothing waits by then.
    if (!this.#budget.isScheduled) this.#budget.renew();
    this.#budget.schedule();
    this.#handleDownTo(MAX_WAITING);
  }

  /** Handles input until at most `most` bytes wait, and further while the share lasts. */
  #handleDownTo(most: number): void {
    this.#isHandling = true;
    while (this.#bytes > 0 && (this.#bytes > most || !this.#budget.isSpent)) {
      const piece = this.#waiting.shift()!;
      this.#bytes -= piece.length;
      this.#handle(piece);
    }
    this.#isHandling = false;
  }
}
