/**
 * The text that an attempt has written behind its last stored step. Live followers get these pieces at once, and so do
 * those that come meanwhile. A piece that is dropped or lost only makes its text late, because a step repeats it.
 */
import { copyBytes } from '../../lib/wire/frame.js';
import { endOfName, endOfPiece, PIECE_OVERHEAD, textEndOf } from '../../lib/wire/pieces.js';
import { MAX_LIVE_BYTES, MAX_LIVE_PIECES } from '../../lib/wire/task.js';
import type { Caller } from '../control/task-query.js';
import { isHeldBy } from './access.js';
import type { Book } from './book.js';

/** Twice the worker's bound, because it writes on while its step is being stored. */
const MAX_BYTES = 2 * (MAX_LIVE_BYTES + MAX_LIVE_PIECES * PIECE_OVERHEAD);
const FIRST_BYTES = 1024;

/** A piece of an attempt that no longer runs is dropped. Its worker learns that from its next step. */
export function addPieces(book: Book, caller: Caller, labelled: Uint8Array): void {
  const b = Buffer.from(labelled.buffer, labelled.byteOffset, labelled.length);
  for (let at = 0; at < b.length; at = endOfPiece(b, at)) {
    const runAt = endOfName(b, at);
    const task = book.byAddress.get(b.toString('utf8', at + 1, runAt));
    at = endOfName(b, runAt);
    if (task === undefined || !isHeldBy(task, caller, b.toString('utf8', runAt + 1, at))) continue;
    task.liveText ??= new LiveText();
    if (task.liveText.add(b, at, endOfPiece(b, at))) book.watchers.changed(task);
  }
}

export class LiveText {
  /** The bytes of its packed pieces. */
  size = 0;
  #bytes = new Uint8Array(FIRST_BYTES);

  /** Adds the piece `b[start, end)`. Returns false if there is no room. */
  add(b: Uint8Array, start: number, end: number): boolean {
    const size = this.size + end - start;
    if (size > MAX_BYTES) return false;
    if (size > this.#bytes.length) {
      const larger = new Uint8Array(Math.min(2 * size, MAX_BYTES));
      larger.set(this.#bytes);
      this.#bytes = larger;
    }
    copyBytes(b, start, end, this.#bytes, this.size);
    this.size = size;
    return true;
  }

  /** The pieces from the byte `start` on that fit into `room`, at least one. The view is valid until the next change. */
  from(start: number, room: number): Uint8Array {
    const b = this.#bytes;
    let end = endOfPiece(b, start);
    while (end < this.size && endOfPiece(b, end) - start <= room) end = endOfPiece(b, end);
    return b.subarray(start, end);
  }

  /** The text up to `textEnd` is safe. */
  stored(textEnd: number): void {
    const b = this.#bytes;
    let at = 0;
    while (at < this.size && textEndOf(b, at) <= textEnd) at = endOfPiece(b, at);
    b.copyWithin(0, at, this.size);
    this.size -= at;
  }
}
