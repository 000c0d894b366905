/**
 * The text that an attempt has written behind its last stored event. Live followers get these pieces at once, and so do
 * those that come meanwhile. A piece that is dropped or lost only makes its text late, because an event repeats it.
 */
import { plainSizeOf } from '../../../lib/wire/encrypted.js';
import { copyBytes, Encoding } from '../../../lib/wire/frame.js';
import { endOfPiece, PIECE_OVERHEAD, textEndOf, unpackPieces } from '../../../lib/wire/pieces.js';
import { type Body, MAX_LIVE_BYTES, MAX_LIVE_PIECES, type Piece } from '../../../lib/wire/task.js';

/** Twice the worker's bound, because it writes on while its event is being stored. */
const MAX_BYTES = 2 * (MAX_LIVE_BYTES + MAX_LIVE_PIECES * PIECE_OVERHEAD);
const FIRST_BYTES = 1024;
const NOTHING: Uint8Array = new Uint8Array(0);

export class LiveText {
  /** The attempt that writes it. */
  readonly run: string;
  /** The bytes of its packed pieces. */
  size = 0;
  /** The worker stores its text rarely. See text-on-demand.ts. */
  isOnDemand = false;
  /** When text was last stored (monotonic ms). */
  storedAt = Number.NEGATIVE_INFINITY;
  #bytes = NOTHING;
  /** The bytes that it has taken since the worker's last event of text. Only events count towards the worker's rate. */
  #taken = 0;

  constructor(run: string) {
    this.run = run;
  }

  /** Adds the piece `b[start, end)`. Returns false if its buffer is full. */
  add(b: Uint8Array, start: number, end: number): boolean {
    const size = this.size + end - start;
    if (Math.max(size, this.#taken + end - start) > MAX_BYTES) return false;
    if (size > this.#bytes.length) {
      const larger = new Uint8Array(Math.min(Math.max(2 * size, FIRST_BYTES), MAX_BYTES));
      larger.set(this.#bytes);
      this.#bytes = larger;
    }
    copyBytes(b, start, end, this.#bytes, this.size);
    this.size = size;
    this.#taken += end - start;
    return true;
  }

  /** The pieces from the byte `start` on that fit into `room`, at least one. The view is valid until the next change. */
  from(start: number, room: number): Uint8Array {
    const b = this.#bytes;
    let end = endOfPiece(b, start);
    while (end < this.size && endOfPiece(b, end) - start <= room) end = endOfPiece(b, end);
    return b.subarray(start, end);
  }

  /** The text from the position `start` up to the first hole, in as few events as it can be. */
  eventsFrom(start: number): Piece[] {
    const events: { parts: Uint8Array[]; size: number; last: Piece }[] = [];
    let end = start;
    for (const piece of unpackPieces(this.#bytes, 0, this.size)) {
      if (piece.textEnd <= end) continue;
      const known = end - (piece.textEnd - plainSizeOf(piece));
      if (known < 0 || (known > 0 && !isPlain(piece))) break;
      const data = piece.data.subarray(known);
      const event = events.at(-1);
      if (event && isPlain(event.last) && isPlain(piece) && event.size + data.length <= MAX_LIVE_BYTES) {
        event.parts.push(data);
        event.size += data.length;
        event.last = piece;
      } else events.push({ parts: [data], size: data.length, last: piece });
      end = piece.textEnd;
    }
    return events.map(({ parts, last }) => ({ ...last, data: Buffer.concat(parts) }));
  }

  /** The worker has sent an event of text. */
  workerStored(isOnDemand: boolean): void {
    this.isOnDemand = isOnDemand;
    this.storedAt = performance.now();
    this.#taken = 0;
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

/** Whether text can be cut and joined. Encrypted or signed text cannot. */
export function isPlain({ encoding, signature }: Body): boolean {
  return encoding === Encoding.text && signature === undefined;
}
