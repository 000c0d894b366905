/**
 * The acks for assured publishes. They tell a publisher which messages are stored, and in how many mailboxes.
 * The payload is a list of entries:
 *
 *   u8   bits 0-6: size of the message id (1 to 64); bit 7: this entry is a run
 *   …    message id
 *   u32  number of messages, only in a run
 *   u32  number of mailboxes that hold each message
 *
 * The ids of a run differ only in their last four bytes, which count up as a little-endian number that wraps.
 * Browsers load this file, so it must not import from Node.
 */
import { copyOf, readU32, writeU32 } from './frame.js';

const RUN = 0x80;
/** The size of the counter at the end of the ids of a run. */
const COUNTER = 4;
/**
 * Bit 31 of the mailbox count: all mailboxes already had this id. Only for clients with the ability
 * `duplicates`.
 */
export const DUPLICATE = 2 ** 31;
/** The most messages in a run, so that one entry cannot keep the reader busy for long. */
const MAX_RUN = 65_536;
/** One flush of a journal may answer thousands of publishers, most with a single entry (bytes). */
const FIRST_ROOM = 64;

/** Collects acks, and merges consecutive ids into runs. */
export class StoredWriter {
  /** Grows as needed, so the caller must bound `size`. */
  bytes: Uint8Array = new Uint8Array(FIRST_ROOM);
  size = 0;
  /** The start of the last entry (-1 if there is none), and its number of messages. */
  #last = -1;
  #count = 0;
  /** The counter and the mailbox count that an ack needs to extend the last entry. */
  #next = 0;
  #stored = 0;

  clear(): void {
    this.size = 0;
    this.#last = -1;
  }

  /** Adds an ack for the id `id[start, end)`, of 1 to 64 bytes. */
  add(id: Uint8Array, start: number, end: number, stored: number): void {
    const size = end - start;
    if (this.size + 5 + size > this.bytes.length) this.#grow();
    const b = this.bytes;
    if (this.#continuesRun(id, start, size, stored)) {
      const counts = this.#last + 1 + size;
      if (this.#count++ === 1) {
        b[this.#last] = RUN | size;
        writeU32(b, counts + 4, stored);
        this.size += 4;
      }
      writeU32(b, counts, this.#count);
    } else {
      const o = this.size;
      b[o] = size;
      for (let i = 0; i < size; i++) b[o + 1 + i] = id[start + i];
      writeU32(b, o + 1 + size, stored);
      this.size = o + 5 + size;
      this.#last = o;
      this.#count = 1;
      this.#stored = stored;
    }
    if (size >= COUNTER) this.#next = (readU32(id, end - COUNTER) + 1) >>> 0;
  }

  #grow(): void {
    const larger = new Uint8Array(4 * this.bytes.length);
    larger.set(this.bytes);
    this.bytes = larger;
  }

  #continuesRun(id: Uint8Array, start: number, size: number, stored: number): boolean {
    const o = this.#last;
    const b = this.bytes;
    if (
      o < 0 ||
      size < COUNTER ||
      this.#count === MAX_RUN ||
      stored !== this.#stored ||
      (b[o] & ~RUN) !== size
    )
      return false;
    if (readU32(id, start + size - COUNTER) !== this.#next) return false;
    for (let i = 0; i < size - COUNTER; i++) if (b[o + 1 + i] !== id[start + i]) return false;
    return true;
  }
}

/**
 * Calls `take` for each message in the entries `b[start, end)`. Returns false if they are malformed. The
 * message id `id[from, to)` is valid only during the call.
 */
export function readStored(
  b: Uint8Array,
  start: number,
  end: number,
  take: (id: Uint8Array, from: number, to: number, stored: number) => void,
): boolean {
  for (let o = start; o < end;) {
    const size = b[o] & ~RUN;
    const isRun = (b[o] & RUN) !== 0;
    const counts = o + 1 + size;
    const next = counts + (isRun ? 8 : 4);
    if (size === 0 || next > end || (isRun && size < COUNTER)) return false;
    const stored = readU32(b, next - 4);
    if (!isRun) take(b, o + 1, counts, stored);
    else {
      const count = readU32(b, counts);
      if (count > MAX_RUN) return false;
      const id = copyOf(b, o + 1, counts);
      const first = readU32(id, size - COUNTER);
      for (let i = 0; i < count; i++) {
        writeU32(id, size - COUNTER, (first + i) >>> 0);
        take(id, 0, size, stored);
      }
    }
    o = next;
  }
  return true;
}
