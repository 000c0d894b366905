/**
 * The text that an attempt has written behind its last stored step. Live followers get these pieces at once, and so do
 * those that come meanwhile. A piece that is dropped or lost only makes its text late, because a step repeats it.
 */
import { MAX_LIVE_BYTES, MAX_LIVE_PIECES, type Piece } from '../../lib/wire/task.js';

/** A worker writes on while its step is being stored, and encryption makes each piece longer. */
const MAX_PIECES = 2 * MAX_LIVE_PIECES;
const MAX_BYTES = 2 * MAX_LIVE_BYTES + 64 * MAX_PIECES;

export class LiveText {
  readonly pieces: Piece[] = [];
  #bytes = 0;

  /** Returns false if there is no room. */
  add(piece: Piece): boolean {
    if (this.pieces.length === MAX_PIECES || this.#bytes + piece.data.length > MAX_BYTES) return false;
    this.pieces.push(piece);
    this.#bytes += piece.data.length;
    return true;
  }

  /** The text up to `textEnd` is safe. */
  stored(textEnd: number): void {
    const unstored = this.pieces.splice(0).filter((piece) => piece.textEnd > textEnd);
    this.#bytes = 0;
    for (const piece of unstored) this.add(piece);
  }
}
