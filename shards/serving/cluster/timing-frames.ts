/**
 * The `timing` frame leads a batch between two nodes that holds a timed message. Its payload is two 32-bit
 * numbers: the microseconds that the message has been under way, and the messages that it stands for.
 */
import { sealFrame } from '../../../lib/wire/checksum.js';
import { Encoding, FrameType, HEADER_SIZE, readU32, writeU32 } from '../../../lib/wire/frame.js';
import { controlFrame } from '../../../lib/wire/writer.js';

const PAYLOAD = 8;
const MAX_U32 = 0xffffffff;
const MAX_WEIGHT = 2 ** 30 - 1;
export const TIMING_FRAME = HEADER_SIZE + PAYLOAD;

const HEADER = controlFrame(FrameType.timing, 0, Encoding.bytes, new Uint8Array(PAYLOAD));

/** Writes the frame to the start of `out`. `age` is in milliseconds. */
export function writeTiming(out: Uint8Array, age: number, weight: number): void {
  out.set(HEADER);
  writeU32(out, HEADER_SIZE, Math.max(0, Math.min(age * 1000, MAX_U32)));
  writeU32(out, HEADER_SIZE + 4, weight);
  sealFrame(out, 0, TIMING_FRAME, 0);
}

/** The age (ms) in the payload that begins at `start`. */
export function ageIn(bytes: Uint8Array, start: number): number {
  return readU32(bytes, start) / 1000;
}

export function weightIn(bytes: Uint8Array, start: number): number {
  return Math.min(readU32(bytes, start + 4), MAX_WEIGHT);
}
