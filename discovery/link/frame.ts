/**
 * The stream between two nodes consists of frames, back to back and little-endian.
 *
 *  offset size
 *    0     1   type
 *    1     3   length of what follows the header
 *    4     6   number
 *   10         body
 *
 *  type        number                     body
 *  greeting    0                          Avro (schemas/greeting.avsc)
 *  batch       from 1 on each link        the gateway's bytes, unchanged
 *  ack         the last batch received    empty
 *  directory   0                          a message (directory/codec.ts)
 *  ping, pong  the number of the ping     empty
 *  refusal     0                          an error code
 *
 * Each side sends exactly one greeting, as its first frame.
 */
import { FlowbusError } from '../../lib/errors.js';
import { MAX_NODE_BATCH } from '../../lib/mesh.js';

export const FRAME_HEADER = 10;

export const FrameType = {
  greeting: 0,
  batch: 1,
  ack: 2,
  directory: 3,
  ping: 4,
  pong: 5,
  refusal: 6,
} as const;

/** The largest directory message. A digest of 4,096 nodes with names of 255 bytes takes 1.2 MiB. */
const MAX_DIRECTORY_MESSAGE = 2 << 20;
const MAX_GREETING = 1024;
const MAX_REFUSAL = 64;

/** The longest body of each frame type. */
const MAX_LENGTH: readonly number[] = [
  MAX_GREETING,
  MAX_NODE_BATCH,
  0,
  MAX_DIRECTORY_MESSAGE,
  0,
  0,
  MAX_REFUSAL,
];
const NONE = new Uint8Array(0);

export function writeFrameHeader(
  dst: Buffer,
  at: number,
  type: number,
  length: number,
  number: number,
): void {
  dst[at] = type;
  dst.writeUIntLE(length, at + 1, 3);
  dst.writeUIntLE(number, at + 4, 6);
}

/** Builds a frame in a new buffer. Batches are framed in outgoing.ts instead. */
export function frameOf(type: number, number: number, bytes: Uint8Array = NONE): Buffer {
  const frame = Buffer.allocUnsafe(FRAME_HEADER + bytes.length);
  writeFrameHeader(frame, 0, type, bytes.length, number);
  frame.set(bytes, FRAME_HEADER);
  return frame;
}

export interface FrameReceiver {
  /** `bytes` are valid only during the call. Return false to stop reading this stream. */
  onFrame(type: number, number: number, bytes: Uint8Array): boolean;
}

/** Splits a stream into frames, however it is chunked. A frame within one chunk is not copied. */
export class FrameReader {
  readonly #receiver: FrameReceiver;
  readonly #header: Buffer;
  #headerFilled = 0;
  /** Collects a body that spans chunks. It grows to the largest such body. */
  #body: Buffer;
  #bodyFilled = 0;
  #length = 0;
  #open = true;

  constructor(receiver: FrameReceiver) {
    this.#receiver = receiver;
    this.#header = Buffer.alloc(FRAME_HEADER);
    this.#body = Buffer.alloc(0);
  }

  /** Throws BAD_CONTROL for an invalid frame header. */
  read(chunk: Uint8Array): void {
    let at = 0;
    while (this.#open) {
      const missing = FRAME_HEADER - this.#headerFilled;
      if (missing > 0) {
        const taken = Math.min(missing, chunk.length - at);
        for (let i = 0; i < taken; i++) this.#header[this.#headerFilled++] = chunk[at++];
        if (taken < missing) return;
        this.#length = this.#checkedLength();
      }
      const rest = this.#length - this.#bodyFilled;
      if (this.#bodyFilled === 0 && chunk.length - at >= rest) {
        this.#deliver(chunk.subarray(at, at + rest));
        at += rest;
        continue;
      }
      const taken = Math.min(rest, chunk.length - at);
      if (this.#body.length < this.#length) this.#grow();
      this.#body.set(chunk.subarray(at, at + taken), this.#bodyFilled);
      this.#bodyFilled += taken;
      at += taken;
      if (taken < rest) return;
      this.#deliver(this.#body.subarray(0, this.#length));
    }
  }

  #deliver(bytes: Uint8Array): void {
    this.#headerFilled = 0;
    this.#bodyFilled = 0;
    this.#open = this.#receiver.onFrame(this.#header[0], this.#header.readUIntLE(4, 6), bytes);
  }

  #checkedLength(): number {
    const type = this.#header[0];
    const length = this.#header.readUIntLE(1, 3);
    if (type >= MAX_LENGTH.length)
      throw new FlowbusError('BAD_CONTROL', `A frame on a node link has the unknown type ${type}.`);
    if (length > MAX_LENGTH[type])
      throw new FlowbusError(
        'BAD_CONTROL',
        `A frame on a node link has ${length} bytes, but the limit is ${MAX_LENGTH[type]}.`,
      );
    return length;
  }

  #grow(): void {
    const body = Buffer.allocUnsafeSlow(this.#length);
    body.set(this.#body.subarray(0, this.#bodyFilled));
    this.#body = body;
  }
}
