/**
 * The records of `/flowbus/sealed/1`, which nodes of 0.3.0 and earlier speak. They pass libp2p's streams, so in a
 * cluster with a secret XSalsa20 encrypts them a second time.
 *
 *  offset size
 *    0     2   length of what follows, big-endian
 *    2     1   channel               ┐
 *    3         bytes of that channel │ sealed by ChaCha20-Poly1305, which
 *         16   tag                   ┘ counts the records of each direction
 */
import type { MessageStream } from '@libp2p/interface';
import { PacedInput } from './paced-input.js';
import type { RecordListener, Records } from './records.js';

const LENGTH = 2;
const TAG = 16;
const MAX_SEALED = 0xffff;

/** The messages of the handshake have the same length field, in both versions. */
export const NOISE_LENGTHS = {
  lengthEncoder: (length: number): Uint8Array => Uint8Array.of(length >> 8, length),
  lengthDecoder(bytes: { readonly length: number; get(at: number): number }): number {
    if (bytes.length < LENGTH) throw new RangeError('The length is not there yet.');
    return (bytes.get(0) << 8) | bytes.get(1);
  },
  maxDataLength: MAX_SEALED,
};

/** The ciphers that a Noise handshake results in. */
export interface NoiseCiphers {
  encrypt(plain: Uint8Array): Uint8Array;
  decrypt(sealed: Uint8Array): Uint8Array;
}

export class NoiseRecords implements Records {
  readonly maxBytes = MAX_SEALED - TAG - 1;
  readonly #wire: MessageStream;
  readonly #ciphers: NoiseCiphers;
  readonly #listener: RecordListener;
  readonly #input: PacedInput;
  /** Collects a record that spans chunks. `#filled` counts its bytes so far. */
  readonly #record = Buffer.allocUnsafeSlow(LENGTH + MAX_SEALED);
  #filled = 0;

  constructor(wire: MessageStream, ciphers: NoiseCiphers, listener: RecordListener) {
    this.#wire = wire;
    this.#ciphers = ciphers;
    this.#listener = listener;
    this.#input = new PacedInput((bytes) => {
      try {
        this.#read(bytes);
      } catch (error) {
        this.dropInput();
        listener.abort(error as Error);
      }
    });
    wire.addEventListener('message', ({ data }) => {
      if (data instanceof Uint8Array) this.#input.push(data);
      else for (const chunk of data) this.#input.push(chunk);
    });
  }

  get isFull(): boolean {
    return this.#wire.writableNeedsDrain;
  }

  finishInput(): void {
    this.#input.finish();
  }

  dropInput(): void {
    this.#input.clear();
  }

  send(channel: number, bytes: Uint8Array): void {
    const plain = Buffer.allocUnsafe(1 + bytes.length);
    plain[0] = channel;
    plain.set(bytes, 1);
    const sealed = this.#seal(plain);
    // Write one buffer: each write costs a system call and a packet, and wakes the other side.
    const record = Buffer.allocUnsafe(LENGTH + sealed.length);
    record.writeUInt16BE(sealed.length);
    record.set(sealed, LENGTH);
    this.#wire.send(record);
  }

  /**
   * Noise allows 2 ** 32 records, which a busy link sends in a few days. The abort forces a new handshake.
   */
  #seal(plain: Uint8Array): Uint8Array {
    try {
      return this.#ciphers.encrypt(plain);
    } catch (error) {
      this.#listener.abort(error as Error);
      throw error;
    }
  }

  #read(chunk: Uint8Array): void {
    let at = 0;
    while (at < chunk.length) {
      const end = this.#filled === 0 && at + LENGTH <= chunk.length ? at + recordLength(chunk, at) : Infinity;
      if (end <= chunk.length) {
        this.#open(chunk.subarray(at + LENGTH, end));
        at = end;
      } else at += this.#gather(chunk, at);
    }
  }

  /** Collects part of a record that spans chunks. Returns the number of bytes consumed. */
  #gather(chunk: Uint8Array, at: number): number {
    const isBegun = this.#filled >= LENGTH;
    const wanted = isBegun ? recordLength(this.#record, 0) : LENGTH;
    const taken = Math.min(wanted - this.#filled, chunk.length - at);
    this.#record.set(chunk.subarray(at, at + taken), this.#filled);
    this.#filled += taken;
    if (isBegun && this.#filled === wanted) {
      this.#filled = 0;
      this.#open(this.#record.subarray(LENGTH, wanted));
    }
    return taken;
  }

  #open(sealed: Uint8Array): void {
    const plain = this.#ciphers.decrypt(sealed);
    this.#listener.onRecord(plain[0], plain.subarray(1));
  }
}

/** Returns the size of a record, including its length field. Throws if the record is too short. */
function recordLength(bytes: Uint8Array, at: number): number {
  const length = (bytes[at] << 8) | bytes[at + 1];
  if (length <= TAG) throw new Error(`A record between nodes has ${length} bytes, which is too short.`);
  return LENGTH + length;
}
