/**
 * The payload of a large dead letter. No block of a journal could hold it, so it lies in parts. Each part is a
 * `message` record with its letter's number as the offset, and its position from 1 on in place of the mailbox.
 */
import type { KeptMessage } from '../journal/compaction.js';
import { crc32, messageSize } from '../journal/records.js';

/** Four records of this size fill a write buffer. */
const PART_BYTES = 63 * 1024;

export interface LetterPart extends KeptMessage {
  readonly position: number;
}

export const NO_PARTS: readonly LetterPart[] = [];

/** The bytes that the parts of a payload take in the journal. */
export function weightOf({ length }: Uint8Array): number {
  return length + Math.ceil(length / PART_BYTES) * messageSize('', '', 0, 0);
}

/** Cuts the payload of the letter `offset`. The parts are views, until the journal has copied them. */
export function partsOf(offset: number, bytes: Uint8Array): LetterPart[] {
  const unwritten = { offset, lane: 0, from: '', topic: '', storedAt: 0, segment: 0, stored: 0, bytes };
  return Array.from({ length: Math.ceil(bytes.length / PART_BYTES) }, (_, i) => ({
    ...unwritten,
    position: i + 1,
    start: i * PART_BYTES,
    end: Math.min(bytes.length, (i + 1) * PART_BYTES),
  }));
}

/** The parts of a payload of `length` bytes among those that a journal had, by position. None if one is lost. */
export function wholeParts(found: ReadonlyMap<number, LetterPart>, length: number): readonly LetterPart[] {
  const parts = Array.from({ length: Math.ceil(length / PART_BYTES) }, (_, i) => found.get(i + 1));
  return parts.every((part) => part !== undefined) ? parts : NO_PARTS;
}

/** Null if the bytes have another checksum. A journal salvages records from damaged blocks. */
export function joinParts(parts: readonly LetterPart[], checksum: number | undefined): Uint8Array | null {
  const payload = Buffer.concat(parts.map(({ bytes, start, end }) => bytes.subarray(start, end)));
  return parts.length > 0 && crc32(payload) === checksum ? payload : null;
}
