/**
 * A JSON value in a telemetry block. One engine writes it, and any process reads it without a lock.
 *
 *   checksum   4 bytes   of the text, so that a reader detects a concurrent write
 *   length     4 bytes
 *   text
 */
import { crc32 } from '../wire/checksum.js';

const TEXT_OFFSET = 8;

export class JsonCell<Value> {
  readonly #head: Uint32Array;
  readonly #bytes: Uint8Array;

  /** @param offset of `size` bytes in `buffer`, a multiple of 8 */
  constructor(buffer: ArrayBufferLike, offset: number, size: number) {
    this.#head = new Uint32Array(buffer, offset, 2);
    this.#bytes = new Uint8Array(buffer, offset + TEXT_OFFSET, size - TEXT_OFFSET);
  }

  /** Returns false, and keeps the old value, if the new one does not fit. */
  write(value: Value | null): boolean {
    const text = Buffer.from(JSON.stringify(value));
    if (text.length > this.#bytes.length) return false;
    this.#bytes.set(text);
    this.#head[0] = crc32(text, 0, text.length, 0);
    this.#head[1] = text.length;
    return true;
  }

  /** Returns null before the first write. A read that meets a write is repeated once, and may then return null too. */
  read(): Value | null {
    return this.#readOnce() ?? this.#readOnce();
  }

  #readOnce(): Value | null {
    const [checksum, length] = this.#head;
    if (length === 0 || length > this.#bytes.length) return null;
    const text = Buffer.from(this.#bytes.subarray(0, length));
    return crc32(text, 0, length, 0) >>> 0 === checksum ? JSON.parse(text.toString()) : null;
  }
}
